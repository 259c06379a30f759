//! Commands that add to a floating-point number. They store the sum, because a sum of floats depends on the order of its
//! terms. Concurrent increments would be lost, so a keyspace that promises to lose no write rejects them.

use super::args::CommandArgs;
use crate::overlay::TxnOverlay;
use crate::protocol::floats;
use crate::protocol::reply::Reply;

pub(super) fn incrbyfloat(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    check_allowed(overlay)?;
    let found = overlay.string_value(args.key())?;
    let number = found
        .as_ref()
        .map_or(Ok(0.0), |found| floats::parse_argument(&found.bytes))?;
    let sum = floats::add(number, floats::parse_argument(args.at(2))?)?;
    overlay.put(
        args.key(),
        sum.clone(),
        found.and_then(|found| found.expires_at_ms),
    );
    Ok(Reply::Bulk(sum))
}

pub(super) fn hincrbyfloat(
    overlay: &mut TxnOverlay,
    args: CommandArgs<'_>,
) -> Result<Reply, Reply> {
    check_allowed(overlay)?;
    let (name, amount) = (args.at(2), floats::parse_argument(args.at(3))?);
    let number = overlay
        .named_fields(args.key(), [name])?
        .get(name)
        .map_or(Some(0.0), |text| floats::parse(text));
    let sum = floats::add(
        number.ok_or_else(|| Reply::error("ERR hash value is not a float"))?,
        amount,
    )?;
    overlay.write_fields(args.key(), [(name, Some(&sum))].into())?;
    Ok(Reply::Bulk(sum))
}

/// A rejection aborts the transaction, because Redis would have run all of it.
pub(super) fn check_allowed(overlay: &mut TxnOverlay) -> Result<(), Reply> {
    if !overlay.rejects_float_increments {
        return Ok(());
    }
    let error = Reply::error(
        "ERR the keyspace is async, so concurrent increments of a float would not add up; nothing was done. Count in a smaller \
         unit with INCRBY or HINCRBY, or use a sync keyspace: kv keyspace create NAME --mode sync (FLOAT_INCREMENT_NOT_ALLOWED)",
    );
    Err(overlay.abort_error.insert(error).clone())
}
