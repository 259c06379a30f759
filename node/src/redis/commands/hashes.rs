//! Hash commands. Fields are returned sorted by name.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::words::Words;
use crate::pattern;
use crate::redis::arguments::{self, is, number};
use crate::redis::refusals;
use crate::redis::reply::Reply;
use crate::redis::view::View;

/// Returns the field names and values that follow the key, or `None` if a value is missing. If a
/// name is repeated, its last value wins.
pub(in crate::redis) fn pairs(words: Words<'_>) -> Option<BTreeMap<&Bytes, &Bytes>> {
    let (pairs, []) = words.from(2).as_chunks() else {
        return None;
    };
    Some(pairs.iter().map(|[name, value]| (name, value)).collect())
}

fn put(view: &mut View, words: Words<'_>, command: &str) -> Result<usize, Reply> {
    let pairs = pairs(words)
        .ok_or_else(|| refusals::arity(command))?
        .into_iter();
    view.write_fields(
        words.key(),
        pairs.map(|(name, value)| (name, Some(value))).collect(),
    )
}

pub(super) fn hset(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    put(view, words, "hset").map(Reply::count)
}

pub(super) fn hmset(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    put(view, words, "hmset").map(|_| Reply::OK)
}

pub(super) fn hsetnx(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    if view.fields(words.key())?.contains_key(words.at(2)) {
        return Ok(Reply::flag(false));
    }
    hset(view, words)
}

pub(super) fn hdel(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let names = words.from(2).iter().map(|name| (name, None));
    view.write_fields(words.key(), names.collect())
        .map(Reply::count)
}

pub(super) fn hincrby(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let by = number(words.at(3))?;
    view.add_to_field(words.key(), words.at(2), by)
        .map(Reply::Number)
}

fn told(value: Option<&Bytes>) -> Reply {
    value.cloned().map_or(Reply::Nothing, Reply::Bulk)
}

fn list<'a>(all: impl Iterator<Item = &'a Bytes>) -> Reply {
    Reply::List(all.cloned().map(Reply::Bulk).collect())
}

pub(super) fn hget(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    Ok(told(view.fields(words.key())?.get(words.at(2))))
}

pub(super) fn hmget(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let fields = view.fields(words.key())?;
    let names = words.from(2).iter();
    Ok(Reply::List(
        names.map(|name| told(fields.get(name))).collect(),
    ))
}

pub(super) fn hgetall(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let fields = view.fields(words.key())?;
    let pairs = fields
        .iter()
        .map(|(name, value)| (name.clone(), value.clone()));
    Ok(Reply::Fields(pairs.collect()))
}

pub(super) fn hexists(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    Ok(Reply::flag(
        view.fields(words.key())?.contains_key(words.at(2)),
    ))
}

pub(super) fn hlen(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    Ok(Reply::count(view.fields(words.key())?.len()))
}

pub(super) fn hkeys(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    Ok(list(view.fields(words.key())?.keys()))
}

pub(super) fn hvals(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    Ok(list(view.fields(words.key())?.values()))
}

pub(super) fn hstrlen(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let fields = view.fields(words.key())?;
    Ok(Reply::count(fields.get(words.at(2)).map_or(0, Bytes::len)))
}

/// Handles `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`. Returns all fields in one
/// page, as Redis does for small hashes.
pub(super) fn hscan(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let cursor = std::str::from_utf8(words.at(2)).ok();
    let cursor = cursor.and_then(|cursor| cursor.parse::<u64>().ok());
    cursor.ok_or_else(|| Reply::error("ERR invalid cursor"))?;
    let fields = view.fields(words.key())?;
    let (pattern, words_each) = scan_options(words.from(3))?;
    let matches = |(name, _): &(&Bytes, &Bytes)| {
        pattern.is_none_or(|pattern| pattern::matches(pattern, name))
    };
    let found = fields.iter().filter(matches);
    let found = found.flat_map(|(name, value)| [name, value].into_iter().take(words_each));
    Ok(Reply::List(vec![Reply::text("0"), list(found)]))
}

/// Parses the options of `HSCAN`. Returns the pattern, and the number of reply elements per field:
/// 1 with `NOVALUES`, and 2 otherwise.
fn scan_options(options: &[Bytes]) -> Result<(Option<&Bytes>, usize), Reply> {
    let (mut pattern, mut words_each) = (None, 2);
    let mut options = options.iter();
    while let Some(option) = options.next() {
        if is(option, "NOVALUES") {
            words_each = 1;
            continue;
        }
        let given = options.next().ok_or_else(refusals::syntax)?;
        if is(option, "MATCH") {
            pattern = Some(arguments::pattern(given)?);
        } else if !is(option, "COUNT") || number(given)? < 1 {
            return Err(refusals::syntax());
        }
    }
    Ok((pattern, words_each))
}
