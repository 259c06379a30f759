//! The net effect of writes on the size of a keyspace, by which a full quota admits or rejects them.

use std::ops::Add;

use serde::{Deserialize, Serialize};

/// The change that some writes make to the visible data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Growth {
    /// The change in the size that the quota counts.
    pub bytes: i64,
    /// The change in the number of values, fields and members.
    pub items: i64,
    /// The change in the size of values and members, without names, overhead and numbers.
    pub payload: i64,
}

/// The effect of one shard's part of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartGrowth {
    /// The effects of the `then` and `otherwise` branches. `None` if a write of the branch would be rejected.
    pub branches: [Option<Growth>; 2],
    /// Whether the part's comparisons hold at present.
    pub holds: bool,
}

impl Growth {
    /// Returns whether the writes add data. Moves, renames and increments do not, even if they need longer names
    /// or more digits: the limits on those bound what they can add to each item.
    pub const fn adds_data(self) -> bool {
        self.bytes > 0 && (self.items > 0 || self.payload > 0)
    }
}

impl Add for Growth {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            items: self.items.saturating_add(other.items),
            payload: self.payload.saturating_add(other.payload),
        }
    }
}

impl PartGrowth {
    /// The effect of a transaction without parts.
    pub const NONE: Self = Self {
        branches: [Some(Growth {
            bytes: 0,
            items: 0,
            payload: 0,
        }); 2],
        holds: true,
    };

    /// Returns whether either branch may add data.
    pub fn may_add_data(self) -> bool {
        self.branches
            .into_iter()
            .any(|branch| branch.is_none_or(Growth::adds_data))
    }
}

impl Add for PartGrowth {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        let ([then, otherwise], [other_then, other_otherwise]) = (self.branches, other.branches);
        let sum = |one: Option<Growth>, other: Option<Growth>| Some(one? + other?);
        Self {
            branches: [sum(then, other_then), sum(otherwise, other_otherwise)],
            holds: self.holds && other.holds,
        }
    }
}
