//! The events in the simulator's queue.

use meridian_core::api::message::PeerMessage;
use meridian_core::api::output::ReleasedRead;
use meridian_core::api::request::{Request, Response};
use meridian_core::error::Error;

use super::faults::Undo;
use super::retiring::Retiring;
use crate::sim::operator::Errand;
use crate::sim::times::Said;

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
    Arrive {
        /// The index of the receiving node.
        node: usize,
        /// The request id, which identifies the client and its attempt.
        id: u64,
        /// The request's timeout, in nanoseconds.
        timeout_ns: u64,
        request: Box<Request>,
    },
    /// A core's write to disk has been synced.
    Written {
        /// The index of the node.
        node: usize,
        /// The node's boot number. The event is ignored if the node has restarted since.
        boot: u64,
        /// The index of the core.
        core: usize,
    },
    /// The timer of an idle core fires, so the core runs a turn without any input.
    Due {
        /// The index of the node.
        node: usize,
        /// The node's boot number. The event is ignored if the node has restarted since.
        boot: u64,
        /// The index of the core.
        core: usize,
    },
    /// A read that a core has released is served from the storage engine.
    Serve {
        /// The index of the node.
        node: usize,
        /// The node's boot number. The event is ignored if the node has restarted since.
        boot: u64,
        /// The index of the core that released the read, and the read.
        read: Box<(usize, ReleasedRead)>,
    },
    /// A response reaches a client.
    Answer {
        /// The id of the request.
        id: u64,
        /// The response or error.
        result: Box<Result<Response, Error>>,
    },
    /// A key-value client starts its next operation or its next attempt.
    Wake {
        /// The index of the client.
        client: usize,
    },
    /// A transaction client starts its next transaction or retries a request.
    Transact {
        /// The index of the client.
        client: usize,
    },
    /// The timeout of a client's request expires.
    Silence {
        /// The id of the request.
        id: u64,
    },
    /// A counter client starts its next write or retries the current one.
    Count {
        /// The index of the client.
        counter: usize,
    },
    /// A lock client acquires, renews or releases a lock.
    Lock {
        /// The index of the client.
        locker: usize,
    },
    /// A caching client sends its next request.
    Cache {
        /// The index of the client.
        cache: usize,
    },
    /// The backup client starts a backup or sends its next request.
    BackUp,
    /// The progress of the restore of the latest backup is checked.
    Restore,
    /// The operator starts an action or retries it.
    Operate {
        /// The action to perform.
        errand: Errand,
        /// The number of earlier attempts.
        attempt: u32,
    },
    /// A node is restarted with the other release: it is upgraded or downgraded.
    Release {
        /// The index of the node.
        node: usize,
    },
    /// A node reads its clocks and sends a clock report to its peers.
    Clocks {
        /// The index of the node.
        node: usize,
        /// The node's boot number. The event is ignored if the node has restarted since.
        boot: u64,
    },
    /// A node receives the clock report of a peer.
    Heard {
        /// The index of the sending node.
        from: usize,
        /// The index of the receiving node.
        to: usize,
        /// The report, and the number of milliseconds that had been skipped when it was sent.
        said: (Said, u64),
    },
    /// A step in the loss and retirement of a zone is due.
    Retire(Retiring),
    /// All clocks skip an hour in which nothing happens.
    HourPasses,
    /// The nemesis injects its next fault.
    Strike,
    /// The scripted fault with this index is due.
    Stroke(usize),
    /// A scheduled step of an earlier fault is due, usually its end.
    Undo(Undo),
    /// The safety phase ends: load stops and all faults are healed.
    Heal,
    /// The simulator checks whether the cluster has converged.
    Poll,
}
