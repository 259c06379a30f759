//! Commands that increment or decrement an integer value.

use super::args::CommandArgs;
use crate::overlay::TxnOverlay;
use crate::protocol::arguments::parse_integer;
use crate::protocol::reply::Reply;

pub(super) fn incr(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    add(overlay, args, 1)
}

pub(super) fn decr(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    add(overlay, args, -1)
}

pub(super) fn incrby(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    add(overlay, args, parse_integer(args.at(2))?)
}

pub(super) fn decrby(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let by = parse_integer(args.at(2))?.checked_neg();
    let by = by.ok_or_else(|| Reply::error("ERR decrement would overflow"))?;
    add(overlay, args, by)
}

fn add(overlay: &mut TxnOverlay, args: CommandArgs<'_>, by: i64) -> Result<Reply, Reply> {
    overlay.add(args.key(), by).map(Reply::Number)
}
