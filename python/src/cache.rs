//! The client-side cache of a keyspace. A forked process creates its own cache on its first read.

use std::sync::Mutex;
use std::time::Duration;

use meridian_client::CacheOptions;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;

use crate::errors::{CallError, ErrorValue};
use crate::keyspace::Keyspace;
use crate::pending_call::{Pending, locked};
use crate::results::EntryDict;
use crate::runtime::{ProcessLocal, runtime};

/// The Python handle to the client-side cache of one keyspace.
#[pyclass(frozen, module = "meridian._native")]
pub(crate) struct Cache {
    keyspace: Py<Keyspace>,
    options: CacheOptions,
    /// The cache, or `None` after it is closed. This mutex is locked only while the GIL is held.
    open: Mutex<Option<ProcessLocal<meridian_client::Cache>>>,
}

fn start_cache(
    py: Python<'_>,
    keyspace: &Keyspace,
    options: &CacheOptions,
) -> PyResult<meridian_client::Cache> {
    let keyspace = keyspace.client()?.into();
    let _context = runtime(py)?.enter();
    let cache = meridian_client::Cache::begin(&keyspace, options.clone());
    cache.map_err(|error| CallError::from(error).into_exception(py))
}

impl Cache {
    fn local_cache(&self, py: Python<'_>) -> PyResult<meridian_client::Cache> {
        let local = locked(&self.open)
            .as_ref()
            .map(|cache| cache.local().cloned());
        if let Some(cache) = local.ok_or_else(|| PyRuntimeError::new_err("the cache is closed"))? {
            return self.keyspace.get().check_open().map(|()| cache);
        }
        let cache = start_cache(py, self.keyspace.get(), &self.options)?;
        if let Some(slot) = locked(&self.open).as_mut() {
            *slot = ProcessLocal::new(cache.clone());
        }
        Ok(cache)
    }
}

#[pymethods]
impl Cache {
    #[new]
    fn new(
        py: Python<'_>,
        keyspace: Py<Keyspace>,
        bytes: usize,
        max_age_ms: u64,
        prefix: Vec<u8>,
    ) -> PyResult<Self> {
        let options = CacheOptions {
            bytes,
            max_age: Duration::from_millis(max_age_ms),
            prefix: prefix.into(),
        };
        let open = Mutex::new(Some(ProcessLocal::new(start_cache(
            py,
            keyspace.get(),
            &options,
        )?)));
        Ok(Self {
            keyspace,
            options,
            open,
        })
    }

    fn begun(&self, py: Python<'_>) -> PyResult<Pending> {
        let cache = self.local_cache(py)?;
        Ok(Pending::without_result(
            async move { Ok(cache.begun().await?) },
        ))
    }

    fn in_memory(&self, py: Python<'_>, key: &[u8]) -> PyResult<Option<EntryDict>> {
        Ok(self.local_cache(py)?.in_memory(key).map(EntryDict::from))
    }

    fn get(&self, py: Python<'_>, key: Vec<u8>) -> PyResult<Pending> {
        let cache = self.local_cache(py)?;
        Ok(Pending::new(async move {
            Ok(EntryDict::from(cache.get(key).await?))
        }))
    }

    fn get_many(&self, py: Python<'_>, keys: Vec<Vec<u8>>) -> PyResult<Pending> {
        let cache = self.local_cache(py)?;
        Ok(Pending::new(async move {
            Ok(EntryDict::from_all(cache.get_many(keys).await?))
        }))
    }

    fn fields(&self, py: Python<'_>, key: Vec<u8>) -> PyResult<Pending> {
        let cache = self.local_cache(py)?;
        Ok(Pending::new(async move { Ok(cache.fields(key).await?) }))
    }

    fn text_fields(&self, py: Python<'_>, key: Vec<u8>) -> PyResult<Pending> {
        let cache = self.local_cache(py)?;
        Ok(Pending::new(async move {
            Ok(cache.get(key).await?.text_fields()?)
        }))
    }

    /// Returns the hits, the misses, the size in bytes, and the error (if any) that prevents the
    /// cache from receiving invalidations.
    fn stats(&self, py: Python<'_>) -> PyResult<(u64, u64, usize, Option<ErrorValue>)> {
        let cache = self.local_cache(py)?;
        let stats = cache.stats();
        Ok((
            stats.hits,
            stats.misses,
            stats.bytes,
            cache.failure().map(ErrorValue),
        ))
    }

    fn close(&self) {
        let previous = locked(&self.open).take();
        drop(previous);
    }
}
