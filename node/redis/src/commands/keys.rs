//! Commands that work on keys of any type.

#![expect(clippy::unnecessary_wraps, reason = "all commands have one form")]

use az::SaturatingAs;

use super::args::{CommandArgs, KeySpec};
use super::set::{SetCondition, parse_condition};
use crate::overlay::{StoredValue, TxnOverlay};
use crate::protocol::arguments::is_keyword;
use crate::protocol::errors;
use crate::protocol::reply::Reply;

fn count_matching<'a>(
    args: CommandArgs<'a>,
    mut predicate: impl FnMut(&'a bytes::Bytes) -> bool,
) -> Reply {
    let counted = KeySpec::All
        .extract(args.0)
        .filter(|key| predicate(key))
        .count();
    Reply::Number(counted.saturating_as::<i64>())
}

pub(super) fn del(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    Ok(count_matching(args, |key| overlay.delete(key)))
}

pub(super) fn exists(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    Ok(count_matching(args, |key| overlay.exists(key)))
}

/// Handles `DELEX key [IFEQ value | IFNE value]`.
pub(super) fn delex(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let mut options = args.tail(2).iter();
    let Some(option) = options.next() else {
        return Ok(Reply::flag(overlay.delete(args.key())));
    };
    let condition = parse_condition(option, &mut options).filter(|_| options.next().is_none());
    let found = overlay.string_value(args.key())?;
    let is_met = match (condition, &found) {
        (Some(SetCondition::IfEqual(value)), Some(found)) => found.bytes == value,
        (Some(SetCondition::IfNotEqual(value)), Some(found)) => found.bytes != value,
        (Some(SetCondition::IfEqual(_) | SetCondition::IfNotEqual(_)), None) => false,
        _ => return Err(errors::syntax()),
    };
    Ok(Reply::flag(is_met && overlay.delete(args.key())))
}

pub(super) fn key_type(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    Ok(Reply::Status(match overlay.lookup(args.key()) {
        StoredValue::Absent => "none",
        StoredValue::Present(found) => found.type_name(),
        StoredValue::Conflict(_) => "string",
    }))
}

/// Handles `COPY from to [REPLACE]`.
pub(super) fn copy(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let (from, to) = (args.key(), args.at(2));
    let replaces = match args.tail(3) {
        [] => false,
        [option] if is_keyword(option, "REPLACE") => true,
        [option, ..] if is_keyword(option, "DB") => {
            let message = "COPY to another database is not supported; omit the DB option";
            return Err(errors::unsupported(message));
        }
        _ => return Err(errors::syntax()),
    };
    if from == to {
        let message = "ERR source and destination objects are the same";
        return Err(Reply::error(message));
    }
    let found = overlay
        .whole_value(from)?
        .filter(|_| replaces || !overlay.exists(to));
    let is_copied = found.is_some();
    if let Some(found) = found {
        overlay.copy_value((from, found), to)?;
    }
    Ok(Reply::flag(is_copied))
}

pub(super) fn rename(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let (from, to) = (args.key(), args.at(2));
    let found = overlay.whole_value(from)?;
    let found = found.ok_or_else(|| Reply::error("ERR no such key"))?;
    if from != to {
        overlay.copy_value((from, found), to)?;
        overlay.delete(from);
    }
    Ok(Reply::OK)
}

pub(super) fn renamenx(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    if !overlay.exists(args.key()) {
        return Err(Reply::error("ERR no such key"));
    }
    if overlay.exists(args.at(2)) {
        return Ok(Reply::flag(false));
    }
    rename(overlay, args).map(|_| Reply::flag(true))
}
