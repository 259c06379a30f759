//! Views: read-only snapshots of a keyspace at one point in time.

use std::sync::{Arc, Mutex};

use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tokio::runtime::Handle;

use crate::feed::Feed;
use crate::keyspace::Keyspace;
use crate::options::Scanning;
use crate::pending::{Pending, locked};
use crate::results::EntryFacts;
use crate::runtime::Own;

type Open = Arc<meridian_client::View>;

/// The Python handle to an open view. Dropping it closes the view.
#[pyclass(frozen, module = "meridian._native")]
pub(crate) struct View {
    open: Mutex<Option<Own<Open>>>,
    runtime: Handle,
}

#[pyfunction]
pub(crate) fn open_view(keyspace: &Keyspace) -> PyResult<Pending> {
    let client = keyspace.client()?;
    Ok(Pending::new(async move {
        let open = Arc::new(client.view().await?);
        Ok(View {
            open: Mutex::new(Some(Own::new(open))),
            runtime: Handle::current(),
        })
    }))
}

impl View {
    fn open(&self) -> PyResult<Open> {
        match locked(&self.open).as_ref() {
            Some(open) => Ok(Arc::clone(open.get()?)),
            None => Err(PyRuntimeError::new_err("the view is closed")),
        }
    }
}

#[pymethods]
impl View {
    fn get(&self, key: Vec<u8>) -> PyResult<Pending> {
        let view = self.open()?;
        Ok(Pending::new(async move {
            Ok(EntryFacts::from(view.entry(key).await?))
        }))
    }

    fn scan(&self, scanning: Scanning) -> PyResult<Feed> {
        Ok(Feed::of_scan(self.open()?.scan(scanning.query()?)))
    }

    /// Closes the view in the background. Without this, the nodes would keep the view until it
    /// times out.
    fn close(&self) {
        let open = locked(&self.open).take().map(Own::into_inner);
        if let Some(Ok(open)) = open {
            let _runtime = self.runtime.enter();
            drop(open);
        }
    }
}

impl Drop for View {
    fn drop(&mut self) {
        self.close();
    }
}
