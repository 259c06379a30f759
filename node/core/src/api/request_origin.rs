//! The origin of a request, which determines where its response goes.

use crate::ids::{NodeId, RequestId};

/// The sender of a request, to which the core delivers the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestOrigin {
    /// The driver (the server or simulator that runs this core), with its id for the request.
    Driver(RequestId),
    /// The node that forwarded the request, with that node's id for it.
    Peer(NodeId, RequestId),
    /// The core itself. It needs no response, because it detects by other means whether the request
    /// succeeded.
    Core,
    /// The core itself, on behalf of another request that waits under this id.
    Internal(RequestId),
}

/// The sender of a request, and how long it waits for the response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requester {
    /// Where the response is sent.
    pub(crate) origin: RequestOrigin,
    /// When the request times out, on this node's monotonic clock.
    pub(crate) deadline_ns: u64,
}
