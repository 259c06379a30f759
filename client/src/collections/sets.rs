//! Operations on sets. An add survives a concurrent remove in another zone.

use bytes::Bytes;

use super::CollectionType::Set;
use super::{Action, MemberOp, Operation, to_count, to_values, with_values};

/// Adds members, and returns the number of new ones.
pub fn add<V: AsRef<[u8]>>(members: impl IntoIterator<Item = V>) -> Operation<u64> {
    Operation::new(with_values(Set, Action::Add, members), to_count)
}

/// Removes members, and returns the number that existed.
pub fn remove<V: AsRef<[u8]>>(members: impl IntoIterator<Item = V>) -> Operation<u64> {
    Operation::new(with_values(Set, Action::Remove, members), to_count)
}

/// Returns whether `member` is in the set.
pub fn contains(member: impl AsRef<[u8]>) -> Operation<bool> {
    Operation::new(with_values(Set, Action::Find, [member]), |result| {
        !result.members.is_empty()
    })
}

/// Returns the number of members.
pub fn count() -> Operation<u64> {
    Operation::new(MemberOp::new(Set, Action::Count), to_count)
}

/// Returns all members, sorted. A large set needs [pages](crate::Client::member_page).
pub fn members() -> Operation<Vec<Bytes>> {
    Operation::new(MemberOp::new(Set, Action::Read), to_values)
}

/// Removes and returns up to `count` random members.
pub fn pop_random(count: u64) -> Operation<Vec<Bytes>> {
    Operation::new(
        MemberOp {
            count,
            seed: rand::random(),
            ..MemberOp::new(Set, Action::PopRandom)
        },
        to_values,
    )
}
