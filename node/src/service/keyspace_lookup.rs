//! Looks up the keyspace of a request in this node's copy of the catalog, which may be stale.
//!
//! A node that is partitioned from its zone may have missed the keyspace's creation. It returns a
//! retryable error for an unknown name, so that the client tries another node.

use meridian_core::Error;
use meridian_core::catalog::{Catalog, Keyspace};

use crate::api_error::ApiError;
use crate::convert::request_scope::RequestScope;
use crate::node_state::NodeState;
use crate::status::health::NodeFault;

/// Returns the scope of a client's request for the keyspace `name`.
pub(super) fn find_scope<'a>(
    shared: &NodeState,
    catalog: &'a Catalog,
    name: &str,
) -> Result<RequestScope<'a>, ApiError> {
    RequestScope::find(catalog, name, shared.zone, shared.clock.times())
        .map_err(|error| lookup_error(shared, name, error))
}

/// Returns the keyspace that an admin request names.
pub(super) fn find_keyspace<'a>(
    shared: &NodeState,
    catalog: &'a Catalog,
    name: &str,
) -> Result<&'a Keyspace, ApiError> {
    catalog
        .keyspace_named(name)
        .ok_or_else(|| lookup_error(shared, name, ApiError::keyspace_not_found(name)))
}

/// Returns the error to report for a step that looked up `name` and failed with `error`.
pub(super) fn lookup_error(shared: &NodeState, name: &str, error: ApiError) -> ApiError {
    let is_unknown = error.reason() == Error::KeyspaceNotFound.reason();
    if is_unknown && shared.fault() == Some(NodeFault::CutOff) {
        ApiError::keyspace_unknown_in_partition(name)
    } else {
        error
    }
}
