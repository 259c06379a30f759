//! The operations that clients request on sets, sorted sets and lists.

use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{CollectionKind, Member, Score};

/// An upper bound on the encoded size of a member apart from its content.
pub(super) const OVERHEAD_BYTES: usize = 16;

/// An end of a list or a sorted set. The front has rank 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ListEnd {
    /// The first element, or the lowest score.
    Front,
    /// The last element, or the highest score.
    Back,
}

/// The lower and the upper bound of consecutive members.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RangeBounds {
    /// Inclusive ranks. A negative rank counts from the end, where -1 is the last member.
    Rank(i64, i64),
    /// Scores.
    Score(Bound<Score>, Bound<Score>),
    /// Members, in a sorted set whose scores are all equal.
    Member(Bound<Bytes>, Bound<Bytes>),
}

/// Selects consecutive members.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MemberRange {
    /// The bounds.
    pub bounds: RangeBounds,
    /// Whether the order is descending. Ranks, `offset` and `limit` then count from the back.
    pub is_reversed: bool,
    /// The number of members within the bounds to skip.
    pub offset: u64,
    /// The maximum number of members.
    pub limit: u64,
}

impl MemberRange {
    /// Selects the members with the ranks from `start` through `stop`.
    pub const fn ranks(start: i64, stop: i64) -> Self {
        Self {
            bounds: RangeBounds::Rank(start, stop),
            is_reversed: false,
            offset: 0,
            limit: u64::MAX,
        }
    }
}

/// Restricts the members that an add or an increment changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the restrictions are independent"
)]
pub struct AddCondition {
    /// Skips members that do not exist.
    pub skips_new: bool,
    /// Skips members whose score would rise.
    pub skips_raised: bool,
    /// Skips members whose score would fall.
    pub skips_lowered: bool,
    /// Skips members whose score would stay.
    pub skips_unchanged: bool,
}

/// The action of an operation. Each variant names the parts of the [`MemberResult`](super::MemberResult) that it sets.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MemberAction {
    /// Counts the members in a range.
    Count(MemberRange),
    /// Returns the members in a range.
    Read(MemberRange),
    /// Returns those of these members that exist.
    Find(Vec<Bytes>),
    /// Returns a member if it exists, and counts the members between it and an end.
    Rank(Bytes, ListEnd),
    /// Returns random members.
    Sample {
        /// The number of members. Without repeats, the result is at most the whole collection.
        count: u64,
        /// Determines the choice.
        seed: u64,
        /// Whether a member may be returned several times.
        allows_repeats: bool,
    },
    /// Adds members or assigns their scores, and counts the new ones.
    Add {
        /// The members.
        members: Vec<Member>,
        /// The members to skip.
        condition: AddCondition,
        /// Whether to count members whose score has changed too.
        counts_updates: bool,
    },
    /// Adds to a member's score, and returns the member unless the condition skips it.
    Increment(Member, AddCondition),
    /// Removes members, and counts them.
    Remove(Vec<Bytes>),
    /// Removes the members in a range, and counts them.
    RemoveRange(MemberRange),
    /// Removes and returns up to this many members from an end.
    Pop(ListEnd, u64),
    /// Removes and returns random members.
    PopRandom {
        /// The maximum number of members.
        count: u64,
        /// Determines the choice.
        seed: u64,
    },
    /// Adds elements at an end, one after the other, and counts all elements.
    Push {
        /// The end.
        end: ListEnd,
        /// The elements.
        elements: Vec<Bytes>,
        /// Whether to do nothing if the list does not exist.
        requires_list: bool,
    },
    /// Stores elements of a list that is being copied, from this index on. Repeating it changes nothing.
    Place(u32, Vec<Bytes>),
    /// Replaces the element with this rank.
    Replace(i64, Bytes),
    /// Removes up to this many elements with this content, starting at an end, and counts them.
    RemoveEqual(Bytes, ListEnd, u64),
    /// Removes all elements except those with the ranks from the first through the second number.
    Trim(i64, i64),
    /// Performs another action on a sorted set, and orders members with equal scores by their whole content.
    /// Without this, long members that share their start are in the order of their hashes.
    InContentOrder(Box<Self>),
}

impl MemberAction {
    /// Returns the action without its [`Self::InContentOrder`].
    pub fn unwrapped(&self) -> &Self {
        if let Self::InContentOrder(action) = self {
            return action;
        }
        self
    }

    const fn depends_on_order(&self) -> bool {
        matches!(
            self,
            Self::Count(_) | Self::Read(_) | Self::RemoveRange(_) | Self::Rank(..) | Self::Pop(..)
        )
    }
}

/// One operation on a collection of a given type.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MemberOp {
    /// The type that the key must have, unless it is absent.
    pub kind: CollectionKind,
    /// The action to perform on the collection.
    pub action: MemberAction,
}

impl MemberOp {
    /// Applies [`MemberAction::InContentOrder`] if the operation depends on the order of a sorted set.
    #[must_use]
    pub fn in_content_order(mut self) -> Self {
        if self.kind == CollectionKind::SortedSet && self.action.depends_on_order() {
            self.action = MemberAction::InContentOrder(Box::new(self.action));
        }
        self
    }

    /// Returns whether the type supports the action.
    pub fn is_supported(&self) -> bool {
        use MemberAction as Action;
        match &self.action {
            Action::Count(range) | Action::Read(range) | Action::RemoveRange(range) => {
                matches!(range.bounds, RangeBounds::Rank(..))
                    || self.kind == CollectionKind::SortedSet
            }
            Action::Find(_)
            | Action::Sample { .. }
            | Action::Add { .. }
            | Action::Remove(_)
            | Action::PopRandom { .. } => self.kind != CollectionKind::List,
            Action::Rank(..) | Action::Increment(..) => self.kind == CollectionKind::SortedSet,
            Action::Pop(..) => self.kind != CollectionKind::Set,
            Action::Push { .. }
            | Action::Place(..)
            | Action::Replace(..)
            | Action::RemoveEqual(..)
            | Action::Trim(..) => self.kind == CollectionKind::List,
            Action::InContentOrder(action) => {
                self.kind == CollectionKind::SortedSet && action.depends_on_order()
            }
        }
    }

    /// Returns whether the operation can change the collection.
    pub fn is_write(&self) -> bool {
        use MemberAction as Action;
        !matches!(
            self.action.unwrapped(),
            Action::Count(_)
                | Action::Read(_)
                | Action::Find(_)
                | Action::Rank(..)
                | Action::Sample { .. }
        )
    }

    /// Returns whether the operation can store a member.
    pub const fn is_insertion(&self) -> bool {
        use MemberAction as Action;
        matches!(
            self.action,
            Action::Add { .. }
                | Action::Increment(..)
                | Action::Push { .. }
                | Action::Place(..)
                | Action::Replace(..)
        )
    }

    /// Returns the members that the operation names.
    pub fn named_members(&self) -> Vec<&Bytes> {
        use MemberAction as Action;
        match self.action.unwrapped() {
            Action::Count(range) | Action::Read(range) | Action::RemoveRange(range) => {
                match &range.bounds {
                    RangeBounds::Member(low, high) => {
                        [low, high].into_iter().filter_map(bound_value).collect()
                    }
                    RangeBounds::Rank(..) | RangeBounds::Score(..) => Vec::new(),
                }
            }
            Action::Find(values)
            | Action::Remove(values)
            | Action::Push {
                elements: values, ..
            }
            | Action::Place(_, values) => values.iter().collect(),
            Action::Rank(value, _) | Action::Replace(_, value) | Action::RemoveEqual(value, ..) => {
                vec![value]
            }
            Action::Add { members, .. } => members.iter().map(|member| &member.value).collect(),
            Action::Increment(member, _) => vec![&member.value],
            Action::Sample { .. }
            | Action::Pop(..)
            | Action::PopRandom { .. }
            | Action::Trim(..)
            | Action::InContentOrder(_) => Vec::new(),
        }
    }

    /// Returns an upper bound on the encoded size of the operation.
    pub fn size_bytes(&self) -> usize {
        let members = self.named_members().into_iter();
        3 * OVERHEAD_BYTES
            + members
                .map(|member| member.len() + OVERHEAD_BYTES)
                .sum::<usize>()
    }
}

const fn bound_value(bound: &Bound<Bytes>) -> Option<&Bytes> {
    match bound {
        Bound::Included(value) | Bound::Excluded(value) => Some(value),
        Bound::Unbounded => None,
    }
}

/// An atomic write of a collection. The shard evaluates it when it applies the log entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MemberChange {
    /// The operations, each of which sees the changes of the earlier ones.
    pub ops: Vec<MemberOp>,
    /// Whether the write's TTL replaces the collection's. Otherwise it applies only to a new collection.
    pub renews: bool,
}
