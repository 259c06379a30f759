//! Who is answered.

use crate::ids::{NodeId, RequestId};

/// Who is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The driver.
    Driver(RequestId),
    /// A node that forwarded it.
    Peer(NodeId, RequestId),
    /// The core itself, which sees by other means whether it was done.
    Core,
    /// The core itself, for another request of its own that waits under this number.
    Inner(RequestId),
}

/// The sender of a request, and how long it waits for the response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requester {
    /// Where the response is sent.
    pub(crate) origin: Origin,
    /// When the request times out, on this node's monotonic clock.
    pub(crate) deadline_ns: u64,
}
