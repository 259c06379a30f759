//! The methods of [`Keyspace`] that acquire leases with default options.

use super::{Lease, LeaseOptions};
use crate::keys::key_operations::copy_bytes;
use crate::keys::keyspace::Keyspace;
use crate::values::error::Error;

impl Keyspace {
    /// Acquires a [`Lease`], a distributed lock with a TTL. It is renewed in the background until
    /// it is ended, dropped or lost.
    pub fn lease<N: AsRef<[u8]>>(
        &self,
        name: N,
        options: &LeaseOptions,
    ) -> impl Future<Output = Result<Lease, Error>> + Send + use<'_, N> {
        self.client().lease(copy_bytes(name), options)
    }
}
