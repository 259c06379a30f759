//! The events in the simulator's queue.

use meridian_core::api::inputs_outputs::ReleasedRead;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::peer_message::PeerMessage;

use super::client_events::ClientEvent;

use crate::cluster_clock::ClockMessage;
use crate::trace::TraceWriter;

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

    /// All clocks skip an hour in which nothing happens.
    SkipHour,
    /// The nemesis injects its next random fault.
    Nemesis,

    /// A scheduled step of an earlier fault is due, usually its end.
    Fault(FaultStep),
    /// An event for a workload or the script.
    Client(ClientEvent),
}

/// A scheduled step of a fault. Most steps end the fault.
#[derive(Clone, Debug)]
pub(crate) enum FaultStep {
    /// Reconnects these links.
    Reconnect(Vec<(usize, usize)>),
    /// Stops dropping and duplicating messages on these links.
    Stabilize(Vec<(usize, usize)>),
    /// Removes the added delay from these links.
    EndDelay(Vec<(usize, usize)>),
    /// Restarts a crashed node, unless it has been started since.
    Restart {
        /// The index of the node.
        node: usize,
        /// How many times the node had started when it crashed.
        boot: u64,
    },
    /// Crashes this node, which restarts after so many nanoseconds.
    Crash(usize, u64),
    /// Returns this node's disk to normal speed.
    EndSlowDisk(usize),
    /// Sets the free-space condition of this node's disk, which may be better or worse than before.
    SetSpace(usize, NodeCondition),
    /// Replaces this node's disk with an empty one.
    RemoveDisk(usize),
    /// Shuts down a machine of a retired zone, which has learned of its removal.
    ShutDown(usize),
    /// Installs the original or the newest disk in a node whose disk was replaced.
    SwapDisk {
        /// The index of the node.
        node: usize,
        /// Whether to install the original, now stale, disk.
        use_stale: bool,
    },
    /// Shifts this node's wall clock by a number of milliseconds, either to make it wrong or to
    /// correct it.
    ShiftClock(usize, i64),
}

impl Event {
    /// Returns the node that handles this event, if any.
    pub(super) const fn node(&self) -> Option<usize> {
        match self {
            Self::Tick { node, .. }
            | Self::Client(ClientEvent::Request { node, .. })
            | Self::WriteDone { node, .. }
            | Self::WakeCore { node, .. }
            | Self::ServeRead { node, .. }
            | Self::SendClocks { node, .. } => Some(*node),
            Self::Deliver { to, .. } | Self::ClockReport { to, .. } => Some(*to),
            Self::SkipHour | Self::Nemesis | Self::Fault(_) | Self::Client(_) => None,
        }
    }

    /// Adds this event to the trace.
    pub(super) fn record(&self, trace: &mut TraceWriter, now: u64) {
        match self {
            Self::Deliver { from, to, message } => {
                let text = trace.format_message(message);
                trace.record(
                    now,
                    format_args!("deliver n{}->n{} {text}", from + 1, to + 1),
                );
            }
            Self::Tick { node, boot } => {
                trace.record(now, format_args!("tick n{} boot {boot}", node + 1));
            }
            Self::WriteDone { node, boot, core } => {
                trace.record(
                    now,
                    format_args!("written n{} boot {boot} core {core}", node + 1),
                );
            }
            Self::WakeCore { node, boot, core } => trace.record(
                now,
                format_args!("due n{} boot {boot} core {core}", node + 1),
            ),
            Self::Client(ClientEvent::Request {
                node,
                id,
                timeout_ns,
                request,
                ..
            }) => {
                let (node, text) = (node + 1, trace.format_payload(request));
                trace.record(
                    now,
                    format_args!("request {id:?} n{node} timeout_ns={timeout_ns} {text}"),
                );
            }
            Self::Client(ClientEvent::Outcome(id, result)) => {
                let (is_ok, text) = (
                    matches!(**result, Some(Ok(_))),
                    trace.format_payload(result),
                );
                trace.record(now, format_args!("response {id:?} ok={is_ok} {text}"));
            }
            other @ (Self::ServeRead { .. }
            | Self::SendClocks { .. }
            | Self::ClockReport { .. }
            | Self::SkipHour
            | Self::Nemesis
            | Self::Fault(_)
            | Self::Client(_)) => trace.record(now, format_args!("{other:?}")),
        }
    }
}
