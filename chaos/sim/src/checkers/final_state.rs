//! The state of the cluster at the end of a run, which the checkers use in addition to the client
//! history.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{SiblingSet, ZoneId};
use meridian_core::api::recovered_writes::RecoveredWrite;
use meridian_core::api::request::ShardDigest;
use meridian_core::ids::{KeyspaceId, ShardId};

use crate::keyspace_history::KeyspaceLineage;

/// The position of a cut in each shard's Raft log: the first and the last index at which the shard
/// took its snapshot.
pub type CutIndexes = BTreeMap<ShardId, (u64, u64)>;

/// The writes that a promoted mirror lacked and later recovered from the old home zone, by key, as
/// the current keyspace lists them.
pub type RecoveredWrites = BTreeMap<Bytes, Vec<RecoveredWrite>>;

/// The contents of all storage engines at the end of a run, and the facts needed to interpret them.
#[derive(Debug, Default)]
pub struct FinalClusterState {
    /// The state of each node.
    pub replicas: Vec<ReplicaState>,
    /// When the state was read.
    pub at_ns: u64,
    /// The sequence of keyspaces that have served the clients. A mode change or a mirror promotion
    /// replaces the current keyspace with a new one.
    pub lineage: KeyspaceLineage,
    /// For each keyspace created by promoting a mirror, the log indexes of the snapshot that it was
    /// created from.
    pub cuts: BTreeMap<KeyspaceId, CutIndexes>,
    /// Whether last-writer-wins was in effect at some time during the run.
    pub used_lww: bool,
    /// The writes that the current keyspace recovered from the old home zone, if it was created by
    /// promoting a mirror.
    pub recovered: Option<RecoveredWrites>,
    /// A zone that was permanently lost, along with the writes that no other zone had received.
    pub retired: Option<ZoneId>,
}

/// The contents of one node's storage engine.
#[derive(Debug, Default)]
pub struct ReplicaState {
    /// The zero-based index of the node.
    pub node: usize,
    /// The zero-based index of the node's zone.
    pub zone: usize,
    /// The sibling set of every key that a client ever wrote or that has a live version on the
    /// node.
    pub sets: BTreeMap<Bytes, SiblingSet>,
    /// The keys that scans of the node return.
    pub scanned: Vec<Bytes>,
    /// A hash of the contents of each shard on the node.
    pub digests: Vec<ShardDigest>,
}
