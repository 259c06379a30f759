//! Messages and status reports for mirroring a `snapshot` keyspace. The home zone takes *cuts*
//! (consistent snapshots of all shards), and each mirror stores its copy of a cut as a numbered
//! *generation*.

use bytes::Bytes;
use meridian_causal::{Incarnation, VersionVector, ZoneId};
use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

/// A consistent snapshot of all shards of a keyspace at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// The id of the view from which this cut is read.
    pub view: u64,
    /// The time at which this snapshot was started, by the wall clock of the node that took it. It
    /// increases from one snapshot of a leader to the next.
    pub time_ms: u64,
    /// For each shard, the node that retains the shard's state for this snapshot.
    pub pins: Vec<NodeId>,
}

/// Identifies the generation from which a mirror served a read, and gives its age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorReadInfo {
    /// The number of the mirror's snapshot copy. Each zone numbers its own copies.
    pub generation: u64,
    /// The id of the home zone's snapshot that the mirror copied.
    pub view: u64,
    /// The time at which the snapshot was taken, by the wall clock of the home zone.
    pub cut_ms: u64,
    /// An upper bound of the age of the mirrored snapshot.
    pub age_ms: u64,
}

/// The state that a mirror zone reports to the home zone when it polls for a new snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorZoneReport {
    /// The number of the generation that the zone serves, or 0 if there is none.
    pub generation: u64,
    /// The time at which the home zone took the snapshot that the zone serves, or 0 if it serves
    /// none.
    pub cut_ms: u64,
    /// The total size of the messages that transferred the snapshot that the zone serves.
    pub bytes: u64,
    /// The number of keys that were transferred for the snapshot that the zone serves.
    pub keys: u64,
    /// The id of the snapshot that the zone is currently copying from the home zone, if any.
    pub receiving: Option<u64>,
    /// The bytes received so far of the snapshot that the zone is currently copying.
    pub received_bytes: u64,
    /// The id of a snapshot that the zone's nodes could no longer read from the home zone, if any.
    pub lost: Option<u64>,
}

/// A node's report on its mirror of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardMirrorReport {
    /// The number of the newest generation that is durable on the node, and the id of the snapshot
    /// that it copies. 0 if there is none.
    pub durable: (u64, u64),
    /// The number of the generation that the node is receiving, and the id of the snapshot that it
    /// copies.
    pub receiving: Option<(u64, u64)>,
    /// The bytes and keys received for the newer of the snapshot copies in `durable` and
    /// `receiving`.
    pub received: (u64, u64),
    /// Whether the snapshot that the node was last instructed to copy can no longer be read.
    pub lost: bool,
}

impl ShardMirrorReport {
    /// Returns the highest number of any generation on the node, whether durable or being received.
    pub(crate) fn max_generation(&self) -> u64 {
        let receiving = self.receiving.map_or(0, |(generation, _)| generation);
        receiving.max(self.durable.0)
    }
}

/// An instruction to the nodes of a mirror zone to copy a snapshot of the home zone, and to store
/// it as a new numbered generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorReceiveOrder {
    /// The generation number under which the mirror stores the new copy.
    pub generation: u64,
    /// The home zone's snapshot to copy.
    pub cut: Cut,
}

/// A generation that a replica of a mirrored shard has completely, and to which it can add changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorBase {
    /// The number of the generation.
    pub generation: u64,
    /// The id of the home zone's snapshot that it copies.
    pub view: u64,
    /// The position of that snapshot in the home zone's Raft log: the incarnation that identifies
    /// the log, and the log index.
    pub position: (Incarnation, u64),
}

/// One page of the changes to a shard, sent to a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorPage {
    /// Identifies the Raft log of the home zone's group by the group's incarnation, which changes
    /// when the group loses or rolls back its data.
    pub source: Incarnation,
    /// The index in the Raft log of the home zone's group at which the snapshot was taken.
    pub index: u64,
    /// The writes that the shard had received when the snapshot was taken.
    pub received: VersionVector,
    /// Whether the page contains all keys of the range, rather than only the changed ones.
    pub full: bool,
    /// The first key of the range.
    pub from: Bytes,
    /// The encoded keys and their records.
    pub records: Bytes,
    /// The subranges, as first key and end, that match the hashes in the request and are therefore
    /// omitted.
    pub unchanged: Vec<(Bytes, Bytes)>,
    /// The end of the range. `None` means the end of the shard.
    pub next: Option<Bytes>,
}

/// An upper bound of the fixed overhead of a page's message: numbers, length prefixes and
/// envelopes.
pub(crate) const PAGE_OVERHEAD_BYTES: usize = 64;

/// The maximum encoded size of one entry of a version vector.
const VECTOR_ENTRY_BYTES: usize = 20;

impl MirrorPage {
    /// Returns an upper bound of the size of the message that carries this page. It exceeds the
    /// actual size by less than [`PAGE_OVERHEAD_BYTES`].
    pub fn shipped_bytes(&self) -> usize {
        let next = self.next.as_ref().map_or(0, Bytes::len);
        let unchanged = self
            .unchanged
            .iter()
            .map(|(from, to)| from.len() + to.len() + 2);
        let vector = self.received.len() * VECTOR_ENTRY_BYTES;
        self.records.len()
            + unchanged.sum::<usize>()
            + vector
            + self.from.len()
            + next
            + PAGE_OVERHEAD_BYTES
    }
}

/// An operator's or client's request about the mirrors of a keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorRequest {
    /// Returns the generation that the receiving node would serve now. Handled immediately and
    /// never forwarded.
    CurrentGeneration,
    /// Returns the status of all mirrors, as known to the home zone.
    Status,
    /// Takes a snapshot in the home zone immediately, and responds when every mirror zone serves
    /// that snapshot or a later one.
    CutNow,
    /// Like `CurrentGeneration`, but fails wherever a `bounded` read with this bound would fail.
    CurrentGenerationWithin {
        /// The maximum age of the generation.
        max_age_ms: u64,
    },
}

/// The status of a keyspace's mirrors, as known to its home zone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorStatus {
    /// The zone that accepts writes.
    pub home: ZoneId,
    /// The interval at which the home zone takes snapshots for its mirrors, in milliseconds.
    pub interval_ms: u64,
    /// The status of each mirror zone.
    pub zones: Vec<ZoneMirrorStatus>,
}

/// The status of the mirror in one zone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneMirrorStatus {
    /// The zone.
    pub zone: ZoneId,
    /// The zone's latest report. A `generation` of 0 means that the zone serves no snapshot, as far
    /// as the home zone knows.
    pub report: MirrorZoneReport,
    /// The age of the snapshot that the zone serves, by the wall clock of the home zone.
    pub age_ms: Option<u64>,
    /// The time since the current leader last received a message from the zone, or `None` if it
    /// never has.
    pub since_contact_ms: Option<u64>,
}

/// The record of the generation that a mirror zone serves.
///
/// Invariant: all shards of this generation are durable in the zone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServedGeneration {
    /// The number that this zone has given to its copy of the snapshot.
    pub generation: u64,
    /// The home zone's snapshot that was copied.
    pub cut: Cut,
    /// The total size of the messages that were transferred to copy the snapshot.
    pub bytes: u64,
    /// The number of keys that were transferred to copy the snapshot.
    pub keys: u64,
}
