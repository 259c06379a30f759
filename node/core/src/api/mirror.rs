//! Messages and status reports about the cuts of a `snapshot` keyspace and the generations that its
//! mirrors store.

use bytes::Bytes;
use meridian_causal::{Incarnation, VersionVector, ZoneId};
use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

/// A consistent snapshot of all shards of a keyspace at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// The id of the view that holds the cut.
    pub view: u64,
    /// The time at which the cut was started, by the wall clock of the node that took it. It
    /// increases from one cut of a leader to the next.
    pub time_ms: u64,
    /// For each shard, the node that holds the pinned state.
    pub pins: Vec<NodeId>,
}

/// Identifies the generation from which a mirror served a read, and gives its age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorStamp {
    /// The number of the generation. Each zone numbers its own generations.
    pub generation: u64,
    /// The id of the cut's view.
    pub view: u64,
    /// The time of the cut, by the wall clock of the home zone.
    pub cut_ms: u64,
    /// An upper bound of the cut's age.
    pub age_ms: u64,
}

/// The state that a mirror zone reports when it requests a cut.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneReport {
    /// The generation that the zone serves, or 0 if there is none.
    pub generation: u64,
    /// The time of that generation's cut, or 0 if there is none.
    pub cut_ms: u64,
    /// The total size of the messages that carried the pages of that generation.
    pub bytes: u64,
    /// The number of keys that were transferred for that generation.
    pub keys: u64,
    /// The view of the cut that the zone is receiving.
    pub receiving: Option<u64>,
    /// The bytes of that cut that the zone has received so far.
    pub received_bytes: u64,
    /// A view that the zone's nodes could no longer read.
    pub lost: Option<u64>,
}

/// A node's report on its mirror of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardMirrorReport {
    /// The newest generation that is durable on the node, and the id of its view. 0 if there is
    /// none.
    pub durable: (u64, u64),
    /// The generation that the node is receiving, and the id of its view.
    pub receiving: Option<(u64, u64)>,
    /// The bytes and keys received for the newer of these two generations.
    pub received: (u64, u64),
    /// Whether the view that the node was last instructed to receive can no longer be read.
    pub lost: bool,
}

impl ShardMirrorReport {
    /// Returns the highest generation number on the node, whether durable or being received.
    pub(crate) fn max_generation(&self) -> u64 {
        let receiving = self.receiving.map_or(0, |(generation, _)| generation);
        receiving.max(self.durable.0)
    }
}

/// An instruction to the nodes of a mirror zone to receive a cut as a new generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiveOrder {
    /// The number of the new generation.
    pub generation: u64,
    /// The cut.
    pub cut: Cut,
}

/// One page of the changes to a shard, sent to a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorPage {
    /// The incarnation of the source group, which identifies its log.
    pub source: Incarnation,
    /// The index of the cut in that log.
    pub index: u64,
    /// The writes that the shard had received at the cut.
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
    /// Takes a cut immediately, and responds when every mirror zone serves that cut or a later one.
    CutNow,
}

/// The status of a keyspace's mirrors, as known to its home zone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorStatus {
    /// The zone that accepts writes.
    pub home: ZoneId,
    /// The interval between two cuts, in milliseconds.
    pub interval_ms: u64,
    /// The status of each mirror zone.
    pub zones: Vec<ZoneMirror>,
}

/// The status of the mirror in one zone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneMirror {
    /// The zone.
    pub zone: ZoneId,
    /// The zone's latest report. Generation 0 means that the zone serves none, as far as the home
    /// zone knows.
    pub report: ZoneReport,
    /// The age of the cut that the zone serves, by the wall clock of the home zone.
    pub age_ms: Option<u64>,
    /// The time since the current leader last received a message from the zone, or `None` if it
    /// never has.
    pub since_contact_ms: Option<u64>,
}

/// The record of the generation that a mirror zone serves.
///
/// Invariant: all shards of this generation are durable in the zone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorPointer {
    /// The number of the generation in this zone.
    pub generation: u64,
    /// The cut of which the generation is a copy.
    pub cut: Cut,
    /// The total size of the messages that were transferred for the generation.
    pub bytes: u64,
    /// The number of keys that were transferred for the generation.
    pub keys: u64,
}
