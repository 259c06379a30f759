//! Read-modify-write of a key, with a Python callback that computes the new value.
//!
//! The callback runs in the caller's thread or task. It may take a long time and may make its own
//! client calls.

use std::time::Duration;

use meridian_client::{Change, Entry, Keyspace, OpId};
use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use tokio::task::block_in_place;

use crate::errors::CallError;
use crate::pending_call::Pending;
use crate::results::{EntryDict, WriteResultDict};

/// The return value of the Python callback that computes a key's new value. `None` leaves the key
/// unchanged. Otherwise it is the new value, its TTL in milliseconds, and whether the key keeps
/// its TTL. A missing value deletes the key.
type UpdateCallbackResult = Option<(Option<Vec<u8>>, Option<u64>, bool)>;

/// Updates `key` with the callback `change`. The call resolves to `None` if the key was left
/// unchanged.
pub(crate) fn update(
    keyspace: Keyspace,
    key: Vec<u8>,
    op_id: Option<OpId>,
    change: Py<PyAny>,
) -> Pending {
    Pending::new(async move {
        let mut raised = None;
        let written = keyspace.update_with_op_id(key, op_id, |entry| {
            run_callback(&change, entry).unwrap_or_else(|error| {
                raised = Some(error);
                Change::Keep
            })
        });
        let written = written.await?;
        match raised {
            Some(error) => Err(CallError::from(error)),
            None => Ok(written.map(WriteResultDict::from)),
        }
    })
}

fn run_callback(change: &Py<PyAny>, entry: &Entry) -> PyResult<Change> {
    let entry = EntryDict::from(entry.clone());
    let result = block_in_place(|| {
        Python::try_attach(|py| {
            let result = change.call1(py, (entry.into_py_any(py)?,))?;
            result.extract::<UpdateCallbackResult>(py)
        })
    });
    // If the interpreter is shutting down, the callback cannot run, so leave the key unchanged.
    Ok(result
        .transpose()?
        .flatten()
        .map_or(Change::Keep, to_change))
}

fn to_change(result: (Option<Vec<u8>>, Option<u64>, bool)) -> Change {
    match result {
        (None, ..) => Change::Delete,
        (Some(value), None, false) => Change::PutWithoutTtl(value.into()),
        (Some(value), None, true) => Change::Put(value.into()),
        (Some(value), Some(ttl_ms), _) => {
            Change::PutFor(value.into(), Duration::from_millis(ttl_ms))
        }
    }
}
