//! The conflict policy of a keyspace, which determines the versions that reads and conditions see
//! after concurrent writes.
//!
//! The policy belongs to the keyspace's lineage, so it survives mode changes, and it may change
//! while the keyspace is in use. The catalog stores the requested policy. Each shard's log records
//! the index from which `apply` uses it.

use std::borrow::Cow;

use meridian_causal::{Sameness, SiblingSet};
use serde::{Deserialize, Serialize};

use super::level::Level;
use super::{Catalog, Keyspace};
use crate::error::Error;
use crate::limits::KEEP_LOSERS_MS_MAX;

/// Specifies which of a key's concurrent versions are visible to clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Conflicts {
    /// All siblings are visible.
    #[default]
    Siblings,
    /// Last-writer-wins: only the version with the latest timestamp is visible. The others, the LWW
    /// losers, are retained for `keep_ms`.
    Newest {
        /// The retention time of LWW losers, in milliseconds.
        keep_ms: u64,
    },
}

impl Conflicts {
    /// Returns the set without its LWW losers. With `Siblings`, the set is unchanged.
    pub fn shown(self, set: &SiblingSet) -> Cow<'_, SiblingSet> {
        self.shown_by(set, Sameness::Value)
    }

    /// Returns the versions that a client reads. With `Newest` this is never a conflict, so every
    /// read path must go through it.
    pub fn read(self, set: &SiblingSet) -> Cow<'_, SiblingSet> {
        self.read_by(set, Sameness::Value)
    }

    /// Returns the versions against which the condition of a write or a transaction is checked.
    /// These are the versions that a client reads.
    ///
    /// Groups at earlier feature levels also see a concurrent delete, or equal values with
    /// different expiry times, because every replica must apply an entry in the same way.
    pub(crate) fn compared(self, set: &SiblingSet, level: Level) -> Cow<'_, SiblingSet> {
        if level < Level::AGREED_TIME {
            self.shown(set)
        } else if level < Level::SINGLE_VERSION && self.shows_newest() {
            set.newest_alone(Sameness::Value)
        } else {
            self.read(set)
        }
    }

    /// Like `read`, but with the given rule for identifying duplicate siblings. Used for sets that
    /// were loaded without their values.
    pub fn read_by(self, set: &SiblingSet, sameness: Sameness) -> Cow<'_, SiblingSet> {
        match self {
            Self::Siblings => Cow::Borrowed(set),
            Self::Newest { .. } => set.newest_only(sameness),
        }
    }

    /// Like `without_losers`, but with the given rule for identifying duplicate siblings. Used for
    /// sets that were loaded without their values, whose versions are distinguished by op id.
    pub fn shown_by(self, set: &SiblingSet, sameness: Sameness) -> Cow<'_, SiblingSet> {
        match self {
            Self::Siblings => Cow::Borrowed(set),
            Self::Newest { .. } => set.newest(sameness),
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
    pub const fn shows_newest(self) -> bool {
        matches!(self, Self::Newest { .. })
    }

    /// Rejects a retention time above the limit.
    pub(crate) fn check(self) -> Result<(), Error> {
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

impl Catalog {
    /// Returns the conflict policy of a keyspace.
    pub fn conflicts_of(&self, keyspace: &Keyspace) -> Conflicts {
        self.conflicts
            .get(&keyspace.lineage)
            .copied()
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losers_are_kept_for_a_time_that_can_be() {
        assert!(Conflicts::Newest { keep_ms: 0 }.check().is_ok());
        assert!(Conflicts::Newest { keep_ms: u64::MAX }.check().is_err());
    }
}
