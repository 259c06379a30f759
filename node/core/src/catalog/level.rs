//! Feature levels: what nodes write and say while their releases differ (`docs/internals/storage-format.md`).
//!
//! A release knows every level up to its newest. What is new in logs, records, results of `apply` and messages belongs to a level,
//! and waits until the cluster has risen to it.
//!
//! Invariants:
//! * a log rises by an entry, never goes back, and `apply` goes by the level of its own log alone: else two replicas of one group
//!   would apply one entry differently;
//! * the catalog rises before any data group, and only while every node of the cluster is there and knows the level.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::Error;

/// A feature level.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Level(pub u32);

impl Level {
    /// The formats of commit `bbf6d31`.
    pub const FIRST: Self = Self(0);

    /// The siblings of a key are bounded in bytes.
    pub const SIBLING_BYTES: Self = Self(1);

    /// Writes and conditions take siblings that say the same for one version, as readers do.
    pub const EQUAL_SIBLINGS: Self = Self(2);

    /// Nodes come and go, and a group replaces its members in one joint step.
    pub const MEMBERS: Self = Self(3);

    /// A group that has lost the disks of all its replicas is founded anew.
    pub const LOST_GROUPS: Self = Self(4);

    /// A zone that holds nothing is removed.
    pub const ZONES_GO: Self = Self(5);

    /// Versions that one zone has expired too early come back from another one.
    pub const EARLY_ENDS: Self = Self(6);

    /// Shards remember for backups which keys have gone, and keyspaces are restored.
    pub const BACKUPS: Self = Self(7);

    /// The control group keeps users and roles, and every node heeds them.
    pub const USERS: Self = Self(8);

    /// Zones add to numbers, and keyspaces may show the newest version alone.
    pub const COUNTS: Self = Self(9);

    /// Entries bear the agreed time, and what has ended by it is over for whoever writes.
    pub const AGREED_TIME: Self = Self(10);

    /// Nodes keep large values in files of their own. Of the same release.
    pub const VALUES_APART: Self = Self::AGREED_TIME;

    /// Shards are asked for their counts, and for their folders. Of the same release.
    pub const SURVEYS: Self = Self::AGREED_TIME;

    /// Nodes pass on what clients publish. Of the same release.
    pub const CHANNELS: Self = Self::AGREED_TIME;

    /// Keys have parts. Of the same release.
    pub const MAPS: Self = Self::AGREED_TIME;

    /// Shards tell caches which keys have changed. Of the same release.
    pub const CACHES: Self = Self::AGREED_TIME;

    /// An alter hands leases and transaction op ids over to the successor keyspace.
    pub const HANDOVER: Self = Self(11);

    /// Hellos carry the age of recent contacts with nodes that count as unreachable. Of the same release.
    pub const CONTACT_AGES: Self = Self::HANDOVER;

    /// With `--conflicts newest`, conditions see equal values with different expiry times as one version. Of the same release.
    pub const SINGLE_VERSION: Self = Self::HANDOVER;

    /// A read may return a key's metadata without its value. Of the same release.
    pub const METADATA_READS: Self = Self::HANDOVER;

    /// A transaction may add to a number that it has just put. Of the same release.
    pub const PUT_THEN_ADD: Self = Self::HANDOVER;

    /// Nodes keep Redis scripts in their own files and exchange them, instead of storing them as keys. Of the same release.
    pub const SCRIPT_FILES: Self = Self::HANDOVER;

    /// The newest that this release knows.
    pub const NEWEST: Self = Self::HANDOVER;

    /// Refuses what a later release has written.
    pub fn check_known(self) -> Result<Self, Error> {
        if self <= Self::NEWEST {
            return Ok(self);
        }
        Err(Error::Corruption {
            detail: format!(
                "the data was written by a newer release: it has feature level {self} (the cluster-wide format version), but this \
                 release supports levels up to {}; run the newer release",
                Self::NEWEST
            ),
        })
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What a node tells the others of its release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Announcement {
    /// The newest level it knows.
    pub level: Level,
    /// The cluster is not to rise by itself.
    pub by_hand: bool,
}

impl Default for Announcement {
    fn default() -> Self {
        Self {
            level: Level::NEWEST,
            by_hand: false,
        }
    }
}
