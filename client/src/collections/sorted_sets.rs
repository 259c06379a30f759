//! Operations on sorted sets, whose members are ordered by score. Increments in different zones are summed.

use super::CollectionType::SortedSet;
use super::{
    Action, Member, MemberOp, MemberRange, MemberResult, Operation, to_count, with_values,
};
use crate::keys::key_operations::copy_bytes;

fn with_scores<V: AsRef<[u8]>>(
    action: Action,
    members: impl IntoIterator<Item = (V, f64)>,
) -> MemberOp {
    let members = members.into_iter().map(|(value, score)| Member {
        value: copy_bytes(value),
        score,
    });
    MemberOp {
        members: members.collect(),
        ..MemberOp::new(SortedSet, action)
    }
}

fn to_score(result: MemberResult) -> Option<f64> {
    result.members.first().map(|member| member.score)
}

/// Adds members or assigns their scores, and returns the number of new ones.
pub fn add<V: AsRef<[u8]>>(members: impl IntoIterator<Item = (V, f64)>) -> Operation<u64> {
    Operation::new(with_scores(Action::Add, members), to_count)
}

/// Adds `amount` to the score of `member`, which starts at 0, and returns the sum in this zone.
pub fn increment(member: impl AsRef<[u8]>, amount: f64) -> Operation<f64> {
    Operation::new(
        with_scores(Action::Increment, [(member, amount)]),
        |result| to_score(result).unwrap_or_default(),
    )
}

/// Removes members, and returns the number that existed.
pub fn remove<V: AsRef<[u8]>>(members: impl IntoIterator<Item = V>) -> Operation<u64> {
    Operation::new(with_values(SortedSet, Action::Remove, members), to_count)
}

/// Returns the score of `member`.
pub fn score(member: impl AsRef<[u8]>) -> Operation<Option<f64>> {
    Operation::new(with_values(SortedSet, Action::Find, [member]), to_score)
}

/// Returns the number of members that precede `member`.
pub fn rank(member: impl AsRef<[u8]>) -> Operation<Option<u64>> {
    Operation::new(with_values(SortedSet, Action::Rank, [member]), |result| {
        result.members.first().map(|_| result.count)
    })
}

/// Returns the number of members in `range`. The default range has all of them.
pub fn count(range: MemberRange) -> Operation<u64> {
    Operation::new(
        MemberOp::new(SortedSet, Action::Count).with_range(range),
        to_count,
    )
}

/// Returns the members in `range`, with their scores.
pub fn range(range: MemberRange) -> Operation<Vec<Member>> {
    Operation::new(
        MemberOp::new(SortedSet, Action::Read).with_range(range),
        |result| result.members,
    )
}

/// Removes the members in `range`, and returns their number.
pub fn remove_range(range: MemberRange) -> Operation<u64> {
    Operation::new(
        MemberOp::new(SortedSet, Action::RemoveRange).with_range(range),
        to_count,
    )
}

/// Removes and returns up to `count` members with the lowest scores.
pub fn pop_min(count: u64) -> Operation<Vec<Member>> {
    Operation::new(
        MemberOp {
            count,
            ..MemberOp::new(SortedSet, Action::Pop)
        },
        |result| result.members,
    )
}

/// Removes and returns up to `count` members with the highest scores.
pub fn pop_max(count: u64) -> Operation<Vec<Member>> {
    pop_min(count).from_back()
}
