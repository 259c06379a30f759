//! The conflict policy of a keyspace, which determines the versions that reads and conditions see
//! after concurrent writes.
//!
//! The policy is stored under the keyspace's lineage (the id that it keeps across alters), so it
//! survives mode changes, and it may change while the keyspace is in use. The catalog stores the
//! requested policy. Each shard's log records the index from which `apply` uses it.

use std::borrow::Cow;

use meridian_causal::{SiblingDedup, SiblingSet};
use serde::{Deserialize, Serialize};

use super::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::KEEP_LOSERS_MS_MAX;

/// Specifies which of a key's concurrent versions are visible to clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConflictPolicy {
    /// All siblings are visible.
    #[default]
    Siblings,
    /// Last-writer-wins: only the version with the latest timestamp is visible. The others, the LWW
    /// losers, are retained for `keep_ms`.
    Newest {
        /// How long versions that lost a last-writer-wins conflict are retained, in milliseconds.
        keep_ms: u64,
    },
}

impl ConflictPolicy {
    /// Returns the set without the versions that lost a last-writer-wins conflict. With `Siblings`,
    /// the set is unchanged.
    pub fn without_losers(self, set: &SiblingSet) -> Cow<'_, SiblingSet> {
        self.without_losers_by(set, SiblingDedup::Value)
    }

    /// Returns the versions that a client reads. With `Newest` this is never a conflict, so every
    /// read path must go through it.
    pub fn read(self, set: &SiblingSet) -> Cow<'_, SiblingSet> {
        self.read_by(set, SiblingDedup::Value)
    }

    /// Returns the versions against which the condition of a write or a transaction is checked.
    /// These are the versions that a client reads.
    ///
    /// Groups at earlier feature levels also see a concurrent delete, or equal values with
    /// different expiry times, because every replica must apply an entry in the same way.
    pub(crate) fn for_condition(
        self,
        set: &SiblingSet,
        level: FeatureLevel,
    ) -> Cow<'_, SiblingSet> {
        if level < FeatureLevel::AGREED_TIME {
            self.without_losers(set)
        } else if level < FeatureLevel::SINGLE_VERSION && self.is_lww() {
            set.lww_live_view(SiblingDedup::Value)
        } else {
            self.read(set)
        }
    }

    /// Like `read`, but with the given rule for identifying duplicate siblings. Used for sets that
    /// were loaded without their values.
    pub fn read_by(self, set: &SiblingSet, dedup: SiblingDedup) -> Cow<'_, SiblingSet> {
        match self {
            Self::Siblings => Cow::Borrowed(set),
            Self::Newest { .. } => set.lww_winner(dedup),
        }
    }

    /// Like `without_losers`, but with the given rule for identifying duplicate siblings. Used for
    /// sets that were loaded without their values, whose versions are distinguished by op id.
    pub fn without_losers_by(self, set: &SiblingSet, dedup: SiblingDedup) -> Cow<'_, SiblingSet> {
        match self {
            Self::Siblings => Cow::Borrowed(set),
            Self::Newest { .. } => set.lww_view(dedup),
        }
    }

    /// Returns whether a client that reads the key receives a conflict.
    pub fn is_conflict(self, set: &SiblingSet) -> bool {
        match self {
            Self::Siblings => set.is_conflict(),
            Self::Newest { .. } => false,
        }
    }

    /// Returns whether the policy is last-writer-wins.
    pub const fn is_lww(self) -> bool {
        matches!(self, Self::Newest { .. })
    }

    /// Rejects a retention time above the limit.
    pub(crate) fn validate(self) -> Result<(), Error> {
        match self {
            Self::Newest { keep_ms } if keep_ms > KEEP_LOSERS_MS_MAX => {
                Err(Error::InvalidArgument {
                    message: format!(
                        "a retention time of {keep_ms} ms is too long: values that lose a last-writer-wins conflict can be kept for \
                         at most {KEEP_LOSERS_MS_MAX} ms"
                    ),
                })
            }
            Self::Newest { .. } | Self::Siblings => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loser_retention_above_the_limit_is_rejected() {
        assert!(ConflictPolicy::Newest { keep_ms: 0 }.validate().is_ok());
        assert!(
            ConflictPolicy::Newest { keep_ms: u64::MAX }
                .validate()
                .is_err()
        );
    }
}
