//! Commands that increment or decrement an integer value.

use super::words::Words;
use crate::redis::arguments::number;
use crate::redis::reply::Reply;
use crate::redis::view::View;

pub(super) fn incr(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    add(view, words, 1)
}

pub(super) fn decr(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    add(view, words, -1)
}

pub(super) fn incrby(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    add(view, words, number(words.at(2))?)
}

pub(super) fn decrby(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let by = number(words.at(2))?.checked_neg();
    let by = by.ok_or_else(|| Reply::error("ERR decrement would overflow"))?;
    add(view, words, by)
}

fn add(view: &mut View, words: Words<'_>, by: i64) -> Result<Reply, Reply> {
    view.add(words.key(), by).map(Reply::Number)
}
