//! Looks up the keyspace of a request in this node's copy of the catalog, which may be stale.
//!
//! A node that is partitioned from its zone may have missed the keyspace's creation. It returns a
//! retryable error for an unknown name, so that the client tries another node.

use meridian_core::Error;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_core::ids::ShardId;

use crate::api_error::ApiError;
use crate::convert::request_scope::RequestScope;
use crate::core_client::CoreClient;
use crate::status::health::NodeFault;

/// Returns the scope of a client's request for the keyspace `name`.
pub(super) fn find_scope<'a>(
    calls: &CoreClient,
    catalog: &'a Catalog,
    name: &str,
) -> Result<RequestScope<'a>, ApiError> {
    let zone = calls.cluster.local.zone;
    let scope = RequestScope::find(catalog, name, zone, calls.cluster.clock.times());
    let scope = scope.map_err(|error| lookup_error(calls, name, error))?;

    if catalog.excludes_zone(scope.keyspace, zone) {
        let error = catalog.not_served_error(scope.keyspace.id, ShardId(0), zone);
        return Err(ApiError::from_core(error));
    }
    Ok(scope)
}

/// Returns the keyspace that an admin request names.
pub(super) fn find_keyspace<'a>(
    calls: &CoreClient,
    catalog: &'a Catalog,
    name: &str,
) -> Result<&'a Keyspace, ApiError> {
    catalog
        .keyspace_named(name)
        .ok_or_else(|| lookup_error(calls, name, ApiError::keyspace_not_found(name)))
}

/// Returns the error to report for a step that looked up `name` and failed with `error`.
pub(super) fn lookup_error(calls: &CoreClient, name: &str, error: ApiError) -> ApiError {
    let is_unknown = error.reason() == Error::KeyspaceNotFound.reason();
    if is_unknown && calls.status.fault() == Some(NodeFault::CutOff) {
        ApiError::keyspace_unknown_in_partition(name)
    } else {
        error
    }
}
