//! The events in the simulator's queue.

use meridian_core::api::inputs_outputs::ReleasedRead;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::request::{Request, Response};
use meridian_core::error::Error;

use super::client_events::ClientEvent;
use super::faults::FaultStep;
use super::zone_retirement::RetirementStep;
use crate::cluster_clock::ClockMessage;
use crate::operator_plan::OperatorAction;

/// An event that is scheduled for a point in simulated time.
#[derive(Debug)]
pub(crate) enum Event {
    /// A node's periodic timer fires, which sends a tick to each of its cores.
    Tick {
        /// The index of the node.
        node: usize,
        /// How many times the node had started when the event was scheduled. The event is ignored
        /// if the node has restarted since.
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
        /// How many times the node had started when the event was scheduled. The event is ignored
        /// if the node has restarted since.
        boot: u64,
        /// The index of the core.
        core: usize,
    },
    /// The timer of an idle core fires, so the core runs one iteration of its event loop without
    /// any input.
    WakeCore {
        /// The index of the node.
        node: usize,
        /// How many times the node had started when the event was scheduled. The event is ignored
        /// if the node has restarted since.
        boot: u64,
        /// The index of the core.
        core: usize,
    },
    /// A read is executed against the storage engine, after a core has cleared it to be served.
    ServeRead {
        /// The index of the node.
        node: usize,
        /// How many times the node had started when the event was scheduled. The event is ignored
        /// if the node has restarted since.
        boot: u64,
        /// The index of the core that cleared the read to be served, and the read.
        read: Box<(usize, ReleasedRead)>,
    },
    /// A response reaches a client.
    Response {
        /// The id of the request.
        id: u64,
        /// The response or error.
        result: Box<Result<Response, Error>>,
    },
    /// The timeout of a client's request expires.
    Timeout {
        /// The id of the request.
        id: u64,
    },

    /// The operator starts an action or retries it.
    Operate {
        /// The action to perform.
        action: OperatorAction,
        /// The number of earlier attempts.
        attempt: u32,
    },
    /// A node is restarted to upgrade it to the current software release, or to downgrade it to the
    /// previous one.
    SwitchRelease {
        /// The index of the node.
        node: usize,
    },
    /// A node reads its clocks and sends a clock report to its peers.
    SendClocks {
        /// The index of the node.
        node: usize,
        /// How many times the node had started when the event was scheduled. The event is ignored
        /// if the node has restarted since.
        boot: u64,
    },
    /// A node receives the clock report of a peer.
    ClockReport {
        /// The index of the sending node.
        from: usize,
        /// The index of the receiving node.
        to: usize,
        /// The sender's clock readings, and the total milliseconds of idle time that the simulator
        /// had skipped when they were sent.
        report: (ClockMessage, u64),
    },
    /// A step is due in the scenario in which a zone is lost and then permanently removed from the
    /// cluster.
    Retire(RetirementStep),
    /// All clocks skip an hour in which nothing happens.
    SkipHour,
    /// The nemesis injects its next random fault.
    Nemesis,
    /// The scripted fault with this index is due.
    Scripted(usize),
    /// A scheduled step of an earlier fault is due, usually its end.
    Fault(FaultStep),
    /// An event for a workload or the script.
    Client(ClientEvent),
}
