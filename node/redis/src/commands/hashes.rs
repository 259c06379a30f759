//! Hash commands. Fields are returned sorted by name.

use std::collections::BTreeMap;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_core::limits::FIELD_READ_FIELDS_MAX;

use super::args::CommandArgs;
use crate::overlay::TxnOverlay;
use crate::protocol::arguments::parse_integer;
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// Returns the field names and values that follow the key, or `None` if a value is missing. If a
/// name is repeated, its last value wins.
pub(crate) fn field_pairs(args: CommandArgs<'_>) -> Option<BTreeMap<&Bytes, &Bytes>> {
    let (pairs, []) = args.tail(2).as_chunks() else {
        return None;
    };
    Some(pairs.iter().map(|[name, value]| (name, value)).collect())
}

fn put_fields(
    overlay: &mut TxnOverlay,
    args: CommandArgs<'_>,
    command: &str,
) -> Result<usize, Reply> {
    let pairs = field_pairs(args)
        .ok_or_else(|| errors::arity(command))?
        .into_iter();
    overlay.write_fields(
        args.key(),
        pairs.map(|(name, value)| (name, Some(value))).collect(),
    )
}

pub(super) fn hset(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    put_fields(overlay, args, "hset").map(Reply::count)
}

pub(super) fn hmset(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    put_fields(overlay, args, "hmset").map(|_| Reply::OK)
}

pub(super) fn hsetnx(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let read = |overlay: &mut TxnOverlay| overlay.named_fields(args.key(), [args.at(2)]);
    if overlay
        .read_unseen(args.key(), read)?
        .contains_key(args.at(2))
    {
        return Ok(Reply::flag(false));
    }
    hset(overlay, args)
}

pub(super) fn hdel(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let names = args.tail(2).iter().map(|name| (name, None));
    overlay
        .write_fields(args.key(), names.collect())
        .map(Reply::count)
}

pub(super) fn hincrby(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let by = parse_integer(args.at(3))?;
    overlay
        .add_to_field(args.key(), args.at(2), by)
        .map(Reply::Number)
}

fn bulk_or_null(value: Option<&Bytes>) -> Reply {
    value.cloned().map_or(Reply::Null, Reply::Bulk)
}

fn bulk_list<'a>(all: impl Iterator<Item = &'a Bytes>) -> Reply {
    Reply::List(all.cloned().map(Reply::Bulk).collect())
}

pub(super) fn hget(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    Ok(bulk_or_null(
        overlay
            .named_fields(args.key(), [args.at(2)])?
            .get(args.at(2)),
    ))
}

pub(super) fn hmget(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let fields = overlay.named_fields(args.key(), args.tail(2))?;
    let names = args.tail(2).iter();
    Ok(Reply::List(
        names.map(|name| bulk_or_null(fields.get(name))).collect(),
    ))
}

pub(super) fn hgetall(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let fields = overlay.fields(args.key())?;
    let pairs = fields
        .iter()
        .map(|(name, value)| (name.clone(), value.clone()));
    Ok(Reply::Fields(pairs.collect()))
}

pub(super) fn hexists(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    Ok(Reply::flag(
        overlay
            .named_fields(args.key(), [args.at(2)])?
            .contains_key(args.at(2)),
    ))
}

pub(super) fn hlen(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    Ok(Reply::count(overlay.field_count(args.key())?))
}

pub(super) fn hkeys(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    Ok(bulk_list(overlay.fields(args.key())?.keys()))
}

pub(super) fn hvals(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    Ok(bulk_list(overlay.fields(args.key())?.values()))
}

pub(super) fn hstrlen(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let fields = overlay.named_fields(args.key(), [args.at(2)])?;
    Ok(Reply::count(fields.get(args.at(2)).map_or(0, Bytes::len)))
}

pub(super) fn hscan(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    overlay.scan_hash(args)
}

/// Handles `HRANDFIELD key [count [WITHVALUES]]`. A negative count allows repeats.
pub(super) fn hrandfield(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let count = args
        .tail(2)
        .first()
        .map(|count| parse_integer(count))
        .transpose()?;
    let with_values = match args.tail(3) {
        [] => false,
        [option] if option.eq_ignore_ascii_case(b"WITHVALUES") => true,
        _ => return Err(errors::syntax()),
    };
    let wanted = count.map_or(1, i64::unsigned_abs).saturating_as::<usize>();
    let (fields, allows_repeats) = (
        overlay.fields(args.key())?,
        count.is_some_and(|count| count < 0),
    );
    if allows_repeats && wanted > FIELD_READ_FIELDS_MAX {
        return Err(errors::too_large(format!(
            "value is out of range: a reply has at most {FIELD_READ_FIELDS_MAX} fields"
        )));
    }
    let (mut remaining, mut picked): (Vec<_>, Vec<_>) = (fields.iter().collect(), Vec::new());
    while picked.len() < wanted && !remaining.is_empty() {
        let at = usize::try_from(overlay.next_seed() % remaining.len() as u64).unwrap_or(0);
        picked.extend(if allows_repeats {
            remaining.get(at).copied()
        } else {
            Some(remaining.swap_remove(at))
        });
    }
    Ok(match count {
        None => bulk_or_null(picked.first().map(|(name, _)| *name)),
        Some(_) if with_values => Reply::PairList(
            picked
                .into_iter()
                .flat_map(<[_; 2]>::from)
                .cloned()
                .map(Reply::Bulk)
                .collect(),
        ),
        Some(_) => bulk_list(picked.into_iter().map(|(name, _)| name)),
    })
}
