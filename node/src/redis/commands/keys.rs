//! Commands that work on keys of any type.

#![expect(clippy::unnecessary_wraps, reason = "all commands have one form")]

use super::set::{Condition, condition};
use super::words::{Keys, Words};
use crate::redis::arguments::is;
use crate::redis::refusals;
use crate::redis::reply::Reply;
use crate::redis::view::{Held, View};

fn count<'a>(words: Words<'a>, mut counts: impl FnMut(&'a bytes::Bytes) -> bool) -> Reply {
    let counted = Keys::All.of(words.0).filter(|key| counts(key)).count();
    Reply::Number(i64::try_from(counted).unwrap_or(i64::MAX))
}

pub(super) fn del(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    Ok(count(words, |key| view.delete(key)))
}

pub(super) fn exists(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    Ok(count(words, |key| view.exists(key)))
}

/// Handles `DELEX key [IFEQ value | IFNE value]`.
pub(super) fn delex(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let mut options = words.from(2).iter();
    let Some(option) = options.next() else {
        return Ok(Reply::flag(view.delete(words.key())));
    };
    let condition = condition(option, &mut options).filter(|_| options.next().is_none());
    let found = view.value(words.key())?;
    let holds = match (condition, &found) {
        (Some(Condition::IfEqual(value)), Some(found)) => found.bytes == value,
        (Some(Condition::IfNotEqual(value)), Some(found)) => found.bytes != value,
        (Some(Condition::IfEqual(_) | Condition::IfNotEqual(_)), None) => false,
        _ => return Err(refusals::syntax()),
    };
    Ok(Reply::flag(holds && view.delete(words.key())))
}

pub(super) fn kind(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    Ok(Reply::Status(match view.held(words.key()) {
        Held::Nothing => "none",
        Held::One(found) if found.fields.is_some() => "hash",
        Held::One(_) | Held::Several(_) => "string",
    }))
}

/// Handles `COPY from to [REPLACE]`.
pub(super) fn copy(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let (from, to) = (words.key(), words.at(2));
    let replaces = match words.from(3) {
        [] => false,
        [option] if is(option, "REPLACE") => true,
        [option, ..] if is(option, "DB") => {
            let message = "ERR COPY to another database is not supported; omit the DB option";
            return Err(Reply::error(message));
        }
        _ => return Err(refusals::syntax()),
    };
    if from == to {
        let message = "ERR source and destination objects are the same";
        return Err(Reply::error(message));
    }
    let found = view.any(from)?.filter(|_| replaces || !view.exists(to));
    let copies = found.is_some();
    if let Some(found) = found {
        view.put_any(to, found);
    }
    Ok(Reply::flag(copies))
}

pub(super) fn rename(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let (from, to) = (words.key(), words.at(2));
    let found = view.any(from)?;
    let found = found.ok_or_else(|| Reply::error("ERR no such key"))?;
    if from != to {
        view.delete(from);
        view.put_any(to, found);
    }
    Ok(Reply::OK)
}

pub(super) fn renamenx(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    if !view.exists(words.key()) {
        return Err(Reply::error("ERR no such key"));
    }
    if view.exists(words.at(2)) {
        return Ok(Reply::flag(false));
    }
    rename(view, words).map(|_| Reply::flag(true))
}
