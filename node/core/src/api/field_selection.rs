//! The part of a map that a read returns.

use bytes::Bytes;
use meridian_causal::{MemberAction, MemberOp, RangeBounds};
use serde::{Deserialize, Serialize};

/// The most fields that a read can select without counting as a range read.
const POINT_READ_FIELDS_MAX: usize = 64;

/// Selects fields of a map. The result also has the number of all its fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FieldSelection {
    /// The fields with these names, which are sorted and distinct. There may be none.
    Named(Vec<Bytes>),
    /// Consecutive fields. A page can have fewer than `limit`, or none, although more follow.
    Page {
        /// The first name (inclusive).
        from: Bytes,
        /// The maximum number of fields.
        limit: usize,
    },
    /// The results of operations on a set, a sorted set or a list, whose changes are not stored. They are
    /// taken from the result with [`results_of_read`](crate::collections::results_of_read).
    Members(Vec<MemberOp>),
}

impl FieldSelection {
    /// Selects no field.
    pub const NONE: Self = Self::Named(Vec::new());

    /// Returns whether the read takes only a few lookups.
    pub fn is_point_read(&self) -> bool {
        self.lookups() <= POINT_READ_FIELDS_MAX as u64
    }

    /// Returns an upper bound on the number of fields that the read visits.
    pub(crate) fn lookups(&self) -> u64 {
        match self {
            Self::Named(names) => names.len() as u64,
            Self::Page { .. } => u64::MAX,
            Self::Members(ops) => ops.iter().map(members_visited).fold(0, u64::saturating_add),
        }
    }

    /// Returns the total size of the names.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Named(names) => names.iter().map(Bytes::len).sum(),
            Self::Page { from, .. } => from.len(),
            Self::Members(ops) => ops.iter().map(MemberOp::size_bytes).sum(),
        }
    }
}

/// Returns an upper bound on the number of members that `op` visits.
fn members_visited(op: &MemberOp) -> u64 {
    match op.action.unwrapped() {
        MemberAction::Read(range) | MemberAction::RemoveRange(range) => match range.bounds {
            RangeBounds::Rank(start, stop) if (start < 0) == (stop < 0) => {
                range.limit.min(stop.abs_diff(start) + 1)
            }
            RangeBounds::Rank(..) | RangeBounds::Score(..) | RangeBounds::Member(..) => range.limit,
        },
        MemberAction::Sample { count, .. }
        | MemberAction::PopRandom { count, .. }
        | MemberAction::Pop(_, count) => *count,
        MemberAction::RemoveEqual(..)
        | MemberAction::Trim(..)
        | MemberAction::InContentOrder(_) => u64::MAX,
        MemberAction::Count(_)
        | MemberAction::Find(_)
        | MemberAction::Rank(..)
        | MemberAction::Add { .. }
        | MemberAction::Increment(..)
        | MemberAction::Remove(_)
        | MemberAction::Push { .. }
        | MemberAction::Place(..)
        | MemberAction::Replace(..) => op.named_members().len().max(1) as u64,
    }
}
