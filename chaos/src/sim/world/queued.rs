//! What happens at some time, for the queue of a run.

use meridian_core::api::message::PeerMessage;
use meridian_core::api::output::ReleasedRead;
use meridian_core::api::request::{Request, Response};
use meridian_core::error::Error;

use super::faults::Undo;
use super::retiring::Retiring;
use crate::sim::operator::Errand;
use crate::sim::times::Said;

/// See the module.
#[derive(Debug)]
pub(super) enum Event {
    /// A core's tick is due.
    Tick {
        /// The node.
        node: usize,
        /// The start of the node it belongs to.
        boot: u64,
    },
    /// A message arrives.
    Deliver {
        /// From node.
        from: usize,
        /// To node.
        to: usize,
        /// The message.
        message: Box<PeerMessage>,
    },
    /// A request of a client arrives.
    Arrive {
        /// At the node.
        node: usize,
        /// The client's attempt.
        id: u64,
        /// How long it is of use, in nanoseconds.
        timeout_ns: u64,
        /// The request.
        request: Box<Request>,
    },
    /// A synced write is done.
    Written {
        /// The node.
        node: usize,
        /// The start of the node it belongs to.
        boot: u64,
        /// The core.
        core: usize,
    },
    /// A core wants a turn though nothing came in.
    Due {
        /// The node.
        node: usize,
        /// The start of the node it belongs to.
        boot: u64,
        /// The core.
        core: usize,
    },
    /// A released read is served from the engine.
    Serve {
        /// The node.
        node: usize,
        /// The start of the node it belongs to.
        boot: u64,
        /// The core that has released it, and the read.
        read: Box<(usize, ReleasedRead)>,
    },
    /// An answer reaches a client.
    Answer {
        /// The attempt.
        id: u64,
        /// The answer.
        result: Box<Result<Response, Error>>,
    },
    /// A client begins its next operation, or its next attempt.
    Wake {
        /// The client.
        client: usize,
    },
    /// A transactional client begins its next transaction, or sends a request again.
    Transact {
        /// The client.
        client: usize,
    },
    /// A client's timeout for an attempt has passed.
    Silence {
        /// The attempt.
        id: u64,
    },
    /// A client that counts begins its next act, or sends one again.
    Count {
        /// Which.
        counter: usize,
    },
    /// A client that holds locks does what it is at.
    Lock {
        /// Which.
        locker: usize,
    },
    /// A client with a cache asks again.
    Cache {
        /// Which.
        cache: usize,
    },
    /// The client that makes backups begins one, or goes on with it.
    BackUp,
    /// How far is the restore of the newest backup?
    Restore,
    /// The operator begins an errand, or tries it again.
    Operate {
        /// What it is about.
        errand: Errand,
        /// How often it was tried before.
        attempt: u32,
    },
    /// A node is started with the other release.
    Release {
        /// The node.
        node: usize,
    },
    /// A node looks at its clocks and tells the others.
    Clocks {
        /// The node.
        node: usize,
        /// The start of the node it belongs to.
        boot: u64,
    },
    /// A node hears of another one's clocks.
    Heard {
        /// From node.
        from: usize,
        /// To node.
        to: usize,
        /// What it says, and how many milliseconds had passed beside the simulated time by then.
        said: (Said, u64),
    },
    /// Something of the zone that is lost for good.
    Retire(Retiring),
    /// An hour passes in which nothing happens.
    HourPasses,
    /// The nemesis strikes.
    Strike,
    /// A stroke of the script falls.
    Stroke(usize),
    /// A strike is over.
    Undo(Undo),
    /// The phase of load and faults is over.
    Heal,
    /// Is it settled?
    Poll,
}
