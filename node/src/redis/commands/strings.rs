//! String commands, which read or write an entire value, a range of a value, or several keys.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use meridian_core::limits::VALUE_SIZE_BYTES_MAX;

use super::set;
use super::words::{Keys, Words};
use crate::redis::arguments::{Unit, is, number};
use crate::redis::refusals;
use crate::redis::reply::Reply;
use crate::redis::view::{Value, View};

fn told(found: Option<Value>) -> Reply {
    found.map_or(Reply::Nothing, |found| Reply::Bulk(found.bytes))
}

fn length(bytes: &[u8]) -> Reply {
    Reply::Number(i64::try_from(bytes.len()).unwrap_or(i64::MAX))
}

pub(super) fn get(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    view.value(words.key()).map(told)
}

pub(super) fn getdel(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let found = view.value(words.key())?;
    view.delete(words.key());
    Ok(told(found))
}

pub(super) fn getset(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let found = view.value(words.key())?;
    view.put(words.key(), words.at(2).clone(), None);
    Ok(told(found))
}

/// Handles `GETEX key [EX seconds | PX … | EXAT … | PXAT … | PERSIST]`.
pub(super) fn getex(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let timed = match words.from(2) {
        [] => None,
        [option] if is(option, "PERSIST") => Some(None),
        [option, given] => {
            let unit = Unit::named(option).ok_or_else(refusals::syntax)?;
            Some(Some((unit, given)))
        }
        _ => return Err(refusals::syntax()),
    };
    let Some(found) = view.value(words.key())? else {
        return Ok(Reply::Nothing);
    };
    if let Some(timed) = timed {
        let time = |(unit, given): (Unit, &Bytes)| set::time(unit, given, "getex", view.now_ms);
        let at_ms = timed.map(time).transpose()?;
        if found.expires_at_ms != at_ms {
            view.expire(words.key(), found.clone(), at_ms);
        }
    }
    Ok(Reply::Bulk(found.bytes))
}

pub(super) fn mget(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let text = |found: Option<Value>| told(found.filter(|found| found.fields.is_none()));
    let values = Keys::All.of(words.0).map(|key| view.any(key).map(text));
    values.collect::<Result<_, _>>().map(Reply::List)
}

fn put_all(view: &mut View, words: Words<'_>) {
    for pair in words.from(1).chunks_exact(2) {
        if let [key, value] = pair {
            view.put(key, value.clone(), None);
        }
    }
}

fn check_pairs(words: Words<'_>, command: &str) -> Result<(), Reply> {
    if words.from(1).len().is_multiple_of(2) {
        Ok(())
    } else {
        Err(refusals::arity(command))
    }
}

pub(super) fn mset(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    check_pairs(words, "mset")?;
    put_all(view, words);
    Ok(Reply::OK)
}

pub(super) fn msetnx(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    check_pairs(words, "msetnx")?;
    let is_free = !Keys::Pairs.of(words.0).any(|key| view.exists(key));
    if is_free {
        put_all(view, words);
    }
    Ok(Reply::flag(is_free))
}

pub(super) fn strlen(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    match view.metadata(words.key())? {
        None => Ok(Reply::Number(0)),
        Some(found) if found.fields.is_some() => Err(refusals::wrong_type()),
        Some(found) => Ok(Reply::count(
            found.omitted_bytes.unwrap_or(found.bytes.len()),
        )),
    }
}

/// Writes `text` into the key's string at `offset`, and returns the new length. The key keeps its
/// TTL.
fn write_at(view: &mut View, key: &Bytes, (from, text): (usize, &Bytes)) -> Result<Reply, Reply> {
    let found = view.value(key)?;
    let (before, expires_at_ms) = found.map_or((Bytes::new(), None), |found| {
        (found.bytes, found.expires_at_ms)
    });
    if text.is_empty() {
        return Ok(length(&before));
    }
    let end = from.saturating_add(text.len());
    if end > VALUE_SIZE_BYTES_MAX {
        return Err(Reply::error(
            "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
        ));
    }
    let mut after = BytesMut::from(&before[..]);
    after.resize(end.max(before.len()), 0);
    if let Some(place) = after.get_mut(from..end) {
        place.copy_from_slice(text);
    }
    let after = after.freeze();
    view.put(key, after.clone(), expires_at_ms);
    Ok(length(&after))
}

pub(super) fn append(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let found = view.value(words.key())?;
    let end = found.as_ref().map_or(0, |found| found.bytes.len());
    if found.is_none() {
        view.put(words.key(), words.at(2).clone(), None);
        return Ok(length(words.at(2)));
    }
    write_at(view, words.key(), (end, words.at(2)))
}

pub(super) fn setrange(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let from = usize::try_from(number(words.at(2))?);
    let from = from.map_err(|_negative| Reply::error("ERR offset is out of range"))?;
    write_at(view, words.key(), (from, words.at(3)))
}

pub(super) fn getrange(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let ends = (number(words.at(2))?, number(words.at(3))?);
    let found = view.value(words.key())?;
    let bytes = found.map(|found| found.bytes).unwrap_or_default();
    Ok(Reply::Bulk(match range(ends, bytes.len()) {
        Some(range) => bytes.slice(range),
        None => Bytes::new(),
    }))
}

/// Converts the inclusive offsets `first` and `last` into a byte range, or `None` if the range is
/// empty. Negative offsets count from the end.
fn range((first, last): (i64, i64), length: usize) -> Option<Range<usize>> {
    if first < 0 && last < 0 && first > last {
        return None;
    }
    let length_signed = i64::try_from(length).ok()?;
    let place = |at: i64| {
        let at = if at < 0 {
            at.saturating_add(length_signed)
        } else {
            at
        };
        usize::try_from(at.max(0)).ok()
    };
    let (first, end) = (place(first)?, place(last)?.saturating_add(1).min(length));
    (first < end).then_some(first..end)
}
