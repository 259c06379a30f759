//! What readers and writers of a keyspace are shown where versions were written without knowledge of one another.
//!
//! It goes with the lineage of a keyspace, whatever its mode becomes, and may change while the keyspace is in use: the catalog says what
//! is wanted, and each shard's log from where on `apply` goes by it.

use std::borrow::Cow;

use meridian_causal::{Sameness, SiblingSet};
use serde::{Deserialize, Serialize};

use super::level::Level;
use super::{Catalog, Keyspace};
use crate::error::Error;
use crate::limits::KEEP_LOSERS_MS_MAX;

/// See the module.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Conflicts {
    /// All of them.
    #[default]
    Siblings,
    /// The one that was written last. The others are kept aside for so long.
    Newest {
        /// Milliseconds.
        keep_ms: u64,
    },
}

impl Conflicts {
    /// What is shown of a set.
    pub fn shown(self, set: &SiblingSet) -> Cow<'_, SiblingSet> {
        self.shown_by(set, Sameness::Value)
    }

    /// Returns the versions that a client reads. With `Newest` this is never a conflict, so every read path must go through it.
    pub fn read(self, set: &SiblingSet) -> Cow<'_, SiblingSet> {
        self.read_by(set, Sameness::Value)
    }

    /// What a write or a transaction is compared with: what a client reads. Groups at earlier feature levels see a delete beside it,
    /// or equal values with other expiry times, because every replica must apply an entry in the same way.
    pub(crate) fn compared(self, set: &SiblingSet, level: Level) -> Cow<'_, SiblingSet> {
        if level < Level::AGREED_TIME {
            self.shown(set)
        } else if level < Level::SINGLE_VERSION && self.shows_newest() {
            set.newest_alone(Sameness::Value)
        } else {
            self.read(set)
        }
    }

    /// The same for sets without values.
    pub fn read_by(self, set: &SiblingSet, sameness: Sameness) -> Cow<'_, SiblingSet> {
        match self {
            Self::Siblings => Cow::Borrowed(set),
            Self::Newest { .. } => set.newest_only(sameness),
        }
    }

    /// The same for sets without values, whose versions are told by their operations.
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

    /// Whether the newest version counts.
    pub const fn shows_newest(self) -> bool {
        matches!(self, Self::Newest { .. })
    }

    /// Refuses what cannot be.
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
    /// What is shown of conflicts in a keyspace.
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
