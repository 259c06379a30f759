//! The events in the simulator's queue.

use meridian_core::api::message::PeerMessage;
use meridian_core::api::output::ReleasedRead;
use meridian_core::api::request::{Request, Response};
use meridian_core::error::Error;

use super::faults::FaultStep;
use super::zone_retirement::RetireStep;
use crate::sim::cluster_clock::ClockMessage;
use crate::sim::operator::OperatorAction;

/// An event that is scheduled for a point in simulated time.
#[derive(Debug)]
pub(super) enum Event {
    /// A node's periodic timer fires, which ticks all of its cores.
    Tick {
        /// The index of the node.
        node: usize,
        /// The node's boot number. The event is ignored if the node has restarted since.
        boot: u64,
    },
    /// A message from a peer arrives at a node.
    Deliver {
        /// The index of the sending node.
        from: usize,
        /// The index of the receiving node.
        to: usize,
        message: Box<PeerMessage>,
    },
    /// A client's request arrives at a node.
    Request {
        /// The index of the receiving node.
        node: usize,
        /// The request id, which identifies the client and its attempt.
        id: u64,
        /// The request's timeout, in nanoseconds.
        timeout_ns: u64,
        request: Box<Request>,
    },
    /// A core's write to disk has been synced.
    WriteDone {
        /// The index of the node.
        node: usize,
        /// The node's boot number. The event is ignored if the node has restarted since.
        boot: u64,
        /// The index of the core.
        core: usize,
    },
    /// The timer of an idle core fires, so the core runs a turn without any input.
    WakeCore {
        /// The index of the node.
        node: usize,
        /// The node's boot number. The event is ignored if the node has restarted since.
        boot: u64,
        /// The index of the core.
        core: usize,
    },
    /// A read that a core has released is served from the storage engine.
    ServeRead {
        /// The index of the node.
        node: usize,
        /// The node's boot number. The event is ignored if the node has restarted since.
        boot: u64,
        /// The index of the core that released the read, and the read.
        read: Box<(usize, ReleasedRead)>,
    },
    /// A response reaches a client.
    Response {
        /// The id of the request.
        id: u64,
        /// The response or error.
        result: Box<Result<Response, Error>>,
    },
    /// A key-value client starts its next operation or its next attempt.
    WakeClient {
        /// The index of the client.
        client: usize,
    },
    /// A transaction client starts its next transaction or retries a request.
    WakeTxn {
        /// The index of the client.
        client: usize,
    },
    /// The timeout of a client's request expires.
    Timeout {
        /// The id of the request.
        id: u64,
    },
    /// A counter client starts its next write or retries the current one.
    WakeCounter {
        /// The index of the client.
        client: usize,
    },
    /// A lock client acquires, renews or releases a lock.
    WakeLock {
        /// The index of the client.
        client: usize,
    },
    /// A caching client sends its next request.
    WakeCache {
        /// The index of the client.
        cache: usize,
    },
    /// The backup client starts a backup or sends its next request.
    WakeBackup,
    /// The progress of the restore of the latest backup is checked.
    PollRestore,
    /// The operator starts an action or retries it.
    Operate {
        /// The action to perform.
        action: OperatorAction,
        /// The number of earlier attempts.
        attempt: u32,
    },
    /// A node is restarted with the other release: it is upgraded or downgraded.
    SwitchRelease {
        /// The index of the node.
        node: usize,
    },
    /// A node reads its clocks and sends a clock report to its peers.
    SendClocks {
        /// The index of the node.
        node: usize,
        /// The node's boot number. The event is ignored if the node has restarted since.
        boot: u64,
    },
    /// A node receives the clock report of a peer.
    ClockReport {
        /// The index of the sending node.
        from: usize,
        /// The index of the receiving node.
        to: usize,
        /// The report, and the number of milliseconds that had been skipped when it was sent.
        report: (ClockMessage, u64),
    },
    /// A step in the loss and retirement of a zone is due.
    Retire(RetireStep),
    /// All clocks skip an hour in which nothing happens.
    SkipHour,
    /// The nemesis injects its next fault.
    Nemesis,
    /// The scripted fault with this index is due.
    Scripted(usize),
    /// A scheduled step of an earlier fault is due, usually its end.
    Fault(FaultStep),
    /// The safety phase ends: load stops and all faults are healed.
    Heal,
    /// The simulator checks whether the cluster has converged.
    PollLiveness,
}
