//! A lease that this process holds. `meridian.Lock` acquires and releases it.

use std::sync::Mutex;
use std::time::Duration;

use meridian_client::{Client, LeaseOptions, reason};
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tokio::runtime::Handle;

use crate::errors::CallError;
use crate::keyspace::Keyspace;
use crate::pending_call::{Pending, locked};
use crate::runtime::ProcessLocal;

struct ActiveLease {
    lease: meridian_client::Lease,
    client: Client,
    runtime: Handle,
}

/// A held lease, which is renewed in the background. Dropping it releases the lease.
#[pyclass(frozen, module = "meridian._native")]
pub(crate) struct Lease(Mutex<Option<ProcessLocal<ActiveLease>>>);

/// Acquires a lease, waiting for up to `wait_ms` while another client holds it.
#[pyfunction]
pub(crate) fn acquire(
    keyspace: &Keyspace,
    name: Vec<u8>,
    ttl_ms: u64,
    wait_ms: u64,
) -> PyResult<Pending> {
    let client = keyspace.client()?;
    let options = LeaseOptions {
        ttl: Duration::from_millis(ttl_ms),
        wait: Duration::from_millis(wait_ms),
        ..LeaseOptions::default()
    };
    Ok(Pending::new(async move {
        let active = ActiveLease {
            lease: client.lease(name, &options).await?,
            client,
            runtime: Handle::current(),
        };
        Ok(Lease(Mutex::new(Some(ProcessLocal::new(active)))))
    }))
}

impl Lease {
    fn with_active<T>(&self, inspect: impl FnOnce(&ActiveLease) -> T) -> PyResult<T> {
        match locked(&self.0).as_ref() {
            Some(active) => Ok(inspect(active.get()?)),
            None => Err(not_held_error()),
        }
    }
}

#[pymethods]
impl Lease {
    /// Returns the fencing token, which is greater than that of every earlier holder.
    #[getter]
    fn token(&self) -> PyResult<u64> {
        self.with_active(|active| active.lease.token())
    }

    /// Returns whether the lease is lost, so that another client may hold it by now.
    #[getter]
    fn lost(&self) -> PyResult<bool> {
        self.with_active(|active| active.lease.is_lost())
    }

    /// Releases the lease. The call resolves to whether the lease had already been lost.
    fn end(&self) -> PyResult<Pending> {
        let active = locked(&self.0)
            .take()
            .ok_or_else(not_held_error)?
            .into_inner()?;
        Ok(Pending::new(active.release()))
    }
}

impl ActiveLease {
    async fn release(self) -> Result<bool, CallError> {
        let (lease_ref, lost) = (self.lease.named(), self.lease.is_lost());
        // Dropping the handle stops the renewals.
        drop(self.lease);
        match self.client.lease_end(&lease_ref).await {
            Ok(()) => Ok(lost),
            Err(error) if error.reason() == reason::LEASE_LOST => Ok(true),
            Err(error) => Err(error.into()),
        }
    }
}

impl Drop for Lease {
    /// Releases the lease in the background, so that the next holder does not have to wait for it
    /// to expire.
    fn drop(&mut self) {
        let active = locked(&self.0).take().map(ProcessLocal::into_inner);
        if let Some(Ok(active)) = active {
            let runtime = active.runtime.clone();
            drop(runtime.spawn(active.release()));
        }
    }
}

fn not_held_error() -> PyErr {
    PyRuntimeError::new_err("the lock is not held")
}
