//! Set commands. Members are returned sorted.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::CollectionType;
use meridian_proto::kv::v1::member_op::Action;

use super::MemberFormat;
use super::member_command::{MemberCommand, find_each, parse_pop_count, sample_op};
use crate::commands::CommandArgs;
use crate::overlay::TxnOverlay;
use crate::protocol::arguments::parse_integer;
use crate::protocol::errors;
use crate::protocol::reply::Reply;

fn op(action: Action) -> kv::MemberOp {
    kv::MemberOp::new(CollectionType::Set, action)
}

pub(super) fn parse(
    name: &str,
    args: CommandArgs<'_>,
    seed: u64,
) -> Result<Option<MemberCommand>, Reply> {
    let members = || args.tail(2).iter().cloned();
    Ok(Some(match (name, args.tail(2)) {
        ("sadd", _) => {
            MemberCommand::new(op(Action::Add).with_values(members()), MemberFormat::Count)
        }
        ("srem", _) => MemberCommand::new(
            op(Action::Remove).with_values(members()),
            MemberFormat::Count,
        ),
        ("scard", _) => MemberCommand::new(op(Action::Count), MemberFormat::Count),
        ("smembers", _) => MemberCommand::new(op(Action::Read), MemberFormat::ValueSet),
        ("sismember", _) => find_each(CollectionType::Set, args, MemberFormat::Exists),
        ("smismember", _) => find_each(CollectionType::Set, args, MemberFormat::EachExists),
        ("spop", _) => {
            let count = parse_pop_count(args, errors::syntax())?;
            let pop = kv::MemberOp {
                count: count.unwrap_or(1),
                seed,
                ..op(Action::PopRandom)
            };
            MemberCommand::new(
                pop,
                count.map_or(MemberFormat::Value, |_| MemberFormat::ValueSet),
            )
        }
        ("srandmember", []) => {
            MemberCommand::new(sample_op(CollectionType::Set, 1, seed), MemberFormat::Value)
        }
        ("srandmember", [count]) => MemberCommand::new(
            sample_op(CollectionType::Set, parse_integer(count)?, seed),
            MemberFormat::Values,
        ),
        ("srandmember", _) => return Err(errors::syntax()),
        _ => return Ok(None),
    }))
}

pub(in crate::commands) fn smove(
    overlay: &mut TxnOverlay,
    args: CommandArgs<'_>,
) -> Result<Reply, Reply> {
    let (from, to, with_member) = (args.key(), args.at(2), |action| {
        op(action).with_values([args.at(3).clone()])
    });
    let found = overlay.run_member_op(from, with_member(Action::Find))?;
    if found.size > 0 {
        overlay.run_member_op(to, op(Action::Find))?;
    }
    if !found.members.is_empty() && from != to {
        overlay.run_member_op(from, with_member(Action::Remove))?;
        overlay.run_member_op(to, with_member(Action::Add))?;
    }
    Ok(Reply::flag(!found.members.is_empty()))
}

/// Handles `SUNION`, `SINTER` and `SDIFF`, and their variants that store the result.
pub(in crate::commands) fn combine(
    overlay: &mut TxnOverlay,
    args: CommandArgs<'_>,
) -> Result<Reply, Reply> {
    let name = args.at(0).to_ascii_lowercase();
    let stores = name.ends_with(b"store");
    let mut combined: Option<BTreeSet<Bytes>> = None;
    for key in args.tail(1 + usize::from(stores)) {
        let members = overlay.run_member_op(key, op(Action::Read))?.members;
        let members: BTreeSet<Bytes> = members.into_iter().map(|member| member.value).collect();
        match &mut combined {
            None => combined = Some(members),
            Some(all) if name.starts_with(b"sunion") => all.extend(members),
            Some(all) => {
                all.retain(|member| members.contains(member) == name.starts_with(b"sinter"));
            }
        }
    }
    let combined = combined.unwrap_or_default();
    if !stores {
        return Ok(Reply::Set(combined.into_iter().map(Reply::Bulk).collect()));
    }
    let count = combined.len();
    overlay.replace_collection(args.key(), op(Action::Add).with_values(combined), None)?;
    Ok(Reply::count(count))
}

/// Handles `SSCAN` and `ZSCAN`.
pub(in crate::commands) fn scan(
    overlay: &mut TxnOverlay,
    args: CommandArgs<'_>,
) -> Result<Reply, Reply> {
    let is_sorted = args.at(0).eq_ignore_ascii_case(b"zscan");
    overlay.scan_members(
        args,
        if is_sorted {
            CollectionType::SortedSet
        } else {
            CollectionType::Set
        },
    )
}
