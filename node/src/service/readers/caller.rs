//! Who calls, and what they take.

use std::sync::Arc;
use std::time::Duration;

use meridian_core::catalog::Catalog;
use tonic::Request;

use crate::access::Rights;
use crate::convert::Failure;
use crate::convert::scope::Scope;
use crate::limits::DEADLINE_DEFAULT;
use crate::service::{KvService, deadline, rights, size};

/// See the module.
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

    /// A keyspace as this caller meets it at this node.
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
