//! The messages that nodes send each other. Links may drop, duplicate, delay and reorder them.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Dot, Incarnation, VersionVector};
use raft::eraftpb;

use crate::api::fast_path::FastPathMessage;
use crate::api::message_relay::RelayedMessage;
use crate::api::packed_records::PackedRecords;
use crate::api::pulse::Pulse;
use crate::api::request::{Request, Response};
use crate::api::write::Effect;
use crate::error::Error;
use crate::ids::{GroupId, NodeId, ReplicationEndpoint, RequestId, StoreGeneration};

/// A message from one node to another.
#[derive(Clone, Debug, PartialEq)]
pub enum PeerMessage {
    /// A Raft message between two replicas of a group.
    Raft {
        /// The group.
        group: GroupId,
        /// The message; `from` and `to` are [`ReplicaId`](crate::ids::ReplicaId)s.
        message: Box<eraftpb::Message>,
    },
    /// A request that is forwarded to the node that the sender believes to be the leader. The
    /// receiver never forwards it again.
    Forward {
        /// The sender's id for the request.
        id: RequestId,
        /// The milliseconds that remained until the request's deadline when it was sent.
        deadline_ms: u64,
        /// The request.
        request: Box<Request>,
    },
    /// The response to a [`PeerMessage::Forward`].
    ForwardResponse {
        /// The id of the forwarded request.
        id: RequestId,
        /// The result of the request.
        result: Box<Result<Response, Error>>,
    },
    /// A replication message between two Raft groups of one shard: those of two zones, or those of
    /// an altered keyspace and the successor that replaces it.
    Replication {
        /// The sending group.
        from: ReplicationEndpoint,
        /// The destination group. A node that does not lead this group forwards the message to the
        /// leader, at most once.
        to: ReplicationEndpoint,
        /// The node to respond to, which is the leader that created the message.
        reply_to: NodeId,
        /// Whether the message has already been forwarded once.
        forwarded: bool,
        /// The message.
        body: ReplicationMessage,
    },
    /// A message that is part of a Raft snapshot transfer.
    RaftSnapshot {
        /// The group.
        group: GroupId,
        /// The message.
        body: RaftSnapshotMessage,
    },
    /// A message with which a node checks whether its store (data directory) is the one that its
    /// peers know for it.
    Admission(AdmissionMessage),
    /// A message between two nodes that cannot reach each other, relayed by a node that both can
    /// reach (see `membership::message_relay`).
    Relayed(RelayedMessage),
    /// A message for follower commit, quorum reads or read leases.
    FastPath {
        /// The group.
        group: GroupId,
        /// The message.
        message: Box<FastPathMessage>,
    },
    /// Shows that a core is running.
    Pulse(Pulse),
}

/// The messages of replication between zones, which the receiver drives. See
/// `docs/internals/async-replication.md`.
#[derive(Clone, Debug, PartialEq)]
pub enum ReplicationMessage {
    /// From the receiver: reports the replicated writes that it has and requests further ones. This
    /// message opens the stream, acknowledges writes and rewinds the stream.
    Subscribe {
        /// The version vector of the receiving shard. It has no gaps and is durable.
        received: VersionVector,
        /// The writes that each zone's group is known to have received.
        ///
        /// The key is the group's incarnation, which also identifies the zone. The writes that a
        /// wiped group once had are therefore not attributed to the group that replaces it.
        known: BTreeMap<Incarnation, VersionVector>,
        /// The other writers, identified by their groups' incarnations, whose writes the sender
        /// must relay in addition to its own.
        relay: Vec<Incarnation>,
        /// Whether the sender must omit its own writes, because another zone of the receiver's
        /// region relays them.
        omit_own: bool,
        /// Whether the sender must resume from `received`, because the writes that it sent beyond
        /// that did not arrive.
        rewind: bool,
        /// The incarnation of the receiving group, which changes when the group loses or rolls back
        /// its data. Acknowledgments from another incarnation do not count.
        incarnation: Incarnation,
        /// A time, in milliseconds since 1970, by which no live version in the receiving shard
        /// expires, given all writes in `received`. `None` if the receiver does not report it.
        no_expiry_by_ms: Option<u64>,
    },
    /// From the sender: consecutive effects that `incarnation` numbered `first, first + 1, …`.
    Effects {
        /// The id under which the originating group numbered these writes.
        incarnation: Incarnation,
        /// The sequence number of the first write in `effects`.
        first: u64,
        /// The committed writes, in order.
        effects: Vec<Effect>,
        /// The writes that the sender's shard has received.
        received: VersionVector,
    },
    /// From the sender: it no longer keeps the writes that the receiver is missing, so the receiver
    /// must use anti-entropy.
    NeedsAntiEntropy,
    /// From the receiver: requests that the sender open a snapshot of its shard for an anti-entropy
    /// round.
    AntiEntropyOpen {
        /// The id of the anti-entropy round.
        session: u64,
    },
    /// From the sender: it has opened a snapshot of its shard for the anti-entropy round.
    AntiEntropyOpened {
        /// The id of the anti-entropy round.
        session: u64,
        /// The version vector of the sender's snapshot.
        snapshot: VersionVector,
    },
    /// From the receiver: requests the hashes of key ranges.
    AntiEntropyHashes {
        /// The id of the anti-entropy round.
        session: u64,
        /// The first key of the first range.
        from: Bytes,
    },
    /// From the sender: the hashes of consecutive key ranges that start at `from`.
    AntiEntropyRanges {
        /// The id of the anti-entropy round.
        session: u64,
        /// The first key of the first range.
        from: Bytes,
        /// The end of each range (exclusive) and the hash of its keys, including tombstones. The
        /// last end may be empty, which means the end of the shard.
        ranges: Vec<(Bytes, u128)>,
    },
    /// From the receiver: requests the key states in a range whose hashes differ.
    AntiEntropyFetch {
        /// The id of the anti-entropy round.
        session: u64,
        /// The first key of the range.
        from: Bytes,
        /// The end of the range (exclusive). Empty means the end of the shard.
        to: Bytes,
    },
    /// From the sender: the complete states of the keys in `[from, to)`. `to` may be before the
    /// requested end.
    AntiEntropyStates {
        /// The id of the anti-entropy round.
        session: u64,
        /// The first key of the range.
        from: Bytes,
        /// The end of the range that this response covers.
        to: Bytes,
        /// The keys and their encoded sibling sets.
        states: Vec<(Bytes, Bytes)>,
    },
    /// From the receiver: requests the parts of ranges in which the sender's keys differ from its own.
    /// Replaces `AntiEntropyFetch`, except for a mirror.
    AntiEntropyCompareKeys {
        /// The id of the anti-entropy round.
        session: u64,
        /// The ranges, in key order.
        ranges: Vec<RangeKeyHashes>,
    },
    /// From the sender: the parts of the requested ranges that differ.
    AntiEntropyDifferences {
        /// The id of the anti-entropy round.
        session: u64,
        /// The first key of the first requested range.
        from: Bytes,
        /// The parts that differ, in key order.
        differences: Vec<RangeStates>,
        /// The first key that was not compared, if the response is full.
        next: Option<Bytes>,
    },
    /// From a receiver that has no keys from `from` on: requests the next page of them. Requires feature
    /// level `BULK_PAGES`.
    AntiEntropyCopyKeys {
        /// The id of the anti-entropy round.
        session: u64,
        /// The first key of the page.
        from: Bytes,
    },
    /// From the sender: all of its keys in a range.
    AntiEntropyCopied {
        /// The id of the anti-entropy round.
        session: u64,
        /// The keys that have one small, live version, with their encoded sibling sets.
        plain: PackedRecords,
        /// The range, and its other keys.
        others: RangeStates,
    },
    /// From the receiver: requests the op id records in the sender's snapshot for the writes that
    /// the receiver is missing.
    ///
    /// The key states do not contain all op ids, because a replaced version leaves no trace in
    /// them.
    AntiEntropyFetchOpIds {
        /// The id of the anti-entropy round.
        session: u64,
        /// The cursor that the previous response returned. Empty for the first page.
        from: Bytes,
        /// The writes that the receiver has.
        received: VersionVector,
    },
    /// From the sender: one page of the op id records in its anti-entropy snapshot.
    AntiEntropyOpIds {
        /// The id of the anti-entropy round.
        session: u64,
        /// The cursor from the request.
        from: Bytes,
        /// The cursor for the next page. Empty if this is the last page.
        next: Bytes,
        /// The timestamp below which the sender has discarded op ids.
        floor_ms: u64,
        /// The op ids and their recorded outcomes.
        operations: Vec<(Bytes, Bytes)>,
    },
    /// From the sender: the anti-entropy round is unknown or no longer exists, so the receiver must
    /// start a new one.
    AntiEntropyLost {
        /// The id of the anti-entropy round.
        session: u64,
    },
    /// Lists tombstones that have a live sibling, so that a zone that has dropped one removes it
    /// everywhere. Requires feature level `TOMBSTONE_CHECK`.
    CheckTombstones {
        /// The writes that the listing group knows every zone to have received.
        stable: VersionVector,
        /// The key and the dot of each tombstone.
        tombstones: Vec<(Bytes, Dot)>,
    },
}

/// The hashes of all keys that a shard has in a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeKeyHashes {
    /// The first key of the range.
    pub from: Bytes,
    /// The end of the range (exclusive). Empty means the end of the shard.
    pub to: Bytes,
    /// The concatenated hashes, in key order. Each has
    /// [`ANTI_ENTROPY_KEY_HASH_BYTES`](crate::limits::ANTI_ENTROPY_KEY_HASH_BYTES).
    pub hashes: Bytes,
}

/// The states of all keys that a shard has in a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeStates {
    /// The first key of the range.
    pub from: Bytes,
    /// The end of the range (exclusive). Empty means the end of the shard.
    pub to: Bytes,
    /// The keys and their encoded sibling sets, in key order.
    pub states: Vec<(Bytes, Bytes)>,
}

/// The messages of a Raft snapshot transfer, in which the follower pulls pages from a storage
/// snapshot that its leader holds open.
#[derive(Clone, Debug, PartialEq)]
pub enum RaftSnapshotMessage {
    /// From the follower: requests the page that follows the key `after`.
    Fetch {
        /// The id of the snapshot.
        snapshot: u64,
        /// The last key that the follower received. Empty for the first page.
        after: Bytes,
    },
    /// From the leader: one page of records in key order.
    Page {
        /// The id of the snapshot.
        snapshot: u64,
        /// The `after` key of the request, which matches this page to it.
        after: Bytes,
        /// The storage keys and their values.
        records: PackedRecords,
        /// Whether the records are sent as one byte string. Requires feature level `BULK_PAGES`.
        is_packed: bool,
        /// Whether this is the last page of the snapshot.
        done: bool,
    },
    /// From the leader: the snapshot is unknown or no longer exists.
    Lost {
        /// The id of the snapshot.
        snapshot: u64,
    },
}

/// The messages with which nodes exchange the random identities of their stores.
///
/// A node with an empty store learns from them whether it may bootstrap the cluster or was wiped,
/// and the control group learns the store of every node. See `membership::bootstrap`.
#[derive(Clone, Debug, PartialEq)]
pub enum AdmissionMessage {
    /// Announces the sender's identity. The receiver persists the identity before it responds.
    Hello {
        /// The name of the cluster.
        cluster: String,
        /// The random identity of the sender's store.
        store: u128,
        /// The sender's own view of its bootstrap state.
        state: BootstrapState,
        /// The nodes that do not respond to the sender. `None` if the sender does not report them.
        unreachable: Option<Vec<NodeId>>,
        /// For the nodes in `unreachable` that the sender has reached recently, the age of that
        /// contact.
        contact_ages_ms: BTreeMap<NodeId, u64>,
        /// A counter that grows with the store's durable writes, and decreases only if the store is
        /// rolled back to an old copy. 0 if not reported.
        progress: u64,
        /// An id that differs for each start of the sender's process.
        run: u64,
    },
    /// Responds to a `Hello` with the responder's records about the requesting node.
    HelloResponse {
        /// The store identity that the requesting node announced in its `Hello`.
        store: u128,
        /// The first store identity that the responder ever received from the requesting node.
        /// Equal to `store` if it had received none before.
        on_record: u128,
        /// The requesting node's store generation (a number that increases when its disk is wiped),
        /// if the responder's catalog has `store` on record.
        admitted: Option<StoreGeneration>,
        /// If the responder's catalog has a different store on record for the requesting node, that
        /// store's generation. Nodes of release `b61ec86` and earlier do not report it.
        replaced_by: Option<StoreGeneration>,
        /// The id of the requesting node's process start, copied from its `Hello`.
        run: u64,
        /// The highest `progress` counter that the responder has received in a `Hello` for this
        /// store from other runs of the requesting node's process. 0 if not reported.
        earlier_progress: u64,
    },
}

/// A node's own view of its state in the bootstrap protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootstrapState {
    /// The store is empty, and the node is checking whether the cluster knows an earlier store of
    /// it.
    Checking,
    /// The store is empty, and the cluster knows an earlier store of the node.
    Wiped,
    /// The node is a member of the cluster.
    Member,
}
