//! Keeps the data of a keyspace with strict zones from passing through a proxy in another zone.
//!
//! A proxy does not decode the calls that it passes on. It names its zone instead, and the node that serves the call
//! rejects it, so no key or value returns that way.

use std::sync::Arc;

use meridian_causal::ZoneId;
use meridian_core::Error;
use meridian_core::catalog::{Catalog, Keyspace};
use tokio::sync::watch;

use crate::api_error::ApiError;

/// The zone through which a call has come.
#[derive(Clone, Debug)]
pub(crate) struct ProxyRoute {
    pub(crate) zone: ZoneId,
    /// A stream can outlast a change of its keyspace, so each check takes the current catalog.
    pub(crate) catalogs: watch::Receiver<Arc<Catalog>>,
}

impl ProxyRoute {
    /// Fails if the keys and values of `keyspace` must not take this route.
    pub(super) fn check(&self, keyspace: &Keyspace) -> Result<(), ApiError> {
        let catalog = self.catalogs.borrow();
        let keyspace = catalog.keyspaces.get(&keyspace.id).unwrap_or(keyspace);
        if !catalog.excludes_zone(keyspace, self.zone) {
            return Ok(());
        }

        let name = keyspace.restore_target().unwrap_or(&keyspace.name);
        let message = format!(
            "keyspace {name} has strict zones, so this endpoint may not proxy its requests; make its nodes reachable, or map them with \
             NODE=HOST:PORT"
        );
        Err(ApiError::from_core(Error::InvalidArgument { message }))
    }
}
