//! Splits a keyspace into parts that can be read in parallel, and reads the rows of one part.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use meridian_client::{Moment, Part, PartsQuery};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::arrow_batch::ArrowBatch;
use crate::errors::CallError;
use crate::keyspace::Keyspace;
use crate::options::KeyRangeParams;
use crate::pending_call::{Pending, locked};
use crate::runtime::{ProcessLocal, runtime};

/// A keyspace that is split into parts that can be read in parallel. The snapshot that the parts
/// share is retained for as long as this object exists.
#[pyclass(frozen, module = "meridian._native")]
pub(crate) struct Parts {
    /// For each part of the keyspace: its serialized form (from which any process can read it), its
    /// shard and its node.
    #[pyo3(get)]
    all: Vec<(Bytes, u32, String)>,
    #[pyo3(get)]
    time_ms: Option<u64>,
    open: Mutex<Option<ProcessLocal<meridian_client::Parts>>>,
}

#[pyfunction]
pub(crate) fn open_parts(
    keyspace: &Keyspace,
    range: KeyRangeParams,
    per_shard: u32,
    moment: &str,
) -> PyResult<Pending> {
    let keyspace = meridian_client::Keyspace::from(keyspace.client()?);
    let query = PartsQuery {
        range: range.into(),
        per_shard,
        moment: match moment {
            "required" => Moment::Required,
            "preferred" => Moment::Preferred,
            "any" => Moment::Any,
            other => {
                return Err(PyValueError::new_err(format!(
                    "invalid value {other:?} for the argument `moment`: use \"required\" to read all data from one snapshot, \
                     \"preferred\" to use a snapshot while it is available, or \"any\" to read without a snapshot"
                )));
            }
        },
    };
    Ok(Pending::new(async move {
        let parts = keyspace.parts(&query).await?;
        let describe = |part: &Part| (part.to_bytes(), part.shard(), part.node().to_owned());
        Ok(Parts {
            all: parts.all().iter().map(describe).collect(),
            time_ms: parts.time_ms(),
            open: Mutex::new(Some(ProcessLocal::new(parts))),
        })
    }))
}

#[pymethods]
impl Parts {
    /// Closes the snapshot from which all parts of the keyspace are read. Errors are ignored,
    /// because an unclosed snapshot expires by itself. A forked process does not close its parent's
    /// snapshot.
    fn close(&self) -> Pending {
        let inner = locked(&self.open)
            .take()
            .and_then(|inner| inner.into_inner().ok());
        Pending::without_result(async move {
            if let Some(inner) = inner {
                drop(inner.close().await);
            }
            Ok(())
        })
    }
}

/// A reader for the rows in one part of a keyspace that was split for parallel reading. Dropping it
/// ends the read.
#[pyclass(frozen, module = "meridian._native")]
pub(crate) struct PartRows {
    rows: ProcessLocal<Arc<tokio::sync::Mutex<meridian_client::PartRows>>>,
    newest_only: bool,
}

#[pymethods]
impl PartRows {
    #[new]
    fn new(py: Python<'_>, keyspace: &Keyspace, part: &[u8], newest_only: bool) -> PyResult<Self> {
        let part =
            Part::from_bytes(part).map_err(|error| CallError::from(error).into_exception(py))?;
        let client = keyspace.client()?;
        let _context = runtime(py)?.enter();
        let rows = ProcessLocal::new(Arc::new(client.read_part(&part).into()));
        Ok(Self { rows, newest_only })
    }

    /// Reads the next batch of rows, which may be empty. The call resolves to `None` once this
    /// reader's part of the keyspace has no more rows.
    ///
    /// The reader must not be used again after a call that failed or was cancelled.
    fn next(&self) -> PyResult<Pending> {
        let (rows, newest_only) = (Arc::clone(self.rows.get()?), self.newest_only);
        Ok(Pending::new(async move {
            let (mut rows, mut batch) = (rows.lock().await, None::<ArrowBatch>);
            while !batch.as_ref().is_some_and(ArrowBatch::is_full)
                && let Some(page) = rows.next_page().await?
            {
                let batch = batch.get_or_insert_with(ArrowBatch::new);
                batch.is_of_moment &= page.is_of_moment;
                let selected = page.rows.iter().filter(|row| !(newest_only && row.older));
                selected.for_each(|row| batch.push(row));
            }
            Ok(batch)
        }))
    }
}
