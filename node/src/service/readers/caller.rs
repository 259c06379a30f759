//! The permissions and limits of a call to the `Readers` service.

use std::sync::Arc;
use std::time::Duration;

use meridian_core::catalog::Catalog;
use tonic::Request;

use crate::access::Rights;
use crate::convert::Failure;
use crate::convert::scope::Scope;
use crate::limits::DEADLINE_DEFAULT;
use crate::service::{KvService, deadline, rights, size};

/// The caller's permissions, the call's timeout, and the largest response that the caller accepts.
pub(super) struct Caller {
    pub(super) rights: Arc<Rights>,
    pub(super) timeout: Duration,
    pub(super) answer_bytes_max: usize,
}

impl Caller {
    pub(super) fn of<T>(request: &Request<T>) -> Self {
        Self {
            rights: rights(request),
            timeout: deadline::of_call(request.metadata(), DEADLINE_DEFAULT),
            answer_bytes_max: size::of_call(request.metadata()),
        }
    }

    /// Looks up a keyspace, and returns its scope on this node with the caller's permissions.
    pub(super) fn scope<'a>(
        &'a self,
        service: &KvService,
        catalog: &'a Catalog,
        keyspace: &str,
    ) -> Result<Scope<'a>, Failure> {
        let shared = &service.calls.shared;
        Ok(Scope::find(catalog, keyspace, shared.zone, shared.clock.times())?.by(&self.rights))
    }
}
