//! Moves requests to another zone that only a `sync` keyspace can serve there, such as conditional
//! writes, counter increments, transactions and lease operations.
//!
//! The client's record of a keyspace's mode may be outdated. In an `async` keyspace, a second zone would
//! apply such a write again, or grant a lock that is held in the first. The request therefore carries
//! the mode as a condition, which the node checks (protocol rule 17).

use meridian_proto::routing::SYNC_ONLY_SUFFIX;

use crate::reason;
use crate::routing::routes::{RouteNode, RoutingScope, RoutingTable};
use crate::values::error::Error;

/// An attempt in another zone that is valid only if the keyspace is still `sync`.
pub(crate) struct SyncFailover {
    /// The keyspace name to send.
    pub(crate) keyspace: String,
}

impl SyncFailover {
    /// Returns `None` if an attempt at `node` needs no condition.
    pub(crate) fn at(
        node: &RouteNode,
        routes: &RoutingTable,
        keyspace: &str,
        scope: &RoutingScope,
    ) -> Option<Self> {
        let is_needed =
            *scope == RoutingScope::AnyZoneIfSync && node.zone != routes.zone_for(keyspace);
        is_needed.then(|| Self {
            keyspace: format!("{keyspace}{SYNC_ONLY_SUFFIX}"),
        })
    }

    /// Returns whether `error` means that the node has rejected the condition.
    pub(crate) fn is_refusal(error: &Error) -> bool {
        error.reason() == reason::KEYSPACE_NOT_FOUND
    }

    /// Converts a rejection of the condition into a retryable error, because the keyspace does exist.
    pub(crate) fn explain(error: Error, node: &RouteNode) -> Error {
        if !Self::is_refusal(&error) {
            return error;
        }
        Error::unreachable(format!(
            "the client's zone is unavailable, and zone {} cannot serve the request instead: the keyspace is no longer sync",
            node.zone
        ))
    }
}
