//! Feature levels, which determine the formats that nodes write and send while they run different
//! releases. See `docs/internals/compatibility.md`.
//!
//! A release supports every level up to its newest. Each change to log entries, stored records, the
//! results of `apply` or messages belongs to a level, and is not used until the cluster has been
//! raised to that level.
//!
//! Invariants:
//! * the level of a log is raised by an entry and never decreases, and `apply` depends only on the
//!   level of its own log. Without this, two replicas of one group could apply the same entry
//!   differently;
//! * the level of the catalog is raised before that of any data group, and only while every node of
//!   the cluster is reachable and supports the level. `membership::floor` has the exception.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::catalog::grant_policy::GrantPolicy;
use crate::error::Error;

/// A cluster-wide version number that enables new stored formats and messages.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The initial level: the stored formats and messages of commit `bbf6d31`.
    pub const FIRST: Self = Self(0);

    /// The total size of a key's siblings is limited.
    pub const SIBLING_BYTES: Self = Self(1);

    /// Writes and conditions treat siblings with equal content as one version, as reads do.
    pub const EQUAL_SIBLINGS: Self = Self(2);

    /// Nodes can be added and removed, and a group changes its members in one joint consensus step.
    pub const MEMBERS: Self = Self(3);

    /// Versions that one zone expired too early are repaired from another zone.
    pub const EARLY_EXPIRY_REPAIR: Self = Self(6);

    /// Shards record removed keys for incremental backups, and keyspaces can be restored.
    pub const BACKUPS: Self = Self(7);

    /// Counters and the last-writer-wins conflict policy are available.
    pub const COUNTERS: Self = Self(9);

    /// Log entries carry a wall-clock time on which a majority of nodes agrees, and writes treat
    /// versions that expire by that time as expired.
    pub const AGREED_TIME: Self = Self(10);

    /// Keys can have subkeys, which store the fields of maps.
    pub const MAPS: Self = Self::AGREED_TIME;

    /// When an alter replaces a keyspace, its leases and the op ids of its transactions are handed
    /// over to the new keyspace.
    pub const HANDOVER: Self = Self(11);

    /// With `--conflicts newest`, conditions see equal values with different expiry times as one
    /// version.
    pub const SINGLE_VERSION: Self = Self::HANDOVER;

    /// A mirror zone with several nodes stores each shard on two of them.
    pub const MIRROR_STANDBYS: Self = Self::HANDOVER;

    /// Bulk traffic between zones has its own connections, followers of `sync` keyspaces commit and
    /// serve reads, and the catalog stores `WanSettings`.
    pub const WAN: Self = Self::HANDOVER;

    /// Maps can be large, and reads can select their fields.
    pub const LARGE_COLLECTIONS: Self = Self::HANDOVER;

    /// A cluster can be recovered from the loss of a quorum.
    pub const QUORUM_RECOVERY: Self = Self::HANDOVER;

    /// A `sync` keyspace can have two zones and a witness.
    pub const WITNESS_REPLICAS: Self = Self::HANDOVER;

    /// The catalog's record ends with optional numbered sections.
    pub const CATALOG_SECTIONS: Self = Self(12);

    /// A zone keeps its copy of a replaced keyspace until its new copy is complete, and the catalog
    /// records which copies are.
    pub const RETAINED_COPIES: Self = Self::CATALOG_SECTIONS;

    /// Op id records store counter values and the reads of transactions, and an alter hands over the
    /// results of writes.
    pub const STORED_RESULTS: Self = Self::CATALOG_SECTIONS;

    /// Anti-entropy compares the hashes of single keys before it transfers them.
    pub const KEY_COMPARISON: Self = Self::CATALOG_SECTIONS;

    /// Zones index and compare the tombstones that have a live sibling.
    pub const TOMBSTONE_CHECK: Self = Self::CATALOG_SECTIONS;

    /// A write can change more than 2,000 fields, and a transaction can have more than 4,096 operations.
    pub const LARGE_WRITES: Self = Self::CATALOG_SECTIONS;

    /// Shards log the writes of multi-shard transactions, and the catalog records lost groups.
    pub const TRANSACTION_LOG: Self = Self::CATALOG_SECTIONS;

    /// A shard's metadata has the size of its live data.
    pub const LIVE_BYTES: Self = Self::CATALOG_SECTIONS;

    /// A relayed message says whether its sender is short of disk space.
    pub const RELAYED_SPACE: Self = Self(12);

    /// The TTL of a plain value is changed in place, instead of by a new write of the value.
    pub const TTL_CHANGES: Self = Self(13);

    /// The fencing tokens of a restored keyspace exceed those of its original.
    pub const RESTORED_TOKENS: Self = Self::TTL_CHANGES;

    /// Quotas count only visible data, and judge a transaction by its net effect.
    pub const VISIBLE_BYTES: Self = Self::TTL_CHANGES;

    /// Initial copies and restores travel in packed pages, and are stored as tables.
    pub const BULK_PAGES: Self = Self::TTL_CHANGES;

    /// Pulses replace the heartbeats of idle groups, and idle subscriptions last.
    pub const PULSES: Self = Self::TTL_CHANGES;

    /// Watch revisions are valid in every zone, and a successor inherits the history.
    pub const CHANGE_FEED: Self = Self::TTL_CHANGES;

    /// The newest level of the previous release. Only nodes that support it run beside this release, and a node serves
    /// nothing until its cluster has reached it. The levels up to here remain for stored data and for the replay of logs.
    pub const FLOOR: Self = Self(13);

    /// A group that is recreated or rolled back abandons a restore, and a rolled-back one serves no reads until it
    /// has the other zones' writes.
    pub const DISK_FAULTS: Self = Self(14);

    /// Heartbeat responses carry the applied index.
    pub const APPLIED_REPORTS: Self = Self::DISK_FAULTS;

    /// One layout and one catalog section carry all keyspace settings, and a strict keyspace gets no zone or witness
    /// unasked.
    pub const KEYSPACE_SETTINGS: Self = Self::DISK_FAULTS;

    /// Concurrent writes are merged, visible as a conflict, or rejected: values can be marked as derived, fields keep and
    /// index their lost values, a delete removes all versions, and `async` keyspaces have a lock policy.
    pub const SAFE_DEFAULTS: Self = Self::DISK_FAULTS;

    /// Watches carry the states of keys, revisions omit former writers, and a retirement keeps the history.
    pub const FEED_STATES: Self = Self::DISK_FAULTS;

    /// The op id of a transaction determines its anchor.
    pub const OP_ID_ANCHORS: Self = Self::DISK_FAULTS;

    /// A prefix can be erased, and the stored result of a write names the start of its key.
    pub const ERASURE: Self = Self::DISK_FAULTS;

    /// Keyspaces can have secondary indexes.
    pub const INDEXES: Self = Self::DISK_FAULTS;

    /// The newest level that this release supports.
    pub const NEWEST: Self = Self::DISK_FAULTS;

    /// Returns the level if this release supports it, or an error if the data was written by a
    /// newer release.
    pub fn check_supported(self) -> Result<Self, Error> {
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

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The version information and the cluster-wide settings that a node announces to the other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionAnnouncement {
    /// The newest feature level that the node supports.
    pub level: FeatureLevel,
    /// Whether only an operator may raise the cluster's feature level, which disables the automatic
    /// upgrade.
    pub manual_upgrade: bool,
    /// The node's `grants` setting.
    pub grants: GrantPolicy,
}

impl Default for VersionAnnouncement {
    fn default() -> Self {
        Self {
            level: FeatureLevel::NEWEST,
            manual_upgrade: false,
            grants: GrantPolicy::default(),
        }
    }
}
