//! `LPOS` and `LINSERT`, which read a list to find an element by its value.

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::member_op::Action;

use super::lists::{op, pop_op};
use crate::commands::CommandArgs;
use crate::overlay::TxnOverlay;
use crate::protocol::arguments::{is_keyword, parse_integer};
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// The options of `LPOS`. A count or a length of 0 means no limit.
#[derive(Debug)]
struct SearchOptions {
    rank: i64,
    count: Option<usize>,
    length_max: i64,
}

impl SearchOptions {
    fn parse(args: &[Bytes]) -> Result<Self, Reply> {
        let mut options = Self {
            rank: 1,
            count: None,
            length_max: 0,
        };
        let (pairs, []) = args.as_chunks() else {
            return Err(errors::syntax());
        };

        for [name, value] in pairs {
            if is_keyword(name, "RANK") {
                options.rank = parse_integer(value)?;
            } else if is_keyword(name, "COUNT") {
                let count = usize::try_from(parse_integer(value)?);
                options.count =
                    Some(count.map_err(|_negative| Reply::error("ERR COUNT can't be negative"))?);
            } else if is_keyword(name, "MAXLEN") {
                options.length_max = parse_integer(value)?;
            } else {
                return Err(errors::syntax());
            }
        }

        if options.rank == 0 {
            Err(Reply::error(
                "ERR RANK can't be zero: use 1 for the first match, or -1 for the last",
            ))
        } else if options.length_max < 0 {
            Err(Reply::error("ERR MAXLEN can't be negative"))
        } else {
            Ok(options)
        }
    }
}

pub(in crate::commands) fn lpos(
    overlay: &mut TxnOverlay,
    args: CommandArgs<'_>,
) -> Result<Reply, Reply> {
    let options = SearchOptions::parse(args.tail(3))?;
    let from_back = options.rank < 0;
    let read = kv::MemberOp {
        from_back,
        ..op(Action::Read).with_range(kv::MemberRange::ranks(0, options.length_max - 1))
    };
    let elements = overlay.run_member_op(args.key(), read)?.members;
    let length = overlay.run_member_op(args.key(), op(Action::Count))?.count;

    let skipped = usize::try_from(options.rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
    let matches = (0_u64..)
        .zip(&elements)
        .filter(|(_, element)| element.value == args.at(2));
    let mut indexes = matches.skip(skipped).map(|(offset, _)| {
        Reply::count(if from_back {
            length.saturating_sub(offset + 1)
        } else {
            offset
        })
    });
    Ok(match options.count {
        None => indexes.next().unwrap_or(Reply::Null),
        Some(0) => Reply::List(indexes.collect()),
        Some(count) => Reply::List(indexes.take(count).collect()),
    })
}

/// A list grows only at its ends, so this pops the elements between the nearer end and the pivot, and
/// pushes them back after the new one. The list never becomes empty, which would remove its TTL.
pub(in crate::commands) fn linsert(
    overlay: &mut TxnOverlay,
    args: CommandArgs<'_>,
) -> Result<Reply, Reply> {
    let (key, is_after) = (args.key(), is_keyword(args.at(2), "AFTER"));
    if !is_after && !is_keyword(args.at(2), "BEFORE") {
        return Err(errors::syntax());
    }

    let elements = overlay.run_member_op(key, op(Action::Read))?.members;
    let Some(pivot) = elements.iter().position(|found| found.value == args.at(3)) else {
        return Ok(Reply::Number(if elements.is_empty() { 0 } else { -1 }));
    };
    let (before, after) = elements.split_at(pivot + usize::from(is_after));
    let from_back = after.len() < before.len();
    let moved: Vec<&kv::Member> = if from_back {
        after.iter().collect()
    } else {
        before.iter().rev().collect()
    };

    if !moved.is_empty() {
        let count = moved.len() as u64;
        overlay.run_member_op(
            key,
            kv::MemberOp {
                count,
                ..pop_op(from_back)
            },
        )?;
    }
    let values = std::iter::once(args.at(4)).chain(moved.iter().map(|element| &element.value));
    let push = kv::MemberOp {
        from_back,
        ..op(Action::Push).with_values(values.cloned())
    };
    overlay.run_member_op(key, push)?;
    Ok(Reply::count(elements.len() + 1))
}
