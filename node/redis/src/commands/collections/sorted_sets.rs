//! Sorted set commands.

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::CollectionType;
use meridian_proto::kv::v1::member_op::Action;

use super::MemberFormat;
use super::member_command::{MemberCommand, find_each, parse_pop_count, sample_op};
use super::score_ranges::{self, BoundKind};
use crate::commands::CommandArgs;
use crate::protocol::arguments::{is_keyword, parse_integer};
use crate::protocol::reply::Reply;
use crate::protocol::{errors, floats};

pub(super) fn op(action: Action) -> kv::MemberOp {
    kv::MemberOp::new(CollectionType::SortedSet, action)
}

pub(super) fn parse(
    name: &str,
    args: CommandArgs<'_>,
    seed: u64,
) -> Result<Option<MemberCommand>, Reply> {
    let counted = |action, bounds: BoundKind| {
        let range = bounds.parse(args.at(2), args.at(3))?;
        Ok::<_, Reply>(MemberCommand::new(
            op(action).with_range(range),
            MemberFormat::Count,
        ))
    };
    let with_members = |action| op(action).with_values(args.tail(2).iter().cloned());
    Ok(Some(match name {
        "zadd" => parse_add(args.tail(2))?,
        "zincrby" => MemberCommand::new(
            kv::MemberOp {
                members: parse_members(args.tail(2))?,
                ..op(Action::Increment)
            },
            MemberFormat::Score,
        ),
        "zrem" => MemberCommand::new(with_members(Action::Remove), MemberFormat::Count),
        "zcard" => MemberCommand::new(op(Action::Count), MemberFormat::Count),
        "zscore" => find_each(CollectionType::SortedSet, args, MemberFormat::Score),
        "zmscore" => find_each(CollectionType::SortedSet, args, MemberFormat::EachScore),
        "zrank" | "zrevrank" => parse_rank(name, args)?,
        "zcount" => counted(Action::Count, BoundKind::Score)?,
        "zlexcount" => counted(Action::Count, BoundKind::Member)?,
        "zremrangebyrank" => counted(Action::RemoveRange, BoundKind::Rank)?,
        "zremrangebyscore" => counted(Action::RemoveRange, BoundKind::Score)?,
        "zremrangebylex" => counted(Action::RemoveRange, BoundKind::Member)?,
        "zpopmin" | "zpopmax" => {
            let count = parse_pop_count(args, errors::syntax())?;
            let pop = kv::MemberOp {
                count: count.unwrap_or(1),
                from_back: name == "zpopmax",
                ..op(Action::Pop)
            };
            MemberCommand::new(
                pop,
                count.map_or(MemberFormat::ValueAndScore, |_| {
                    MemberFormat::ValuesWithScores
                }),
            )
        }
        "zrandmember" => {
            let (count, format) = match args.tail(2) {
                [] => (1, MemberFormat::Value),
                [count] => (parse_integer(count)?, MemberFormat::Values),
                [count, option] if is_keyword(option, "WITHSCORES") => {
                    (parse_integer(count)?, MemberFormat::ValuesWithScores)
                }
                _ => return Err(errors::syntax()),
            };
            MemberCommand::new(sample_op(CollectionType::SortedSet, count, seed), format)
        }
        _ => return score_ranges::parse_read(name, args),
    }))
}

fn parse_rank(name: &str, args: CommandArgs<'_>) -> Result<MemberCommand, Reply> {
    let format = match args.tail(3) {
        [] => MemberFormat::Rank,
        [option] if is_keyword(option, "WITHSCORE") => MemberFormat::RankAndScore,
        [_] => return Err(errors::syntax()),
        _ => return Err(errors::arity(name)),
    };
    let rank = kv::MemberOp {
        from_back: name == "zrevrank",
        ..op(Action::Rank).with_values([args.at(2).clone()])
    };
    Ok(MemberCommand::new(rank, format))
}

fn parse_members(scores_and_members: &[Bytes]) -> Result<Vec<kv::Member>, Reply> {
    let member = |[score, value]: &[Bytes; 2]| {
        Ok(kv::Member {
            value: value.clone(),
            score: floats::parse_argument(score)?,
        })
    };
    scores_and_members
        .as_chunks()
        .0
        .iter()
        .map(member)
        .collect()
}

/// Parses the arguments of `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member...` after the key.
fn parse_add(mut args: &[Bytes]) -> Result<MemberCommand, Reply> {
    let (mut add, mut increments) = (op(Action::Add), false);
    while let Some((option, rest)) = args.split_first() {
        let flags = [
            ("NX", &mut add.only_new),
            ("XX", &mut add.only_existing),
            ("GT", &mut add.only_raise),
            ("LT", &mut add.only_lower),
            ("CH", &mut add.counts_updates),
            ("INCR", &mut increments),
        ];
        let Some((_, flag)) = flags.into_iter().find(|(name, _)| is_keyword(option, name)) else {
            break;
        };
        (*flag, args) = (true, rest);
    }
    if args.is_empty() || args.len() % 2 == 1 {
        return Err(errors::syntax());
    } else if add.only_new && add.only_existing {
        return Err(Reply::error(
            "ERR XX and NX options at the same time are not compatible",
        ));
    } else if u8::from(add.only_new) + u8::from(add.only_raise) + u8::from(add.only_lower) > 1 {
        return Err(Reply::error(
            "ERR GT, LT, and/or NX options at the same time are not compatible",
        ));
    } else if increments && args.len() > 2 {
        return Err(Reply::error(
            "ERR INCR option supports a single increment-element pair",
        ));
    }
    add.members = parse_members(args)?;
    if increments {
        return Ok(MemberCommand::new(
            kv::MemberOp {
                action: Action::Increment.into(),
                counts_updates: false,
                ..add
            },
            MemberFormat::Score,
        ));
    }
    Ok(MemberCommand::new(add, MemberFormat::Count))
}
