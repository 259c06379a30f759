//! Requests and responses with which a backup reads shards and a restore writes them.

use bytes::Bytes;
use meridian_causal::{Dot, Incarnation, SiblingSet, VersionVector, ZoneId};
use serde::{Deserialize, Serialize};

use crate::api::packed_records::{PackedRecords, RecordPacker};
use crate::api::write::Effect;
use crate::ids::{KeyspaceId, ShardId};

/// A position in the Raft log of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// Identifies the log by its group's incarnation, which changes when the group loses or rolls
    /// back its data.
    pub log: Incarnation,
    /// The log index.
    pub index: u64,
}

/// A backup's query for the changes to one shard since an earlier log position. It reads from a
/// view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupQuery {
    /// The shard.
    pub shard: ShardId,
    /// The shard's log position at the previous query. `None` selects the entire shard.
    pub since: Option<LogPosition>,
    /// The pagination cursor, from [`BackupPage::next`]. Empty for the first page.
    pub from: Bytes,
    /// The kind of data to return.
    pub selection: BackupSelection,
}

/// The kind of data that a `BackupQuery` returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupSelection {
    /// The keys that have changed, with their versions.
    Entries,
    /// No data. The query only keeps the backup's snapshot of the keyspace open.
    KeepAlive,
    /// A digest of the shard's entire content.
    Digest,
    /// The keys whose records have been removed.
    RemovedKeys,
    /// No data. The query fails with [`Error::KeyspaceMoving`](crate::Error::KeyspaceMoving) unless
    /// another `BackupQuery` has read this shard from the same view.
    RequireEarlierRead,
}

/// One page of the result of a `BackupQuery`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BackupPage {
    /// The shard's log position in the snapshot that the backup reads.
    pub position: LogPosition,
    /// Whether the result is the shard's entire content, because the changes since the requested
    /// position cannot be determined.
    pub full: bool,
    /// The keys of this page. A removed key has an empty sibling set.
    pub keys: Vec<ChangedKey>,
    /// The sum of the digests of the keys that this page covers, and the number of those keys. Set
    /// only if a digest was requested.
    pub digest: (u128, u64),
    /// The cursor for the next page, or `None` if this is the last page.
    pub next: Option<Bytes>,
}

/// A key and the versions of it that a backup stores.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ChangedKey {
    /// The key.
    pub key: Bytes,
    /// The key's siblings, excluding those that are attached to a lease.
    pub set: SiblingSet,
    /// The number of siblings that were omitted because they are attached to a lease.
    pub leased: u32,
}

impl ChangedKey {
    /// Returns the fields, if this entry continues a map that is too large for the key's first entry.
    pub fn map_part(&self) -> Option<&meridian_causal::Map> {
        self.set
            .map()
            .filter(|map| map.extent().is_some_and(|extent| !extent.is_too_large))
    }
}

/// A request that a backup or a restore sends to a group's leader.
#[derive(Clone, Debug, PartialEq)]
pub enum BackupRequest {
    /// Reports that a backup has started, so that the shard records from now on which keys it
    /// removes.
    Started {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
    },
    /// Reports that a backup is complete.
    Completed {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
        /// The shard's log position in the backup.
        position: LogPosition,
        /// The time of the snapshot from which the backup was made, in milliseconds since 1970.
        cut_ms: u64,
    },
    /// Writes versions to a keyspace that is being restored.
    RestoreWrite(Box<RestoreBatch>),
    /// Like `RestoreWrite`, for keys with one live version, which are stored in bulk.
    RestoreLoad(Box<RestorePage>),
}

/// A page of a shard's *sorted stream*: its restored keys that have one live version, in key order. They
/// are numbered from 1 without gaps, and the number is the counter of the version's dot.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RestorePage {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The shard.
    pub shard: ShardId,
    /// The nonce of the incarnations in the stream's dots, which have the zones of the original writes.
    pub nonce: u64,
    /// The number of the first key.
    pub first: u64,
    /// The last dot of each incarnation in this page.
    pub through: VersionVector,
    /// The keys and their encoded sibling sets. Without any, the request only returns the progress.
    pub records: PackedRecords,
    /// Whether to make all stored pages readable, because no more follow.
    pub flush: bool,
}

impl RestorePage {
    /// Returns an empty page that begins with the number `first`.
    pub fn new((keyspace, shard): (KeyspaceId, ShardId), nonce: u64, first: u64) -> Self {
        Self {
            keyspace,
            shard,
            nonce: Incarnation::new(ZoneId::GLOBAL, nonce).nonce(),
            first,
            through: VersionVector::new(),
            records: PackedRecords::default(),
            flush: false,
        }
    }

    /// Fills the page with versions, each with the zone that wrote it.
    #[must_use]
    pub fn with_versions(mut self, versions: impl IntoIterator<Item = (ZoneId, Effect)>) -> Self {
        let (mut packer, mut encoded) = (RecordPacker::default(), Vec::new());
        for ((zone, version), counter) in versions.into_iter().zip(self.first..u64::MAX) {
            let dot = Dot::new(Incarnation::new(zone, self.nonce), counter);
            self.through.advance(dot.incarnation, counter);

            let mut set = SiblingSet::new();
            set.apply(version.to_sibling(dot), &version.replaced, &self.through);
            encoded.clear();
            set.encode(&mut encoded);
            packer.push(&version.key, &encoded);
        }
        self.records = packer.finish();
        self
    }
}

/// The progress of a shard's sorted stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadProgress {
    /// The number up to which the shard has stored the keys.
    pub received: u64,
    /// The number up to which they are readable.
    pub loaded: u64,
}

/// A batch of versions for a shard that is being restored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RestoreBatch {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The shard.
    pub shard: ShardId,
    /// The incarnation in the ids of the restored versions. It identifies the zone in which they
    /// were written.
    pub incarnation: Incarnation,
    /// The sequence number in the dot of the first version.
    pub first: u64,
    /// The versions to restore, each in the form of a replicated write that replaces no other
    /// version.
    pub effects: Vec<Effect>,
    /// The timestamp below which the restored shard remembers no op ids. The outcome of an
    /// operation with an earlier op id is unknown to this shard.
    pub op_floor_ms: u64,
}

/// The progress of a restore in one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreProgress {
    /// The write sequence number up to which the shard has received all restored versions. 0 in the
    /// response to a request that writes no versions.
    pub through: u64,
    /// The timestamp below which the shard remembers no op ids. The outcome of an operation with an
    /// earlier op id is unknown.
    pub op_floor_ms: u64,
}

impl BackupRequest {
    /// Returns the keyspace and shard that handle this request.
    pub const fn target_shard(&self) -> (KeyspaceId, ShardId) {
        match self {
            Self::Started { keyspace, shard }
            | Self::Completed {
                keyspace, shard, ..
            } => (*keyspace, *shard),
            Self::RestoreWrite(batch) => (batch.keyspace, batch.shard),
            Self::RestoreLoad(page) => (page.keyspace, page.shard),
        }
    }
}
