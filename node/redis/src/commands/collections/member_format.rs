//! Converts the results of operations on a collection into the reply to a command.

use meridian_proto::kv::v1 as kv;

use crate::protocol::reply::Reply;
use crate::protocol::{errors, floats};

/// The form of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberFormat {
    StatusOk,
    Count,
    /// The count, or null if no member was found.
    Rank,
    /// Like `Rank`, followed by the member's score.
    RankAndScore,
    /// Whether a member was found.
    Exists,
    /// Like `Exists`, for each operation.
    EachExists,
    /// The only member, or null.
    Value,
    /// The score of the only member, or null.
    Score,
    /// Like `Score`, for each operation.
    EachScore,
    Values,
    /// Like `Values`, but null if the key is absent.
    ValuesOrNull,
    ValueSet,
    ValuesWithScores,
    /// The only member and its score, which are not nested in RESP3.
    ValueAndScore,
}

impl MemberFormat {
    pub(crate) fn to_reply(self, results: Vec<kv::MemberResult>) -> Reply {
        if let Some(error) = results
            .iter()
            .find_map(|result| failure_reply(&result.failure))
        {
            return error;
        }
        let mut replies = results.into_iter().map(|result| self.format_one(result));
        if matches!(self, Self::EachExists | Self::EachScore) {
            return Reply::List(replies.collect());
        }
        replies.next().unwrap_or_else(|| {
            Reply::error("UNKNOWN the command was applied, but its reply was lost")
        })
    }

    fn format_one(self, result: kv::MemberResult) -> Reply {
        let value = |member: &kv::Member| Reply::Bulk(member.value.clone());
        let score = |member: &kv::Member| Reply::Double(floats::format_score(member.score));
        let values = || result.members.iter().map(value).collect();
        let with_scores = || {
            result
                .members
                .iter()
                .flat_map(|member| [value(member), score(member)])
                .collect()
        };
        let first = result.members.first();
        match self {
            Self::StatusOk => Reply::OK,
            Self::Count => Reply::count(result.count),
            Self::Rank => first.map_or(Reply::Null, |_| Reply::count(result.count)),
            Self::RankAndScore => first.map_or(Reply::NullArray, |member| {
                Reply::List(vec![Reply::count(result.count), score(member)])
            }),
            Self::Exists | Self::EachExists => Reply::flag(first.is_some()),
            Self::Value => first.map_or(Reply::Null, value),
            Self::Score | Self::EachScore => first.map_or(Reply::Null, score),
            Self::ValuesOrNull if first.is_none() && result.size == 0 => Reply::NullArray,
            Self::Values | Self::ValuesOrNull => Reply::List(values()),
            Self::ValueSet => Reply::Set(values()),
            Self::ValuesWithScores => Reply::PairList(with_scores()),
            Self::ValueAndScore => Reply::List(with_scores()),
        }
    }
}

/// Returns Redis's error for an operation that has failed with `reason`, if Redis has one.
pub(crate) fn failure_reply(reason: &str) -> Option<Reply> {
    Some(match reason {
        "WRONG_TYPE" => errors::wrong_type(),
        "KEY_NOT_FOUND" => Reply::error("ERR no such key"),
        "OUT_OF_RANGE" => Reply::error("ERR index out of range"),
        "NOT_A_NUMBER" => Reply::error("ERR resulting score is not a number (NaN)"),
        _ => return None,
    })
}
