//! Views: read-only snapshots of a keyspace at one point in time.

use std::sync::{Arc, Mutex};

use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tokio::runtime::Handle;

use crate::indexes::QueryParams;
use crate::keyspace::Keyspace;
use crate::options::ScanParams;
use crate::pending_call::{Pending, locked};
use crate::result_feed::Feed;
use crate::results::EntryDict;
use crate::runtime::ProcessLocal;

type SharedView = Arc<meridian_client::View>;

/// The Python handle to a view. Dropping it closes the view.
#[pyclass(frozen, module = "meridian._native")]
pub(crate) struct View {
    open: Mutex<Option<ProcessLocal<SharedView>>>,
    runtime: Handle,
}

#[pyfunction]
pub(crate) fn open_view(keyspace: &Keyspace) -> PyResult<Pending> {
    let client = keyspace.client()?;
    Ok(Pending::new(async move {
        let view = Arc::new(client.view().await?);
        Ok(View {
            open: Mutex::new(Some(ProcessLocal::new(view))),
            runtime: Handle::current(),
        })
    }))
}

impl View {
    fn shared_view(&self) -> PyResult<SharedView> {
        match locked(&self.open).as_ref() {
            Some(view) => Ok(Arc::clone(view.get()?)),
            None => Err(PyRuntimeError::new_err("the view is closed")),
        }
    }
}

#[pymethods]
impl View {
    fn get(&self, key: Vec<u8>) -> PyResult<Pending> {
        let view = self.shared_view()?;
        Ok(Pending::new(async move {
            Ok(EntryDict::from(view.entry(key).await?))
        }))
    }

    fn scan(&self, scanning: ScanParams) -> PyResult<Feed> {
        let view = self.shared_view()?;
        scanning.scan(|query| view.scan(query)).map(Feed::from_scan)
    }

    fn query(&self, query: QueryParams) -> PyResult<Feed> {
        let view = self.shared_view()?;
        query.into_feed(|query| view.query(query))
    }

    /// Releases the snapshot in the background. Without this, the nodes would keep it until it
    /// times out.
    fn close(&self) {
        let view = locked(&self.open).take().map(ProcessLocal::into_inner);
        if let Some(Ok(view)) = view {
            let _runtime = self.runtime.enter();
            drop(view);
        }
    }
}

impl Drop for View {
    fn drop(&mut self) {
        self.close();
    }
}
