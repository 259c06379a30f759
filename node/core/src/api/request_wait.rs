//! The reasons for which a client's request waits in a core. The core reports each change, and the server
//! measures the times for its slow log.

use crate::ids::NodeId;

/// The event for which a request waits from now on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestWait {
    /// Other replicas. A request starts with this, without a report.
    Quorum,
    /// The end of a prepared transaction that has locked its key.
    Lock,
    /// Its turn among the writes that the keyspace's lag limit throttles.
    Throttle,
    /// The response of the node to which it was forwarded.
    Forwarded(NodeId),
}
