//! Messages of the handover: the transfer of transaction op ids and leases from the old groups of
//! an altered keyspace to their successors. See "Handover" in `docs/internals/mode-changes.md`.

use bytes::Bytes;
use meridian_causal::{Incarnation, OpId};
use serde::{Deserialize, Serialize};

use crate::api::lease::{LeaseRecord, LeaseRef};
use crate::catalog::handover::LeaseTransfer;
use crate::ids::GroupId;

/// A successor group's request for the next page of one old group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverRequest {
    /// The old group.
    pub source: GroupId,
    /// The sealing round, or 0 while the successor is filling.
    pub round: u64,
    /// How the successor adopts this group's leases.
    pub transfer: LeaseTransfer,
    /// Where the page starts.
    pub from: HandoverPosition,
}

/// A position in the state of an old group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverPosition {
    /// The incarnation whose log `operations` refers to. A group that was restored from an old disk
    /// reuses log indexes, so a request with another incarnation starts from the beginning.
    pub incarnation: Option<Incarnation>,
    /// The position in the op id records. Only the old group interprets it.
    pub operations: Bytes,
    /// The position in the lease records. `None` outside a sealing round.
    pub leases: Option<LeasePosition>,
}

/// A position in the lease records of a sealed group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeasePosition {
    /// The leases from this stored key on remain, and then the attached keys.
    Leases(Bytes),
    /// The attached keys from this stored key on remain.
    AttachedKeys(Bytes),
    /// All op ids and lease records of the sealed group have been read.
    End,
}

impl LeasePosition {
    /// The position at the start of a sealing round.
    pub const START: Self = Self::Leases(Bytes::new());
}

/// One page of an old group's state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverPage {
    /// Where the next page starts.
    pub next: HandoverPosition,
    /// Whether the old group has more op id records beyond `next`.
    pub has_backlog: bool,
    /// The old group's `ShardMeta::op_floor_ms`.
    pub op_floor_ms: u64,
    /// The old group's `ShardMeta::forgot_before_ms`.
    pub forgot_before_ms: u64,
    /// The old group's `ShardMeta::add_floor_ms`.
    pub add_floor_ms: u64,
    /// An upper bound of the fencing tokens that the old group has issued.
    pub last_token: u64,
    /// Transaction op ids, 16 bytes each, with their encoded records.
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

/// The log operation by which a successor group adopts a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptOp {
    /// The request that returned the page. The operation has no effect unless the request starts at
    /// the stored position.
    pub request: HandoverRequest,
    /// All old groups of the shard. The first page of a round fixes them for that round.
    pub sources: Vec<GroupId>,
    /// The page.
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

impl AdoptOp {
    /// Returns an upper bound of the encoded size.
    pub(crate) fn encoded_bytes(&self) -> usize {
        let sources = self.sources.len() * RECORD_OVERHEAD_BYTES;
        self.request.encoded_bytes() + sources + self.page.encoded_bytes()
    }
}

impl HandoverPosition {
    fn variable_bytes(&self) -> usize {
        let key_bytes = match &self.leases {
            Some(LeasePosition::Leases(key) | LeasePosition::AttachedKeys(key)) => key.len(),
            Some(LeasePosition::End) | None => 0,
        };
        self.operations.len() + key_bytes
    }
}
