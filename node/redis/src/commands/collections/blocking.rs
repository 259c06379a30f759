//! The arguments of the commands that wait for an element. In a transaction they do not wait.

use std::time::Duration;

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;

use super::{lists, sorted_sets};
use crate::commands::CommandArgs;
use crate::overlay::TxnOverlay;
use crate::protocol::floats;
use crate::protocol::reply::Reply;

/// A `BLPOP`, `BRPOP`, `BZPOPMIN`, `BZPOPMAX`, `BLMOVE` or `BRPOPLPUSH` command.
#[derive(Clone, Debug)]
pub(crate) struct BlockingPop {
    /// The keys to pop from, in order of preference.
    pub(crate) keys: Vec<Bytes>,
    pub(crate) pop: kv::MemberOp,
    /// Whether the element is pushed to another list.
    pub(crate) is_move: bool,
    /// `None` waits without a limit.
    pub(crate) timeout: Option<Duration>,
}

impl BlockingPop {
    /// Returns `None` if `name` is not a blocking command.
    pub(crate) fn parse(name: &str, args: CommandArgs<'_>) -> Result<Option<Self>, Reply> {
        let is_move = matches!(name, "blmove" | "brpoplpush");
        let pop = match name {
            "blpop" | "brpop" => lists::pop_op(name == "brpop"),
            "bzpopmin" | "bzpopmax" => kv::MemberOp {
                count: 1,
                from_back: name == "bzpopmax",
                ..sorted_sets::op(kv::member_op::Action::Pop)
            },
            _ if is_move => lists::pop_op(lists::parse_move_ends(args)?[0]),
            _ => return Ok(None),
        };
        let last = args.0.len().saturating_sub(1);
        let seconds = floats::parse(args.at(last))
            .ok_or_else(|| Reply::error("ERR timeout is not a float or out of range"))?;
        if seconds < 0.0 {
            return Err(Reply::error("ERR timeout is negative"));
        }
        let timeout = Duration::try_from_secs_f64(seconds)
            .map_err(|_range| Reply::error("ERR timeout is out of range"))?;
        let keys = args
            .0
            .iter()
            .take(if is_move { 2 } else { last })
            .skip(1)
            .cloned()
            .collect();
        Ok(Some(Self {
            keys,
            pop,
            is_move,
            timeout: (seconds > 0.0).then_some(timeout),
        }))
    }

    /// Returns the reply for `member`, which was popped from `key`.
    pub(crate) fn to_reply(&self, key: &Bytes, member: kv::Member) -> Reply {
        let score = (self.pop.r#type() == kv::CollectionType::SortedSet)
            .then(|| Reply::Double(floats::format_score(member.score)));
        Reply::List(
            [Reply::Bulk(key.clone()), Reply::Bulk(member.value)]
                .into_iter()
                .chain(score)
                .collect(),
        )
    }
}

pub(in crate::commands) fn pop_without_blocking(
    overlay: &mut TxnOverlay,
    args: CommandArgs<'_>,
) -> Result<Reply, Reply> {
    let name = crate::commands::lookup(args.at(0)).map_or("", |spec| spec.name);
    let Some(command) = BlockingPop::parse(name, args)?.filter(|command| !command.is_move) else {
        return lists::lmove(overlay, args);
    };
    for key in &command.keys {
        if let Some(member) = overlay
            .run_member_op(key, command.pop.clone())?
            .members
            .pop()
        {
            return Ok(command.to_reply(key, member));
        }
    }
    Ok(Reply::NullArray)
}
