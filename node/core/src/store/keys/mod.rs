//! The layout of storage keys: `[kind u8][keyspace u32 BE][shard u16 BE][suffix]`. Each kind has
//! its own file.
//!
//! Kinds below 0x80 are long-lived state. The others are in the engine's `log` column family,
//! because they are written once, rarely read and soon deleted. A node belongs to one zone, so it
//! hosts at most one group of a shard at a time, and the keys of shard state need no zone. Only the
//! keys of records that belong to a specific group include the zone.
//!
//! Invariants:
//! * The number of a [`RecordKind`] is never reused.
//! * Every value begins with the frame of [`crate::store::record`], except those of [`raft_log`],
//!   which the groups frame themselves.
//! * The keys of one kind and shard are adjacent, and are sorted by their suffix.

mod alter_handover;
mod catalog;
mod collection_state;
mod commit_decision;
mod conflict;
mod delete_conflict;
mod deletion_log;
pub(crate) mod escaped;
mod expiry;
mod field_conflict;
mod history;
mod index_entry;
mod lease;
mod local_change;
mod log_entry_ops;
mod member_index;
pub(crate) mod mirror;
mod node_identity;
mod op_id;
mod outbox;
mod peer_stores;
mod recovered_write;
mod recovery_fence;
mod rollback_offset;
mod shard_meta;
mod staged_page;
mod staged_snapshot;
mod store_rejection;
mod tombstone;
mod transaction_intent;
mod transaction_log;
mod trimmed_writes;
mod users;
mod version;
mod witness_index;

pub mod raft_log;

pub use alter_handover::{AlterHandoverKey, HandoverProgress};
pub use catalog::CatalogKey;
pub use collection_state::CollectionState;
pub use commit_decision::DecisionKey;
pub use conflict::{ConflictKey, LwwLosers};
pub use delete_conflict::DeleteConflictKey;
pub use deletion_log::DeletionLogKey;
pub use expiry::ExpiryKey;
pub use field_conflict::FieldConflictKey;
pub use history::{HistoryHead, HistoryHeadKey, Inheritance, InheritedPageKey};
pub use index_entry::IndexEntryKey;
pub use lease::{LeaseKey, LeasedKey};
pub use local_change::{LocalChange, LocalChangeKey};
pub use log_entry_ops::{LogEntryOps, LogEntryOpsKey, LogEntryOpsSummary, RawLogEntryOps};
pub use member_index::{IndexEntry, IndexPage, MemberIndexKey};
pub use mirror::{
    CompleteGeneration, MirrorChangeKey, MirrorPointerKey, MirrorShardKey, MirrorShardRecord,
    MirrorVersionKey, PartialGeneration, mirror_ranges, mirror_shard_ranges,
};
pub use node_identity::{NodeIdentity, NodeIdentityKey};
pub use op_id::{OpIdRecord, OpIdSummary, StoredResult};
pub use outbox::{OutboxKey, OutboxRecord, RawOutboxRecord};
pub use peer_stores::PeerStoreKey;
pub use recovered_write::RecoveredWriteKey;
pub use recovery_fence::RecoveryFenceKey;
pub use rollback_offset::StoreOffsetKey;
pub use shard_meta::ShardMetaKey;
pub use staged_page::StagedPageKey;
pub use staged_snapshot::StagedSnapshotKey;
pub use store_rejection::StoreRejectionKey;
pub use tombstone::TombstoneKey;
pub use transaction_intent::IntentKey;
pub use transaction_log::{LogHeadKey, LoggedWriteKey};
pub use trimmed_writes::{FirstMissingWrites, TrimmedWrites, TrimmedWritesKey};
pub use users::UsersKey;
pub use version::{SubkeySummary, VersionKey};
pub use witness_index::WitnessIndexKey;

use meridian_storage::prefix_end;

use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, ShardId};
use crate::store::record::RecordError;

/// The kind of a record, which is the first byte of its storage key. The numbers are stored on disk
/// and must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum RecordKind {
    /// The sibling set of a key. Suffix: the user key.
    Version = 0x01,
    /// Marks a key that is in conflict. Suffix: the user key.
    Conflict = 0x02,
    /// Indexes a tombstone of a key that has only tombstones. Suffix: the tombstone's dot. The
    /// value is the user key.
    Tombstone = 0x03,
    /// Reserved for the result of an operation, indexed by its op id.
    OpId = 0x04,
    /// The op ids and results of the operations in one log entry. Suffix: the log index.
    OpOrder = 0x05,
    /// A Raft group's metadata about its shard. Suffix: the zone and epoch from the group's id.
    ShardMeta = 0x06,
    /// The catalog.
    Catalog = 0x07,
    /// The identity of this node and its store.
    NodeIdentity = 0x08,
    /// The random id of another node's store, as that node has reported it. Suffix: the node id.
    PeerStore = 0x09,
    /// The reason why this node may never serve from this store again: the store was replaced, or
    /// the node was removed.
    StoreRejection = 0x0a,
    /// The users and roles, which the control group stores.
    Users = 0x0b,
    /// The offset that a store adds to its write sequence number after it was rolled back to an old
    /// copy.
    StoreOffset = 0x0c,
    /// The latest quorum recovery that this node has joined.
    RecoveryFence = 0x0d,
    /// The writes to a key that were recovered from a former home zone after a mirror was promoted
    /// in its place. Suffix: the user key.
    RecoveredWrite = 0x10,
    /// Reserved for an index of keys by the log index of their last change.
    ChangeIndex = 0x11,
    /// An active lease. Suffix: the lease name.
    Lease = 0x12,
    /// Indexes a key that has a version with an expiry time. Suffix: the time, then the user key.
    Expiry = 0x13,
    /// This shard's prepared part of a multi-shard transaction. Suffix: the id of the transaction
    /// attempt.
    Intent = 0x14,
    /// This shard's decision to commit a multi-shard transaction that it coordinates. Suffix: the
    /// id of the transaction attempt.
    Decision = 0x15,
    /// Attaches a key to a lease. Suffix: the lease name and token, then the user key.
    LeasedKey = 0x16,
    /// A key whose record was removed since the last backup. Suffix: the log index of the removal,
    /// then the user key.
    DeletionLog = 0x17,
    /// How far the shard has copied leases and op ids from the keyspace that it replaces in an
    /// alter. No suffix.
    Handover = 0x18,
    /// The applied index of a witness replica.
    WitnessIndex = 0x19,
    /// The pages of the index of a collection's visible members.
    MemberIndex = 0x1a,
    /// The other zones' positions among the writes that were trimmed from the outbox, and the times
    /// of those writes. No suffix.
    TrimmedWrites = 0x1b,
    /// The latest writes of multi-shard transactions. Suffix: the incarnation, and then a slot for all but
    /// the log's head.
    TransactionLog = 0x1c,
    /// Marks a key or subkey that has both a tombstone and a live sibling. Suffix: its name.
    DeleteConflict = 0x1d,
    /// The start of the history for watchers, and the pages of it that the shard has inherited. Suffix: none
    /// for the start, and the number of entries up to its end for a page.
    History = 0x1e,
    /// Marks a field that may have lost a value. Suffix: the escaped key, and the field.
    FieldConflict = 0x1f,
    /// A mirror's record of a key in one generation. Suffix: the escaped user key, then the bitwise
    /// inverted generation.
    MirrorVersion = 0x20,
    /// How far this node has received a mirrored shard from the home zone.
    MirrorShard = 0x21,
    /// The number of the generation of a keyspace that a mirror zone serves.
    MirrorPointer = 0x22,
    /// An entry of a secondary index. Suffix: the id of the index, then the position.
    IndexEntry = 0x23,
    /// A committed write that is retained for replication to other zones and for watches. Suffix:
    /// its dot.
    Outbox = 0x80,
    /// An entry of a Raft log. Suffix: the zone and epoch from the group's id, then the log index.
    RaftEntry = 0x81,
    /// The persistent Raft state of a group. Suffix: the zone and epoch from the group's id.
    RaftState = 0x82,
    /// A change that the shard made without a client write, such as an expiry, and that therefore
    /// has no `Outbox` record. Suffix: its sequence number.
    Change = 0x83,
    /// A page of a Raft snapshot that is not installed yet. Suffix: the zone and epoch from the
    /// group's id, then the page number.
    StagedSnapshot = 0x84,
    /// A page of a bulk copy whose keys are not installed yet.
    StagedPage = 0x85,
    /// A key that changed in one generation of a mirror. Suffix: the generation, then the user key.
    MirrorChange = 0x90,
}

impl RecordKind {
    /// All kinds, in ascending order of their numbers.
    pub const ALL: [Self; 40] = [
        Self::Version,
        Self::Conflict,
        Self::Tombstone,
        Self::OpId,
        Self::OpOrder,
        Self::ShardMeta,
        Self::Catalog,
        Self::NodeIdentity,
        Self::PeerStore,
        Self::StoreRejection,
        Self::Users,
        Self::StoreOffset,
        Self::RecoveryFence,
        Self::RecoveredWrite,
        Self::ChangeIndex,
        Self::Lease,
        Self::Expiry,
        Self::Intent,
        Self::Decision,
        Self::LeasedKey,
        Self::DeletionLog,
        Self::Handover,
        Self::WitnessIndex,
        Self::MemberIndex,
        Self::TrimmedWrites,
        Self::TransactionLog,
        Self::DeleteConflict,
        Self::History,
        Self::FieldConflict,
        Self::MirrorVersion,
        Self::MirrorShard,
        Self::MirrorPointer,
        Self::IndexEntry,
        Self::Outbox,
        Self::RaftEntry,
        Self::RaftState,
        Self::Change,
        Self::StagedSnapshot,
        Self::StagedPage,
        Self::MirrorChange,
    ];

    /// Returns the number that represents this kind on disk.
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// Returns the kind with the given number, if there is one.
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.number() == number)
    }
}

/// The keyspace and shard in a storage key. It has no zone, because a node hosts at most one group
/// of a shard at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShardPrefix {
    /// The keyspace that the record belongs to.
    pub keyspace: KeyspaceId,
    /// The shard within that keyspace.
    pub shard: ShardId,
}

impl ShardPrefix {
    /// The prefix of records that belong to no shard: those of the node itself, and those of the
    /// control group, which stores the cluster's metadata.
    pub const NODE: Self = Self {
        keyspace: KeyspaceId::CONTROL,
        shard: ShardId(0),
    };
}

impl From<GroupId> for ShardPrefix {
    fn from(group: GroupId) -> Self {
        Self {
            keyspace: group.keyspace,
            shard: group.shard,
        }
    }
}

/// The encoded size of the kind, keyspace and shard.
const PREFIX_BYTES: usize = 1 + 4 + 2;

/// Encodes the kind, keyspace and shard, and reserves capacity for a suffix of `suffix_bytes`.
fn begin_key(kind: RecordKind, shard_prefix: ShardPrefix, suffix_bytes: usize) -> Vec<u8> {
    let mut key = Vec::with_capacity(PREFIX_BYTES + suffix_bytes);
    key.push(kind.number());
    key.extend_from_slice(&shard_prefix.keyspace.0.to_be_bytes());
    key.extend_from_slice(&shard_prefix.shard.0.to_be_bytes());
    key
}

/// Builds a storage key from its kind, keyspace, shard and suffix.
fn build_key(kind: RecordKind, shard_prefix: ShardPrefix, suffix: &[u8]) -> Vec<u8> {
    let mut key = begin_key(kind, shard_prefix, suffix.len());
    key.extend_from_slice(suffix);
    key
}

/// Returns the part of a storage key that follows the kind, keyspace and shard.
fn key_suffix(store_key: &[u8]) -> Result<&[u8], Error> {
    store_key
        .get(PREFIX_BYTES..)
        .ok_or_else(|| corruption_error(store_key, "the key is truncated"))
}

/// Returns the range of all storage keys of one kind and shard.
pub(crate) fn kind_range(kind: RecordKind, shard_prefix: ShardPrefix) -> (Vec<u8>, Vec<u8>) {
    let from = begin_key(kind, shard_prefix, 0);
    let to = prefix_end(&from);
    (from, to)
}

/// Returns whether a shard has a prepared transaction, or a decision that a participant may still need.
pub(crate) fn has_transaction_records(
    read: &dyn meridian_storage::Read,
    shard: ShardPrefix,
) -> Result<bool, Error> {
    let mut is_found = false;
    for (from, to) in [RecordKind::Intent, RecordKind::Decision].map(|kind| kind_range(kind, shard))
    {
        read.scan(&from, &to, &mut |_, _| {
            is_found = true;
            std::ops::ControlFlow::Break(())
        })?;
    }
    Ok(is_found)
}

/// Returns the smallest key that is greater than `key`.
pub fn successor(key: &[u8]) -> Vec<u8> {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next
}

/// The kinds that make up the state of a shard and are included in its Raft snapshot.
const SHARD_STATE: [RecordKind; 23] = [
    RecordKind::Version,
    RecordKind::Conflict,
    RecordKind::RecoveredWrite,
    RecordKind::Tombstone,
    RecordKind::OpOrder,
    RecordKind::Intent,
    RecordKind::Decision,
    RecordKind::Lease,
    RecordKind::Expiry,
    RecordKind::LeasedKey,
    RecordKind::DeletionLog,
    RecordKind::Handover,
    RecordKind::WitnessIndex,
    RecordKind::MemberIndex,
    RecordKind::TrimmedWrites,
    RecordKind::TransactionLog,
    RecordKind::DeleteConflict,
    RecordKind::History,
    RecordKind::FieldConflict,
    RecordKind::IndexEntry,
    RecordKind::Outbox,
    RecordKind::Change,
    RecordKind::StagedPage,
];

/// Returns the key ranges of a group's state, in key order. A Raft snapshot contains these ranges,
/// and installing one first deletes them. They exclude the Raft log and the Raft state.
pub fn group_state_ranges(group: GroupId) -> Vec<(Vec<u8>, Vec<u8>)> {
    if group == GroupId::CONTROL {
        return [RecordKind::Catalog, RecordKind::Users]
            .map(|kind| kind_range(kind, ShardPrefix::NODE))
            .into();
    }
    let meta = ShardMetaKey::encode(group);
    let meta_end = successor(&meta);
    let mut ranges: Vec<_> = SHARD_STATE
        .into_iter()
        .map(|kind| kind_range(kind, group.into()))
        .collect();
    ranges.push((meta, meta_end));
    ranges.sort();
    ranges
}

/// Returns the key ranges that hold nearly all of a keyspace's data on a node, in its replicas and
/// mirrors.
pub fn keyspace_data_ranges(keyspace: KeyspaceId) -> [(Vec<u8>, Vec<u8>); 7] {
    let kinds = [
        RecordKind::Version,
        RecordKind::Tombstone,
        RecordKind::OpOrder,
        RecordKind::Expiry,
        RecordKind::MemberIndex,
        RecordKind::MirrorVersion,
        RecordKind::IndexEntry,
    ];
    kinds.map(|kind| keyspace_range(kind, keyspace))
}

/// Returns the range of all storage keys of one kind and keyspace.
pub fn keyspace_range(kind: RecordKind, keyspace: KeyspaceId) -> (Vec<u8>, Vec<u8>) {
    let from = [&[kind.number()][..], &keyspace.0.to_be_bytes()].concat();
    let to = prefix_end(&from);
    (from, to)
}

/// Formats a storage key for an error message.
pub fn describe(store_key: &[u8]) -> String {
    let Some((&[kind, k0, k1, k2, k3, s0, s1], suffix)) =
        store_key.split_first_chunk::<PREFIX_BYTES>()
    else {
        return format!("key \"{}\"", store_key.escape_ascii());
    };
    let keyspace = u32::from_be_bytes([k0, k1, k2, k3]);
    let shard = u16::from_be_bytes([s0, s1]);
    let kind = RecordKind::from_number(kind)
        .map_or_else(|| format!("kind {kind}"), |kind| format!("{kind:?}"));
    format!(
        "{kind} \"{}\" of shard {keyspace}/{shard}",
        suffix.escape_ascii()
    )
}

/// Returns the corruption error for the record under `store_key`.
pub fn corruption_error(store_key: &[u8], reason: impl std::fmt::Display) -> Error {
    Error::Corruption {
        detail: format!("{}: {reason}", describe(store_key)),
    }
}

/// Returns a function that converts a `RecordError` into an error that names the record's storage
/// key.
fn corruption_at(store_key: &[u8]) -> impl Fn(RecordError) -> Error + '_ {
    move |error| corruption_error(store_key, error)
}

#[cfg(test)]
mod tests;
