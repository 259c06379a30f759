//! Sets, sorted sets and lists. Each is a [map](crate::Map) whose field names start with a reserved
//! prefix and a type tag, so it is replicated, expired, cleared and backed up like any other map.
//!
//! ```text
//! name    ff ff "member" ff, tag, suffix
//!
//! type        tag  suffix                                 value
//! set         01   the member, or its start and its hash  nothing, or the member if it is long
//! sorted set  02   the same                               the score, and the member if it is long
//! list        03   position (u64 BE), write id (u64 BE)   the element
//! ```
//!
//! `member` converts between members and fields, `score` merges concurrent scores, and `operation` and
//! `result` define what clients request and receive.

mod member;
mod operation;
mod result;
mod score;

use serde::{Deserialize, Serialize};

pub use member::{INLINE_BYTES_MAX, Member, StoredMember, member_suffix};
pub use operation::{
    AddCondition, ListEnd, MemberAction, MemberChange, MemberOp, MemberRange, RangeBounds,
};
pub use result::{MemberFailure, MemberResult, results_digest};
pub use score::{Score, ScoreState};

/// The reserved prefix of the fields that store the members of sets, sorted sets and lists.
pub const MEMBER_PREFIX: &[u8] = b"\xff\xffmember\xff";

/// The type of a collection other than a map.
///
/// If zones have created different types under one key concurrently, the greatest is visible. A map
/// ranks below all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum CollectionKind {
    /// Distinct members.
    Set,
    /// Distinct members that are ordered by a score.
    SortedSet,
    /// A sequence of elements.
    List,
}

impl CollectionKind {
    /// All types, in ascending order.
    pub const ALL: [Self; 3] = [Self::Set, Self::SortedSet, Self::List];

    /// Returns the type's name in messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::SortedSet => "sorted set",
            Self::List => "list",
        }
    }

    pub(crate) const fn tag(self) -> u8 {
        self as u8 + 1
    }

    pub(crate) fn from_tag(tag: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.tag() == tag)
    }

    /// Returns the type and the suffix of the field `name`, or `None` if it is a field of a map.
    pub fn of_field(name: &[u8]) -> Option<(Self, &[u8])> {
        let (tag, suffix) = name.strip_prefix(MEMBER_PREFIX)?.split_first()?;
        Some((Self::from_tag(*tag)?, suffix))
    }

    /// Returns the name of the field that stores the member with this suffix.
    pub fn field_name(self, suffix: &[u8]) -> bytes::Bytes {
        [MEMBER_PREFIX, &[self.tag()], suffix].concat().into()
    }
}
