//! `LMPOP` and `ZMPOP`, which pop from the first of several keys that is not empty.

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::CollectionType;

use crate::commands::CommandArgs;
use crate::overlay::TxnOverlay;
use crate::protocol::arguments::{is_keyword, parse_integer};
use crate::protocol::reply::Reply;
use crate::protocol::{errors, floats};

pub(in crate::commands) fn lmpop(
    overlay: &mut TxnOverlay,
    args: CommandArgs<'_>,
) -> Result<Reply, Reply> {
    let (keys, pop) = parse(args, CollectionType::List, ["LEFT", "RIGHT"])?;
    pop_first(overlay, keys, &pop, |member| Reply::Bulk(member.value))
}

pub(in crate::commands) fn zmpop(
    overlay: &mut TxnOverlay,
    args: CommandArgs<'_>,
) -> Result<Reply, Reply> {
    let (keys, pop) = parse(args, CollectionType::SortedSet, ["MIN", "MAX"])?;
    pop_first(overlay, keys, &pop, |member| {
        let score = Reply::Double(floats::format_score(member.score));
        Reply::List(vec![Reply::Bulk(member.value), score])
    })
}

/// Parses `numkeys key... END [COUNT count]`, where `END` is `front` or `back`.
fn parse<'a>(
    args: CommandArgs<'a>,
    collection: CollectionType,
    [front, back]: [&str; 2],
) -> Result<(&'a [Bytes], kv::MemberOp), Reply> {
    let key_count = parse_positive(args.at(1), "numkeys")?;
    let Some((keys, [end, options @ ..])) = args.tail(2).split_at_checked(key_count) else {
        return Err(errors::syntax());
    };
    let from_back = is_keyword(end, back);
    if !from_back && !is_keyword(end, front) {
        return Err(errors::syntax());
    }

    let count = match options {
        [] => 1,
        [name, count] if is_keyword(name, "COUNT") => parse_positive(count, "count")?,
        _ => return Err(errors::syntax()),
    };
    let pop = kv::MemberOp {
        count: count as u64,
        from_back,
        ..kv::MemberOp::new(collection, kv::member_op::Action::Pop)
    };
    Ok((keys, pop))
}

fn parse_positive(text: &Bytes, name: &str) -> Result<usize, Reply> {
    let number = parse_integer(text).ok().filter(|number| *number > 0);
    let number = number.and_then(|number| usize::try_from(number).ok());
    number.ok_or_else(|| Reply::error(format!("ERR {name} should be greater than 0")))
}

fn pop_first(
    overlay: &mut TxnOverlay,
    keys: &[Bytes],
    pop: &kv::MemberOp,
    to_reply: fn(kv::Member) -> Reply,
) -> Result<Reply, Reply> {
    for key in keys {
        let members = overlay.run_member_op(key, pop.clone())?.members;
        if !members.is_empty() {
            let members = Reply::List(members.into_iter().map(to_reply).collect());
            return Ok(Reply::List(vec![Reply::Bulk(key.clone()), members]));
        }
    }
    Ok(Reply::NullArray)
}
