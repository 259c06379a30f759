//! Hash commands. Fields are returned sorted by name.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::args::CommandArgs;
use crate::glob;
use crate::redis::overlay::TxnOverlay;
use crate::redis::protocol::arguments::{self, is_keyword, parse_integer};
use crate::redis::protocol::errors;
use crate::redis::protocol::reply::Reply;

/// Returns the field names and values that follow the key, or `None` if a value is missing. If a
/// name is repeated, its last value wins.
pub(in crate::redis) fn field_pairs(args: CommandArgs<'_>) -> Option<BTreeMap<&Bytes, &Bytes>> {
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
    if overlay.fields(args.key())?.contains_key(args.at(2)) {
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
    Ok(bulk_or_null(overlay.fields(args.key())?.get(args.at(2))))
}

pub(super) fn hmget(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let fields = overlay.fields(args.key())?;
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
        overlay.fields(args.key())?.contains_key(args.at(2)),
    ))
}

pub(super) fn hlen(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    Ok(Reply::count(overlay.fields(args.key())?.len()))
}

pub(super) fn hkeys(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    Ok(bulk_list(overlay.fields(args.key())?.keys()))
}

pub(super) fn hvals(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    Ok(bulk_list(overlay.fields(args.key())?.values()))
}

pub(super) fn hstrlen(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let fields = overlay.fields(args.key())?;
    Ok(Reply::count(fields.get(args.at(2)).map_or(0, Bytes::len)))
}

/// Handles `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`. Returns all fields in one
/// page, as Redis does for small hashes.
pub(super) fn hscan(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let cursor = std::str::from_utf8(args.at(2)).ok();
    let cursor = cursor.and_then(|cursor| cursor.parse::<u64>().ok());
    cursor.ok_or_else(|| Reply::error("ERR invalid cursor"))?;
    let fields = overlay.fields(args.key())?;
    let (pattern, per_field) = parse_scan_options(args.tail(3))?;
    let matches =
        |(name, _): &(&Bytes, &Bytes)| pattern.is_none_or(|pattern| glob::matches(pattern, name));
    let found = fields.iter().filter(matches);
    let found = found.flat_map(|(name, value)| [name, value].into_iter().take(per_field));
    Ok(Reply::List(vec![Reply::text("0"), bulk_list(found)]))
}

/// Parses the options of `HSCAN`. Returns the pattern, and the number of reply elements per field:
/// 1 with `NOVALUES`, and 2 otherwise.
fn parse_scan_options(options: &[Bytes]) -> Result<(Option<&Bytes>, usize), Reply> {
    let (mut pattern, mut per_field) = (None, 2);
    let mut options = options.iter();
    while let Some(option) = options.next() {
        if is_keyword(option, "NOVALUES") {
            per_field = 1;
            continue;
        }
        let value = options.next().ok_or_else(errors::syntax)?;
        if is_keyword(option, "MATCH") {
            pattern = Some(arguments::check_pattern(value)?);
        } else if !is_keyword(option, "COUNT") || parse_integer(value)? < 1 {
            return Err(errors::syntax());
        }
    }
    Ok((pattern, per_field))
}
