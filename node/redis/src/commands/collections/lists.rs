//! List commands.

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::member_op::Action;

use super::MemberFormat;
use super::member_command::{MemberCommand, parse_pop_count, parse_ranks};
use crate::commands::CommandArgs;
use crate::overlay::TxnOverlay;
use crate::protocol::arguments::{is_keyword, parse_integer};
use crate::protocol::errors;
use crate::protocol::reply::Reply;

pub(super) fn op(action: Action) -> kv::MemberOp {
    kv::MemberOp::new(kv::CollectionType::List, action)
}

pub(super) fn pop_op(from_back: bool) -> kv::MemberOp {
    kv::MemberOp {
        count: 1,
        from_back,
        ..op(Action::Pop)
    }
}

pub(super) fn parse(name: &str, args: CommandArgs<'_>) -> Result<Option<MemberCommand>, Reply> {
    let from_back = name.starts_with('r');
    let with_element = |action| op(action).with_values([args.at(3).clone()]);
    let (op, format) = match name {
        "lpush" | "rpush" | "lpushx" | "rpushx" => {
            let push = op(Action::Push).with_values(args.tail(2).iter().cloned());
            (
                kv::MemberOp {
                    from_back,
                    only_existing: name.ends_with('x'),
                    ..push
                },
                MemberFormat::Count,
            )
        }
        "lpop" | "rpop" => match parse_pop_count(args, errors::arity(name))? {
            Some(count) => (
                kv::MemberOp {
                    count,
                    ..pop_op(from_back)
                },
                MemberFormat::ValuesOrNull,
            ),
            None => (pop_op(from_back), MemberFormat::Value),
        },
        "llen" => (op(Action::Count), MemberFormat::Count),
        "lrange" => (
            op(Action::Read).with_range(parse_ranks(args)?),
            MemberFormat::Values,
        ),
        "ltrim" => (
            op(Action::Trim).with_range(parse_ranks(args)?),
            MemberFormat::StatusOk,
        ),
        "lindex" => {
            let index = parse_integer(args.at(2))?;
            (
                op(Action::Read).with_range(kv::MemberRange::ranks(index, index)),
                MemberFormat::Value,
            )
        }
        "lset" => (
            kv::MemberOp {
                index: parse_integer(args.at(2))?,
                ..with_element(Action::Replace)
            },
            MemberFormat::StatusOk,
        ),
        "lrem" => {
            let limit = parse_integer(args.at(2))?;
            let count = if limit == 0 {
                u64::MAX
            } else {
                limit.unsigned_abs()
            };
            (
                kv::MemberOp {
                    count,
                    from_back: limit < 0,
                    ..with_element(Action::RemoveEqual)
                },
                MemberFormat::Count,
            )
        }
        _ => return Ok(None),
    };
    Ok(Some(MemberCommand::new(op, format)))
}

/// Returns whether `LMOVE`, `RPOPLPUSH` or a blocking variant pops from the back, and whether it pushes there.
pub(super) fn parse_move_ends(args: CommandArgs<'_>) -> Result<[bool; 2], Reply> {
    let is_back = |end: &Bytes| {
        [("LEFT", false), ("RIGHT", true)]
            .into_iter()
            .find(|(name, _)| is_keyword(end, name))
            .map(|(_, is_back)| is_back)
    };
    match args.tail(3) {
        [from, to, ..] => is_back(from)
            .zip(is_back(to))
            .map(<[bool; 2]>::from)
            .ok_or_else(errors::syntax),
        _ => Ok([true, false]),
    }
}

/// Handles `LMOVE` and `RPOPLPUSH`.
pub(in crate::commands) fn lmove(
    overlay: &mut TxnOverlay,
    args: CommandArgs<'_>,
) -> Result<Reply, Reply> {
    let (from, to, [pops_back, pushes_back]) = (args.key(), args.at(2), parse_move_ends(args)?);
    if from != to
        && let Err(error) = overlay.check_push(to)
    {
        return if overlay.run_member_op(from, op(Action::Count))?.count == 0 {
            Ok(Reply::Null)
        } else {
            Err(error)
        };
    }
    if from == to {
        // A rotation must not empty the list, which would remove its TTL.
        let peek = kv::MemberOp {
            from_back: pops_back,
            ..op(Action::Read).with_range(kv::MemberRange::ranks(0, 1))
        };
        if let [only] = &overlay.run_member_op(from, peek)?.members[..] {
            return Ok(Reply::Bulk(only.value.clone()));
        }
    }
    let Some(element) = overlay
        .run_member_op(from, pop_op(pops_back))?
        .members
        .pop()
    else {
        return Ok(Reply::Null);
    };
    let push = kv::MemberOp {
        from_back: pushes_back,
        ..op(Action::Push).with_values([element.value.clone()])
    };
    overlay
        .run_member_op(to, push)
        .map(|_| Reply::Bulk(element.value))
}
