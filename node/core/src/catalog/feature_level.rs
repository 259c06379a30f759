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
//!   the cluster is reachable and supports the level.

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

    /// A group that has lost the disks of all its replicas is recreated.
    pub const LOST_GROUPS: Self = Self(4);

    /// An empty zone can be removed.
    pub const ZONE_REMOVAL: Self = Self(5);

    /// Versions that one zone expired too early are repaired from another zone.
    pub const EARLY_EXPIRY_REPAIR: Self = Self(6);

    /// Shards record removed keys for incremental backups, and keyspaces can be restored.
    pub const BACKUPS: Self = Self(7);

    /// The cluster's metadata includes users and roles, and every node enforces them.
    pub const USERS: Self = Self(8);

    /// Counters and the last-writer-wins conflict policy are available.
    pub const COUNTERS: Self = Self(9);

    /// Log entries carry a wall-clock time on which a majority of nodes agrees, and writes treat
    /// versions that expire by that time as expired.
    pub const AGREED_TIME: Self = Self(10);

    /// Nodes store large values in a value log. Same level as `AGREED_TIME`.
    pub const VALUE_LOG: Self = Self::AGREED_TIME;

    /// Shards support key counts and directory listings. Same level as `AGREED_TIME`.
    pub const KEY_COUNTS: Self = Self::AGREED_TIME;

    /// Nodes forward Pub/Sub messages to each other. Same level as `AGREED_TIME`.
    pub const PUBSUB: Self = Self::AGREED_TIME;

    /// Keys can have subkeys, which store the fields of maps. Same level as `AGREED_TIME`.
    pub const MAPS: Self = Self::AGREED_TIME;

    /// Shards report changed keys to client-side caches. Same level as `AGREED_TIME`.
    pub const CACHES: Self = Self::AGREED_TIME;

    /// When an alter replaces a keyspace, its leases and the op ids of its transactions are handed
    /// over to the new keyspace.
    pub const HANDOVER: Self = Self(11);

    /// The `Hello` messages between nodes carry the age of recent contacts with nodes that count as
    /// unreachable. Same level as `HANDOVER`.
    pub const CONTACT_AGES: Self = Self::HANDOVER;

    /// With `--conflicts newest`, conditions see equal values with different expiry times as one
    /// version. Same level as `HANDOVER`.
    pub const SINGLE_VERSION: Self = Self::HANDOVER;

    /// A read may return a key's metadata without its value. Same level as `HANDOVER`.
    pub const METADATA_READS: Self = Self::HANDOVER;

    /// A transaction may add to a number that it has just put. Same level as `HANDOVER`.
    pub const PUT_THEN_ADD: Self = Self::HANDOVER;

    /// Nodes keep Redis scripts in their own files and exchange them, instead of storing them as
    /// keys. Same level as `HANDOVER`.
    pub const SCRIPT_FILES: Self = Self::HANDOVER;

    /// A node serves a watch of shards of which it has no replica. Same level as `HANDOVER`.
    pub const REMOTE_WATCHES: Self = Self::HANDOVER;

    /// A mirror zone with several nodes stores each shard on two of them. Same level as `HANDOVER`.
    pub const MIRROR_STANDBYS: Self = Self::HANDOVER;

    /// Bulk traffic between zones has its own connections, followers of `sync` keyspaces commit and
    /// serve reads, and the catalog stores `WanSettings`. Same level as `HANDOVER`.
    pub const WAN: Self = Self::HANDOVER;

    /// The catalog records dead nodes and maintenance holds, and the replicas of dead nodes are
    /// replaced. Same level as `HANDOVER`.
    pub const NODE_REPLACEMENT: Self = Self::HANDOVER;

    /// Nodes compare their replicas, and the catalog grants rebuilds. Same level as `HANDOVER`.
    pub const REBUILDS: Self = Self::HANDOVER;

    /// The shards of a keyspace can be split. Same level as `HANDOVER`.
    pub const SPLITS: Self = Self::HANDOVER;

    /// Maps can be large, and reads can select their fields. Same level as `HANDOVER`.
    pub const LARGE_COLLECTIONS: Self = Self::HANDOVER;

    /// A cluster can be recovered from the loss of a quorum. Same level as `HANDOVER`.
    pub const QUORUM_RECOVERY: Self = Self::HANDOVER;

    /// A `sync` keyspace can have two zones and a witness. Same level as `HANDOVER`.
    pub const WITNESS_REPLICAS: Self = Self::HANDOVER;

    /// Links within a zone can bypass HTTP/2. Same level as `HANDOVER`.
    pub const FRAMED_LINKS: Self = Self::HANDOVER;

    /// The catalog's record ends with optional numbered sections.
    pub const CATALOG_SECTIONS: Self = Self(12);

    /// The catalog records that the cluster requires grants. Same level as `CATALOG_SECTIONS`.
    pub const CLUSTER_GRANTS: Self = Self::CATALOG_SECTIONS;

    /// A zone keeps its copy of a replaced keyspace until its new copy is complete, and the catalog
    /// records which copies are. Same level as `CATALOG_SECTIONS`.
    pub const RETAINED_COPIES: Self = Self::CATALOG_SECTIONS;

    /// Sorted sets order long members by their whole content. Same level as `CATALOG_SECTIONS`.
    pub const CONTENT_ORDER: Self = Self::CATALOG_SECTIONS;

    /// Op id records store counter values and the reads of transactions, and an alter hands over the
    /// results of writes. Same level as `CATALOG_SECTIONS`.
    pub const STORED_RESULTS: Self = Self::CATALOG_SECTIONS;

    /// Groups keep their Raft log on disk for members that are behind. An earlier release would load
    /// such a log into memory. Same level as `CATALOG_SECTIONS`.
    pub const LOG_RETENTION: Self = Self::CATALOG_SECTIONS;

    /// A replica stores the pages of a Raft snapshot beside its old state. Same level as
    /// `CATALOG_SECTIONS`.
    pub const STAGED_SNAPSHOTS: Self = Self::CATALOG_SECTIONS;

    /// Anti-entropy compares the hashes of single keys before it transfers them. Same level as
    /// `CATALOG_SECTIONS`.
    pub const KEY_COMPARISON: Self = Self::CATALOG_SECTIONS;

    /// An alter copies keys without recording an op id for each.
    pub const INITIAL_COPY: Self = Self::CATALOG_SECTIONS;

    /// Zones index and compare the tombstones that have a live sibling.
    pub const TOMBSTONE_CHECK: Self = Self::CATALOG_SECTIONS;

    /// A former leader keeps serving its anti-entropy views. Two nodes may then have views for one round, and
    /// older receivers would accept pages from both.
    pub const LASTING_VIEWS: Self = Self::CATALOG_SECTIONS;

    /// A shard stores the times of the writes that its outbox drops before every zone has them. Same
    /// level as `CATALOG_SECTIONS`.
    pub const TRIMMED_WRITES: Self = Self::CATALOG_SECTIONS;

    /// Heartbeats carry the sender's fsync time, and a node can report a slow disk. Same level as
    /// `CATALOG_SECTIONS`.
    pub const DISK_SPEED: Self = Self::CATALOG_SECTIONS;

    /// A node can ask a shard's leader whether it accepts writes. Same level as `CATALOG_SECTIONS`.
    pub const WRITE_CHECKS: Self = Self::CATALOG_SECTIONS;

    /// A stamped read can be eventual. Same level as `CATALOG_SECTIONS`.
    pub const TENTATIVE_READS: Self = Self::CATALOG_SECTIONS;

    /// Nodes forward contended Redis transactions to each other. Same level as `CATALOG_SECTIONS`.
    pub const REDIS_FORWARDING: Self = Self::CATALOG_SECTIONS;

    /// A write can change more than 2,000 fields, and a transaction can have more than 4,096 operations.
    /// Same level as `CATALOG_SECTIONS`.
    pub const LARGE_WRITES: Self = Self::CATALOG_SECTIONS;

    /// The tag of a transaction counts only the shards that it writes. Same level as `CATALOG_SECTIONS`.
    pub const WRITTEN_PARTS: Self = Self::CATALOG_SECTIONS;

    /// A keyspace can assign its keys to shards by their hash tags. Same level as `CATALOG_SECTIONS`.
    pub const HASH_TAGS: Self = Self::CATALOG_SECTIONS;

    /// A transaction can wait until other zones have it. Same level as `CATALOG_SECTIONS`.
    pub const TRANSACTION_LEVELS: Self = Self::CATALOG_SECTIONS;

    /// Shards log the writes of multi-shard transactions, and the catalog records lost groups. Same level
    /// as `CATALOG_SECTIONS`.
    pub const TRANSACTION_LOG: Self = Self::CATALOG_SECTIONS;

    /// A shard's metadata has the size of its live data.
    pub const LIVE_BYTES: Self = Self::CATALOG_SECTIONS;

    /// Keyspaces can have size quotas, and users request rate limits.
    pub const QUOTAS: Self = Self::CATALOG_SECTIONS;

    /// A digest is read in pages, and a page of a scan can end with a deleted key. Same level as `CATALOG_SECTIONS`.
    pub const BOUNDED_PAGES: Self = Self::CATALOG_SECTIONS;

    /// A relayed message says whether its sender is short of disk space.
    pub const RELAYED_SPACE: Self = Self(12);

    /// The TTL of a plain value is changed in place, instead of by a new write of the value.
    pub const TTL_CHANGES: Self = Self(13);

    /// A former leader reports the remaining time of leases to its successor. Same level as `TTL_CHANGES`.
    pub const LEASE_TIMES: Self = Self::TTL_CHANGES;

    /// The fencing tokens of a restored keyspace exceed those of its original. Same level as `TTL_CHANGES`.
    pub const RESTORED_TOKENS: Self = Self::TTL_CHANGES;

    /// Quotas count only visible data, and judge a transaction by its net effect. Same level as `TTL_CHANGES`.
    pub const VISIBLE_BYTES: Self = Self::TTL_CHANGES;

    /// Links test their path with padded frames. Same level as `TTL_CHANGES`.
    pub const PADDED_LINKS: Self = Self::TTL_CHANGES;

    /// The leaders of a keyspace gather on one node of each zone. Same level as `TTL_CHANGES`.
    pub const GATHERED_LEADERS: Self = Self::TTL_CHANGES;

    /// Nodes log their writes in a journal. Same level as `TTL_CHANGES`.
    pub const JOURNAL: Self = Self::TTL_CHANGES;

    /// Initial copies and restores travel in packed pages, and are stored as tables. Same level as `TTL_CHANGES`.
    pub const BULK_PAGES: Self = Self::TTL_CHANGES;

    /// A page of a directory listing can end among deleted keys. Same level as `TTL_CHANGES`.
    pub const BOUNDED_DIRECTORIES: Self = Self::TTL_CHANGES;

    /// Pulses replace the heartbeats of idle groups, and idle subscriptions last. Same level as `TTL_CHANGES`.
    pub const PULSES: Self = Self::TTL_CHANGES;

    /// Watch revisions are valid in every zone, and a successor inherits the history. Same level as `TTL_CHANGES`.
    pub const CHANGE_FEED: Self = Self::TTL_CHANGES;

    /// Bounded increments, reservations, descending scans, lists of leases and strict zones. Same level as `TTL_CHANGES`.
    pub const MULTI_SITE: Self = Self::TTL_CHANGES;

    /// A group that is recreated or rolled back abandons a restore, and a rolled-back one serves no reads until it
    /// has the other zones' writes.
    pub const DISK_FAULTS: Self = Self(14);

    /// Heartbeat responses carry the applied index. Same level as `DISK_FAULTS`.
    pub const APPLIED_REPORTS: Self = Self::DISK_FAULTS;

    /// One layout and one catalog section carry all keyspace settings, and a strict keyspace gets no zone or witness
    /// unasked. Same level as `DISK_FAULTS`.
    pub const KEYSPACE_SETTINGS: Self = Self::DISK_FAULTS;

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
