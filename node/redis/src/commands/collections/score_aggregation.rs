//! `ZUNIONSTORE` and `ZINTERSTORE`. An operand may be a set, whose members have the score 1.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::CollectionType;
use meridian_proto::kv::v1::member_op::Action;

use super::sorted_sets;
use crate::commands::CommandArgs;
use crate::overlay::TxnOverlay;
use crate::protocol::arguments::{is_keyword, parse_integer};
use crate::protocol::reply::Reply;
use crate::protocol::{errors, floats};

/// Combines two scores of the same member.
type Aggregate = fn(f64, f64) -> f64;

const AGGREGATES: [(&str, Aggregate); 3] = [("SUM", sum), ("MIN", f64::min), ("MAX", f64::max)];

pub(in crate::commands) fn store(
    overlay: &mut TxnOverlay,
    args: CommandArgs<'_>,
) -> Result<Reply, Reply> {
    let key_count = usize::try_from(parse_integer(args.at(2))?).unwrap_or(0);
    if key_count == 0 {
        return Err(Reply::error("ERR at least 1 input key is needed"));
    }
    let operands = args.tail(3).split_at_checked(key_count);
    let (keys, options) = operands.ok_or_else(errors::syntax)?;
    let operands: Result<Vec<_>, _> = keys.iter().map(|key| read_operand(overlay, key)).collect();
    let (operands, (weights, aggregate)) = (operands?, parse_options(options, key_count)?);

    // Each member's score, and the number of operands that contain it.
    let mut combined: BTreeMap<Bytes, (f64, usize)> = BTreeMap::new();
    for (members, weight) in operands.into_iter().zip(weights) {
        for member in members {
            let score = zero_if_nan(member.score * weight);
            combined
                .entry(member.value)
                .and_modify(|(total, count)| {
                    (*total, *count) = (aggregate(*total, score), *count + 1);
                })
                .or_insert((score, 1));
        }
    }
    if is_keyword(args.at(0), "ZINTERSTORE") {
        combined.retain(|_, (_, count)| *count == key_count);
    }

    let (count, members) = (combined.len(), combined.into_iter());
    let fill = kv::MemberOp {
        members: members
            .map(|(value, (score, _))| kv::Member { value, score })
            .collect(),
        ..sorted_sets::op(Action::Add)
    };
    overlay.replace_collection(args.key(), fill, None)?;
    Ok(Reply::count(count))
}

fn read_operand(overlay: &mut TxnOverlay, key: &Bytes) -> Result<Vec<kv::Member>, Reply> {
    let stored = overlay.metadata(key)?.and_then(|value| value.collection);
    if stored != Some(CollectionType::Set) {
        return Ok(overlay
            .run_member_op(key, sorted_sets::op(Action::Read))?
            .members);
    }

    let read = kv::MemberOp::new(CollectionType::Set, Action::Read);
    let members = overlay.run_member_op(key, read)?.members.into_iter();
    Ok(members
        .map(|member| kv::Member {
            score: 1.0,
            ..member
        })
        .collect())
}

/// Parses `[WEIGHTS weight...] [AGGREGATE SUM | MIN | MAX]`.
fn parse_options(mut args: &[Bytes], key_count: usize) -> Result<(Vec<f64>, Aggregate), Reply> {
    let (mut weights, mut aggregate): (_, Aggregate) = (vec![1.0; key_count], sum);
    while let Some((name, rest)) = args.split_first() {
        if is_keyword(name, "WEIGHTS")
            && let Some((values, rest)) = rest.split_at_checked(key_count)
        {
            let parsed: Option<Vec<f64>> = values.iter().map(|text| floats::parse(text)).collect();
            weights = parsed.ok_or_else(|| Reply::error("ERR weight value is not a float"))?;
            args = rest;
        } else if is_keyword(name, "AGGREGATE")
            && let Some((value, rest)) = rest.split_first()
            && let Some((_, found)) = AGGREGATES.iter().find(|(name, _)| is_keyword(value, name))
        {
            (aggregate, args) = (*found, rest);
        } else {
            return Err(errors::syntax());
        }
    }
    Ok((weights, aggregate))
}

fn sum(one: f64, other: f64) -> f64 {
    zero_if_nan(one + other)
}

/// As in Redis, the sum of opposite infinities and the product of an infinity and 0 are 0.
fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}
