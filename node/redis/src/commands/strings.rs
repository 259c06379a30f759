//! String commands, which read or write an entire value, a range of a value, or several keys.

use std::ops::Range;

use az::SaturatingAs;
use bytes::{Bytes, BytesMut};
use meridian_core::limits::VALUE_SIZE_BYTES_MAX;

use super::args::{CommandArgs, KeySpec};
use super::set;
use crate::overlay::{RedisValue, TxnOverlay};
use crate::protocol::arguments::{ExpiryUnit, is_keyword, parse_integer};
use crate::protocol::errors;
use crate::protocol::reply::Reply;

fn bulk_or_null(found: Option<RedisValue>) -> Reply {
    found.map_or(Reply::Null, |found| Reply::Bulk(found.bytes))
}

fn length_reply(bytes: &[u8]) -> Reply {
    Reply::Number(bytes.len().saturating_as::<i64>())
}

pub(super) fn get(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    overlay.string_value(args.key()).map(bulk_or_null)
}

pub(super) fn getdel(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let found = overlay.string_value(args.key())?;
    overlay.delete(args.key());
    Ok(bulk_or_null(found))
}

pub(super) fn getset(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let found = overlay.string_value(args.key())?;
    overlay.put(args.key(), args.at(2).clone(), None);
    Ok(bulk_or_null(found))
}

/// Handles `GETEX key [EX seconds | PX … | EXAT … | PXAT … | PERSIST]`.
pub(super) fn getex(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let expiry = match args.tail(2) {
        [] => None,
        [option] if is_keyword(option, "PERSIST") => Some(None),
        [option, argument] => {
            let unit = ExpiryUnit::from_option(option).ok_or_else(errors::syntax)?;
            Some(Some((unit, argument)))
        }
        _ => return Err(errors::syntax()),
    };
    let Some(found) = overlay.string_value(args.key())? else {
        return Ok(Reply::Null);
    };
    if let Some(expiry) = expiry {
        let parse = |(unit, argument): (ExpiryUnit, &Bytes)| {
            set::parse_expiry(unit, argument, "getex", overlay.now_ms)
        };
        let at_ms = expiry.map(parse).transpose()?;
        if found.expires_at_ms != at_ms {
            overlay.expire(args.key(), found.clone(), at_ms);
        }
    }
    Ok(Reply::Bulk(found.bytes))
}

pub(super) fn mget(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let text = |found: Option<RedisValue>| bulk_or_null(found.filter(RedisValue::is_string));
    let values = KeySpec::All
        .extract(args.0)
        .map(|key| overlay.any_value(key).map(text));
    values.collect::<Result<_, _>>().map(Reply::List)
}

fn put_all(overlay: &mut TxnOverlay, args: CommandArgs<'_>) {
    for pair in args.tail(1).chunks_exact(2) {
        if let [key, value] = pair {
            overlay.put(key, value.clone(), None);
        }
    }
}

fn check_pairs(args: CommandArgs<'_>, command: &str) -> Result<(), Reply> {
    if args.tail(1).len().is_multiple_of(2) {
        Ok(())
    } else {
        Err(errors::arity(command))
    }
}

pub(super) fn mset(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    check_pairs(args, "mset")?;
    put_all(overlay, args);
    Ok(Reply::OK)
}

pub(super) fn msetnx(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    check_pairs(args, "msetnx")?;
    let are_absent = !KeySpec::Pairs
        .extract(args.0)
        .any(|key| overlay.exists(key));
    if are_absent {
        put_all(overlay, args);
    }
    Ok(Reply::flag(are_absent))
}

pub(super) fn strlen(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    match overlay.metadata(args.key())? {
        None => Ok(Reply::Number(0)),
        Some(found) if !found.is_string() => Err(errors::wrong_type()),
        Some(found) => Ok(Reply::count(
            found.omitted_bytes.unwrap_or(found.bytes.len()),
        )),
    }
}

/// The size of the longest string in Redis.
const REDIS_STRING_BYTES_MAX: usize = 512 << 20;

/// Writes `text` into the key's string at `offset`, and returns the new length. The key keeps its
/// TTL.
fn write_at(
    overlay: &mut TxnOverlay,
    key: &Bytes,
    (offset, text): (usize, &Bytes),
) -> Result<Reply, Reply> {
    let found = overlay.string_value(key)?;
    let (before, expires_at_ms) = found.map_or((Bytes::new(), None), |found| {
        (found.bytes, found.expires_at_ms)
    });
    if text.is_empty() {
        return Ok(length_reply(&before));
    }
    let end = offset.saturating_add(text.len());
    if end > VALUE_SIZE_BYTES_MAX {
        let message = "string exceeds maximum allowed size (proto-max-bulk-len)";
        return Err(if end > REDIS_STRING_BYTES_MAX {
            Reply::error(format!("ERR {message}"))
        } else {
            errors::too_large(message)
        });
    }
    let mut after = BytesMut::from(&before[..]);
    after.resize(end.max(before.len()), 0);
    if let Some(target) = after.get_mut(offset..end) {
        target.copy_from_slice(text);
    }
    let after = after.freeze();
    overlay.put(key, after.clone(), expires_at_ms);
    Ok(length_reply(&after))
}

pub(super) fn append(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let found = overlay.string_value(args.key())?;
    let end = found.as_ref().map_or(0, |found| found.bytes.len());
    if found.is_none() {
        overlay.put(args.key(), args.at(2).clone(), None);
        return Ok(length_reply(args.at(2)));
    }
    write_at(overlay, args.key(), (end, args.at(2)))
}

pub(super) fn setrange(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let offset = usize::try_from(parse_integer(args.at(2))?);
    let offset = offset.map_err(|_negative| Reply::error("ERR offset is out of range"))?;
    write_at(overlay, args.key(), (offset, args.at(3)))
}

pub(super) fn getrange(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let offsets = (parse_integer(args.at(2))?, parse_integer(args.at(3))?);
    let found = overlay.string_value(args.key())?;
    let bytes = found.map(|found| found.bytes).unwrap_or_default();
    Ok(Reply::Bulk(match byte_range(offsets, bytes.len()) {
        Some(range) => bytes.slice(range),
        None => Bytes::new(),
    }))
}

/// Converts the inclusive offsets `first` and `last` into a byte range, or `None` if the range is
/// empty. Negative offsets count from the end.
fn byte_range((first, last): (i64, i64), length: usize) -> Option<Range<usize>> {
    if first < 0 && last < 0 && first > last {
        return None;
    }
    let length_signed = i64::try_from(length).ok()?;
    let resolve = |at: i64| {
        let at = if at < 0 {
            at.saturating_add(length_signed)
        } else {
            at
        };
        usize::try_from(at.max(0)).ok()
    };
    let (first, end) = (
        resolve(first)?,
        resolve(last)?.saturating_add(1).min(length),
    );
    (first < end).then_some(first..end)
}
