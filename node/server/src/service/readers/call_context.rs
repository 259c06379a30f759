//! The permissions and limits of a call to the `Readers` service, which serves parallel scans and
//! the invalidation of client caches.

use std::sync::Arc;
use std::time::Duration;

use meridian_core::catalog::Catalog;
use tonic::Request;

use crate::access::Permissions;
use crate::api_error::ApiError;
use crate::convert::request_scope::RequestScope;
use crate::limits::DEADLINE_DEFAULT;
use crate::service::keyspace_lookup::find_scope;
use crate::service::{KvService, deadline, permissions_of, size_limit};

/// The caller's permissions, the call's timeout, and the largest response that the caller accepts.
pub(super) struct ReadersCallContext {
    pub(super) permissions: Arc<Permissions>,
    pub(super) timeout: Duration,
    pub(super) size_limit: usize,
}

impl ReadersCallContext {
    pub(super) fn from_request<T>(request: &Request<T>) -> Self {
        Self {
            permissions: permissions_of(request),
            timeout: deadline::from_header(request.metadata(), DEADLINE_DEFAULT),
            size_limit: size_limit::from_header(request.metadata()),
        }
    }

    /// Looks up the named keyspace, and returns the context for a request to it: the keyspace, this
    /// node's zone, the current time and the caller's permissions.
    pub(super) fn scope<'a>(
        &'a self,
        service: &KvService,
        catalog: &'a Catalog,
        keyspace: &str,
    ) -> Result<RequestScope<'a>, ApiError> {
        let calls = &service.calls;
        Ok(find_scope(calls, catalog, keyspace)?.with_permissions(&self.permissions))
    }
}
