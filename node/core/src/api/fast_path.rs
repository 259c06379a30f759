//! The messages with which the replicas of a `sync` shard commit writes and serve linearizable reads
//! without a round trip through their leader. See `docs/internals/sync-fast-paths.md`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::api::write::ProposalWaiter;
use crate::ids::{ReplicaId, RequestId};

/// The position of a Raft log entry. Positions are ordered by term first, so an entry that is never
/// committed precedes the next leader's first entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    /// The term in which the entry was proposed.
    pub term: u64,
    /// The entry's index.
    pub index: u64,
}

/// A message between two replicas of a group that spans zones, outside of Raft.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FastPathMessage {
    /// The sender.
    pub from: ReplicaId,
    /// The recipient.
    pub to: ReplicaId,
    /// The content.
    pub body: FastPathBody,
}

/// The content of a [`FastPathMessage`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FastPathBody {
    /// Reports how much of the sender's log is durable.
    Stored(StoredReport),
    /// Requests the position of the recipient's last log entry.
    Poll(Poll),
    /// Responds to a poll.
    PollResponse(PollResponse),
}

/// A voter's report that its log is durable up to an entry of its current term.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredReport {
    /// The entry. A leader's report *announces* it: followers may expose the state up to it.
    pub position: LogPosition,
    /// Whether the sender leads the entry's term.
    pub is_leader: bool,
    /// The replicas that hold a read lease from the sender. The sender's copy of an entry counts
    /// toward a commit only if they have the entry too.
    pub lease_holders: Vec<ReplicaId>,
    /// The writes that the recipient has forwarded, each with its waiter in the log.
    pub proposals: Vec<(RequestId, ProposalWaiter)>,
}

/// Identifies a poll, also across restarts of its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PollId {
    /// The random id of this start of the sender's core.
    pub boot: u64,
    /// The number of polls that the replica has sent since that start.
    pub number: u64,
}

/// A request for the position of a voter's last log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Poll {
    /// The poll's id.
    pub id: PollId,
    /// Whether the sender requests a read lease.
    pub wants_lease: bool,
    /// The number of reads that wait for this poll, for leader placement.
    pub reads: u64,
}

/// A voter's response to a [`Poll`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PollResponse {
    /// The poll's id.
    pub id: PollId,
    /// The sender's last log entry.
    pub last: LogPosition,
    /// The last entry that the sender knows a leader to have announced. It repairs a lost report.
    pub announced: LogPosition,
    /// Whether the sender grants a read lease.
    pub grants_lease: bool,
    /// The sender's round-trip times to the other voters, in microseconds. Only the leader receives
    /// them.
    pub round_trips_us: BTreeMap<ReplicaId, u64>,
}
