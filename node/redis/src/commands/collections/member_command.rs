//! A command as operations on a collection, and the parts that the commands of several types share.

use meridian_proto::kv::v1 as kv;

use super::member_format::MemberFormat;
use crate::commands::CommandArgs;
use crate::protocol::arguments::parse_integer;
use crate::protocol::reply::Reply;

/// A command that consists of operations on its first key.
#[derive(Debug)]
pub(crate) struct MemberCommand {
    pub(crate) ops: Vec<kv::MemberOp>,
    pub(crate) format: MemberFormat,
}

impl MemberCommand {
    pub(super) fn new(op: kv::MemberOp, format: MemberFormat) -> Self {
        Self {
            ops: vec![op],
            format,
        }
    }
}

/// Parses the optional count of a pop, which follows the key.
pub(super) fn parse_pop_count(
    args: CommandArgs<'_>,
    too_many: Reply,
) -> Result<Option<u64>, Reply> {
    let count = match args.tail(2) {
        [] => return Ok(None),
        [count] => parse_integer(count)
            .ok()
            .and_then(|count| u64::try_from(count).ok()),
        _ => return Err(too_many),
    };
    count
        .map(Some)
        .ok_or_else(|| Reply::error("ERR value is out of range, must be positive"))
}

pub(super) fn parse_ranks(args: CommandArgs<'_>) -> Result<kv::MemberRange, Reply> {
    Ok(kv::MemberRange::ranks(
        parse_integer(args.at(2))?,
        parse_integer(args.at(3))?,
    ))
}

/// Returns the operation that picks `count` random members. A negative count allows repeats.
pub(super) fn sample_op(collection: kv::CollectionType, count: i64, seed: u64) -> kv::MemberOp {
    kv::MemberOp {
        count: count.unsigned_abs(),
        allows_repeats: count < 0,
        seed,
        ..kv::MemberOp::new(collection, kv::member_op::Action::Sample)
    }
}

/// Returns one operation for each member that follows the key, which finds that member.
pub(super) fn find_each(
    collection: kv::CollectionType,
    args: CommandArgs<'_>,
    format: MemberFormat,
) -> MemberCommand {
    let find = |member: &bytes::Bytes| {
        kv::MemberOp::new(collection, kv::member_op::Action::Find).with_values([member.clone()])
    };
    MemberCommand {
        ops: args.tail(2).iter().map(find).collect(),
        format,
    }
}
