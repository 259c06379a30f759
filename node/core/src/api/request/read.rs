//! Read requests: the query to run, and the read level that specifies how fresh its result must be.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::api::backup::BackupQuery;
use crate::api::cache_invalidation::InvalidationQuery;
use crate::api::field_selection::FieldSelection;
use crate::api::index_query::IndexQuery;
use crate::api::key_count::CountKind;
use crate::api::read_levels::ShardSession;
use crate::api::transaction::TransactionComparison;
use crate::api::watch::ChangesQuery;
use crate::catalog::replication_policy::DefaultReadLevel;
use crate::ids::{KeyspaceId, NodeId, ShardId};

/// A read of one shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Read {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The required freshness of the result.
    pub level: ReadLevel,
    /// The query to run.
    pub query: Query,
    /// The session to which the read belongs. With a session, the result is a
    /// [`ReadResult::Annotated`](super::ReadResult::Annotated).
    pub session: Option<Box<ShardSession>>,
}

impl Read {
    /// Returns whether this is a linearizable read of keys, which any replica of a `sync` shard can
    /// serve. Locks and administrative queries always use the leader's read index.
    pub(crate) fn has_fast_path(&self) -> bool {
        let reads_keys = self.query.single_key().is_some()
            || matches!(
                self.query,
                Query::Scan { .. } | Query::Index(_) | Query::Range { .. } | Query::Validate { .. }
            );
        self.level == ReadLevel::Linearizable && reads_keys || self.is_tentative()
    }

    /// Returns whether this read may be stale, because a transaction will compare its stamp.
    pub(crate) fn is_tentative(&self) -> bool {
        let is_stamped = matches!(
            self.query,
            Query::StampedGet { .. }
                | Query::Metadata { .. }
                | Query::Fields {
                    is_stamped: true,
                    ..
                }
        );
        self.level == ReadLevel::Eventual && is_stamped
    }
}

/// Specifies how fresh the result of a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadLevel {
    /// Reflects every write that the zone acknowledged before the read started.
    Linearizable,
    /// Reads the current state of the local replica, however old it is. In a mirror zone, reads the
    /// snapshot that the zone serves.
    Eventual,
    /// Reads exactly the given generation of a mirror zone.
    Mirror {
        /// The number of the snapshot copy in the mirror zone.
        generation: u64,
    },
    /// Reads from a view that was opened earlier.
    View {
        /// The id of the snapshot.
        id: u64,
        /// The node that retains this shard's state for the snapshot.
        node: NodeId,
    },
    /// Reads from any replica that has received the writes in [`Read::session`]. Returns
    /// [`ReadResult::Annotated`](super::ReadResult::Annotated).
    Session,
    /// Reads from any replica that is known to have every write that any zone acknowledged more
    /// than `max_age_ms` ago. In a mirror zone, reads the mirror if its snapshot is not older than
    /// that. Returns [`ReadResult::Annotated`](super::ReadResult::Annotated).
    Bounded {
        /// The maximum staleness, in milliseconds.
        max_age_ms: u64,
    },
    /// Reads from `count` zones and merges their results. Returns
    /// [`ReadResult::Annotated`](super::ReadResult::Annotated).
    Zones {
        /// The number of zones.
        count: u16,
    },
}

impl DefaultReadLevel {
    /// Returns the corresponding `ReadLevel`.
    pub const fn to_read_level(self) -> ReadLevel {
        match self {
            Self::Linearizable => ReadLevel::Linearizable,
            Self::Session => ReadLevel::Session,
            Self::Bounded { max_age_ms } => ReadLevel::Bounded { max_age_ms },
            Self::Eventual => ReadLevel::Eventual,
            Self::Zones { count } => ReadLevel::Zones { count },
        }
    }
}

/// A query on one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Reads one key. Returns [`ReadResult::Key`](super::ReadResult::Key).
    Get {
        /// The key.
        key: Bytes,
    },
    /// Scans the keys of one shard in order. Returns [`ReadResult::Page`](super::ReadResult::Page).
    Scan {
        /// The shard.
        shard: ShardId,
        /// The first key (inclusive).
        from: Bytes,
        /// The end of the range (exclusive). `None` means the end of the shard.
        to: Option<Bytes>,
        /// The maximum number of keys to return.
        limit: usize,
        /// Selects the keys to return.
        filter: ScanFilter,
        /// Whether to omit the values.
        keys_only: bool,
    },
    /// Computes a hash of the live content of one shard. Returns
    /// [`ReadResult::Digest`](super::ReadResult::Digest).
    Digest {
        /// The shard.
        shard: ShardId,
    },
    /// Reads one key with its stamp (the log index of its last change), with which a transaction
    /// can check that the key has not changed. Returns
    /// [`ReadResult::StampedKey`](super::ReadResult::StampedKey).
    StampedGet {
        /// The key.
        key: Bytes,
    },
    /// Reads the live keys of a range of one shard in order, with one hash by which a transaction
    /// can check that the range has not changed. Returns
    /// [`ReadResult::Range`](super::ReadResult::Range).
    Range {
        /// The shard.
        shard: ShardId,
        /// The first key (inclusive).
        from: Bytes,
        /// The end of the range (exclusive). `None` means the end of the shard.
        to: Option<Bytes>,
        /// The maximum number of keys to return.
        limit: usize,
    },
    /// Checks whether comparisons in one shard currently hold. Returns
    /// [`ReadResult::Validated`](super::ReadResult::Validated).
    Validate {
        /// The shard.
        shard: ShardId,
        /// The comparisons.
        compare: Vec<TransactionComparison>,
    },
    /// Reads lease records of one shard. Returns [`ReadResult::Leases`](super::ReadResult::Leases).
    Leases {
        /// The shard to which the names hash.
        shard: ShardId,
        /// The names of the leases.
        names: Vec<Bytes>,
    },
    /// Lists the writes that one shard has recovered from a former home zone after a failover.
    /// Returns [`ReadResult::RecoveredWrites`](super::ReadResult::RecoveredWrites).
    RecoveredWrites {
        /// The shard.
        shard: ShardId,
        /// The first key of the page.
        from: Bytes,
    },
    /// Reads the changes to one shard since an earlier backup. Valid only in a read from a view.
    /// Returns [`ReadResult::BackupDelta`](super::ReadResult::BackupDelta).
    BackupDelta(BackupQuery),
    /// Counts the keys or the expiry times in one shard. Mirrors do not support this query, because
    /// they keep no counts. Returns [`ReadResult::Count`](super::ReadResult::Count).
    Count {
        /// The shard.
        shard: ShardId,
        /// The kind of item to count.
        kind: CountKind,
    },
    /// Lists the keys of one shard that may have changed, for a client-side cache. Returns
    /// [`ReadResult::Invalidation`](super::ReadResult::Invalidation).
    Invalidation(InvalidationQuery),
    /// Like [`Query::StampedGet`], but omits long values and the fields of maps (see
    /// [`crate::reads::metadata`]).
    Metadata {
        /// The key.
        key: Bytes,
    },
    /// Reads a shard's changes for a watch. Returns
    /// [`ReadResult::Changes`](super::ReadResult::Changes).
    Changes(Box<ChangesQuery>),
    /// Like [`Query::Get`] or [`Query::StampedGet`], but a map may be returned with only some fields.
    Fields {
        /// The key.
        key: Bytes,
        /// The fields to return.
        selection: FieldSelection,
        /// Whether to return the key's stamp.
        is_stamped: bool,
    },
    /// Like [`Query::Digest`], for a bounded part of the shard. Returns
    /// [`ReadResult::DigestPage`](super::ReadResult::DigestPage).
    DigestPage {
        /// The shard.
        shard: ShardId,
        /// The cursor from the previous page, or nothing for the first.
        from: Bytes,
    },
    /// Like [`Query::Get`] or [`Query::StampedGet`], but waits for its turn to write the key (see
    /// `requests::reservations`).
    Reserving {
        /// The key.
        key: Bytes,
        /// Whether to return the key's stamp.
        is_stamped: bool,
        /// The op id of the write that will follow. Older ids get their turn first.
        op_id: meridian_causal::OpId,
        /// Whether the read instead gives up its turn, because no write will follow.
        releases: bool,
    },
    /// Lists the leases of one shard in the order of their names. Returns
    /// [`ReadResult::LeasePage`](super::ReadResult::LeasePage).
    LeasePage {
        /// The shard.
        shard: ShardId,
        /// The first name.
        from: Bytes,
    },
    /// Reads keys in the order of a secondary index. Returns [`ReadResult::Page`](super::ReadResult::Page). Requires
    /// feature level `INDEXES`.
    Index(Box<IndexQuery>),
}

impl Query {
    /// Returns whether the query reads so few keys that running it on another thread is not worthwhile.
    pub fn is_small(&self) -> bool {
        match self {
            Self::Get { .. }
            | Self::StampedGet { .. }
            | Self::Metadata { .. }
            | Self::Changes(_)
            | Self::Reserving { .. }
            | Self::Leases { .. } => true,
            Self::Fields { selection, .. } => selection.is_point_read(),
            Self::Validate { compare, .. } => {
                compare.len() <= crate::limits::INLINE_COMPARISONS_MAX
                    && compare.iter().all(|comparison| comparison.key().is_some())
            }
            Self::Scan { .. }
            | Self::Digest { .. }
            | Self::DigestPage { .. }
            | Self::Count { .. }
            | Self::Range { .. }
            | Self::BackupDelta(_)
            | Self::Invalidation(_)
            | Self::Index(_)
            | Self::LeasePage { .. }
            | Self::RecoveredWrites { .. } => false,
        }
    }

    /// Returns the key, if the query reads exactly one.
    pub(crate) const fn single_key(&self) -> Option<&Bytes> {
        if let Self::Get { key }
        | Self::StampedGet { key }
        | Self::Metadata { key }
        | Self::Fields { key, .. } = self
        {
            Some(key)
        } else {
            None
        }
    }

    /// Returns the shard that the query reads. `shard_of` maps a key to its shard.
    pub fn shard(&self, shard_of: impl FnOnce(&[u8]) -> ShardId) -> ShardId {
        match self {
            Self::Get { key }
            | Self::StampedGet { key }
            | Self::Metadata { key }
            | Self::Reserving { key, .. }
            | Self::Fields { key, .. } => shard_of(key),
            Self::Scan { shard, .. }
            | Self::Digest { shard }
            | Self::DigestPage { shard, .. }
            | Self::Count { shard, .. }
            | Self::Range { shard, .. }
            | Self::Validate { shard, .. }
            | Self::Leases { shard, .. }
            | Self::LeasePage { shard, .. }
            | Self::RecoveredWrites { shard, .. } => *shard,
            Self::BackupDelta(query) => query.shard,
            Self::Invalidation(query) => query.shard,
            Self::Index(query) => query.shard,
            Self::Changes(query) => query.group.shard,
        }
    }
}

/// Selects the keys that a scan returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScanFilter {
    /// Keys with a live version.
    Live,
    /// Keys in conflict.
    Conflicts,
    /// Keys with a live version, grouped like a directory listing. All keys in one subdirectory are
    /// returned as a single entry under its prefix, which ends at the next `/` or `:` (see
    /// `reads::scan`).
    Directories {
        /// The length in bytes of the prefix of the directory that is listed.
        prefix_len: usize,
    },
    /// Keys with a live version, from the end of the range backwards.
    LiveDescending,
    /// Keys with fields or members that have lost a value, each as a partial map of those. Requires feature level
    /// `SAFE_DEFAULTS`.
    FieldConflicts,
}

impl ScanFilter {
    /// Returns whether the scan reads an index of conflicts, which a mirror does not keep.
    pub const fn lists_conflicts(self) -> bool {
        matches!(self, Self::Conflicts | Self::FieldConflicts)
    }
}
