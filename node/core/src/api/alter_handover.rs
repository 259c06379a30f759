//! Messages of the handover: when an alter replaces a keyspace with a successor, the old Raft
//! groups transfer their leases, the op ids of their transactions and the results of their writes
//! to the new groups. See "Handover" in `docs/internals/mode-changes.md`.

use bytes::Bytes;
use meridian_causal::{Incarnation, OpId};
use serde::{Deserialize, Serialize};

use crate::api::lease::{LeaseRecord, LeaseRef};
use crate::catalog::lease_transfer::LeaseTransfer;
use crate::ids::GroupId;

/// A request for the next page of leases and transaction op ids. While a keyspace is altered, a new
/// Raft group sends it to an old group that it replaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverRequest {
    /// The group of the old keyspace whose state is requested.
    pub source: GroupId,
    /// Identifies the current attempt to seal the old groups (to stop their writes), or is 0 while
    /// the new groups are still catching up.
    pub round: u64,
    /// How the requesting group takes over the leases of `source`.
    pub transfer: LeaseTransfer,
    /// Where the page starts.
    pub from: HandoverPageCursor,
}

/// A pagination cursor into the op ids and leases that a Raft group of an altered keyspace hands
/// over to its replacement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverPageCursor {
    /// The incarnation of the old group, which identifies the log that `operations` refers to. A
    /// group that was restored from an old disk reuses log indexes, so a request with another
    /// incarnation starts from the beginning.
    pub incarnation: Option<Incarnation>,
    /// The cursor into the op id records. Only the group that hands them over interprets it.
    pub operations: Bytes,
    /// The cursor into the lease records. `None` unless the old groups are being sealed, which
    /// stops their writes.
    pub leases: Option<LeaseRecordCursor>,
}

/// A pagination cursor into the lease records of a Raft group that a keyspace alter has sealed
/// (closed to writes).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseRecordCursor {
    /// The next page starts at the lease with this storage key. The keys that are attached to
    /// leases follow after all leases.
    Leases(Bytes),
    /// All leases have been read. The next page starts at the lease-attached key with this storage
    /// key.
    AttachedKeys(Bytes),
    /// All op ids and lease records of the group that is being replaced have been read.
    End,
}

impl LeaseRecordCursor {
    /// The cursor before the first lease record.
    pub const START: Self = Self::Leases(Bytes::new());
}

/// One page of the transaction op ids and leases that a Raft group of an altered keyspace hands
/// over to its replacement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverPage {
    /// Where the next page starts.
    pub next: HandoverPageCursor,
    /// Whether the sending group has more op id records beyond `next`.
    pub has_backlog: bool,
    /// The timestamp below which the sending group no longer retains op ids
    /// (`ShardMeta::op_floor_ms`).
    pub op_floor_ms: u64,
    /// The timestamp below which the sending group may have lost op ids, through a disk loss or a
    /// rollback (`ShardMeta::ops_lost_before_ms`).
    pub ops_lost_before_ms: u64,
    /// The timestamp below which a counter increment that is unknown to the sending group may have
    /// taken effect in a former home zone (`ShardMeta::increment_floor_ms`).
    pub increment_floor_ms: u64,
    /// An upper bound of the lease fencing tokens that the sending group has issued.
    pub last_token: u64,
    /// The op ids of transactions and of writes with a stored result, 16 bytes each, with their
    /// encoded records.
    pub operations: Vec<(Bytes, Bytes)>,
    /// Leases with their names.
    pub leases: Vec<(Bytes, LeaseRecord)>,
    /// Keys that are attached to leases.
    pub attached_keys: Vec<AttachedKey>,
}

/// A key that is deleted when a lease ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachedKey {
    /// The lease.
    pub lease: LeaseRef,
    /// The key.
    pub key: Bytes,
    /// The write that attached the key.
    pub op_id: OpId,
}

/// The log operation by which a new Raft group of an altered keyspace stores one page of op ids and
/// leases from a group that it replaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptHandoverOp {
    /// The request that returned the page. The operation has no effect unless the request starts at
    /// the cursor that the adopting group has stored.
    pub request: HandoverRequest,
    /// All groups of the shard in the old keyspace. The list is fixed by the first page of each
    /// attempt to seal them (to stop their writes).
    pub sources: Vec<GroupId>,
    /// The op ids and leases to store.
    pub page: HandoverPage,
}

/// An upper bound of the encoded size of one record of a page, without its variable parts.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 64;

impl HandoverRequest {
    /// Returns an upper bound of the encoded size.
    pub fn encoded_bytes(&self) -> usize {
        self.from.variable_bytes() + RECORD_OVERHEAD_BYTES
    }
}

impl HandoverPage {
    /// Returns an upper bound of the encoded size.
    pub fn encoded_bytes(&self) -> usize {
        let operations = self.operations.iter().map(|(_, record)| record.len());
        let leases = self.leases.iter().map(|(name, _)| name.len());
        let attached = self.attached_keys.iter();
        let attached =
            attached.map(|attached_key| attached_key.lease.name.len() + attached_key.key.len());
        let records = operations.chain(leases).chain(attached);
        let records = records.chain([self.next.variable_bytes()]);
        records.map(|bytes| bytes + RECORD_OVERHEAD_BYTES).sum()
    }
}

impl AdoptHandoverOp {
    /// Returns an upper bound of the encoded size.
    pub(crate) fn encoded_bytes(&self) -> usize {
        let sources = self.sources.len() * RECORD_OVERHEAD_BYTES;
        self.request.encoded_bytes() + sources + self.page.encoded_bytes()
    }
}

impl HandoverPageCursor {
    fn variable_bytes(&self) -> usize {
        let key_bytes = match &self.leases {
            Some(LeaseRecordCursor::Leases(key) | LeaseRecordCursor::AttachedKeys(key)) => {
                key.len()
            }
            Some(LeaseRecordCursor::End) | None => 0,
        };
        self.operations.len() + key_bytes
    }
}
