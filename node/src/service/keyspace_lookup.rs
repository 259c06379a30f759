//! Looks up the keyspace of a request in this node's copy of the catalog, which may be stale.

use meridian_core::Error;
use meridian_core::catalog::Catalog;

use crate::convert::ApiError;
use crate::convert::request_scope::RequestScope;
use crate::health::NodeFault;
use crate::node_state::NodeState;

/// Returns the scope of a request for the keyspace `name`.
///
/// A node that is partitioned from its zone may have missed the keyspace's creation. It returns a
/// retryable error for an unknown name, so that the client asks another node.
pub(super) fn find_scope<'a>(
    shared: &NodeState,
    catalog: &'a Catalog,
    name: &str,
) -> Result<RequestScope<'a>, ApiError> {
    RequestScope::find(catalog, name, shared.zone, shared.clock.times()).map_err(|error| {
        let is_unknown = error.reason() == Error::KeyspaceNotFound.reason();
        if is_unknown && shared.fault() == Some(NodeFault::CutOff) {
            ApiError::keyspace_unknown_in_partition(name)
        } else {
            error
        }
    })
}
