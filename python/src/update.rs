//! Read-modify-write of a key, with a Python callback that computes the new value.
//!
//! The callback runs in the caller's thread or task. It may take a long time and may make its own
//! client calls.

use std::time::Duration;

use meridian_client::{Change, Entry, Keyspace};
use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use tokio::task::block_in_place;

use crate::errors::Failure;
use crate::pending::Pending;
use crate::results::{EntryFacts, WrittenFacts};

/// The return value of the callback. `None` leaves the key unchanged. Otherwise it is the new value
/// and its TTL in milliseconds, where a missing value deletes the key.
type Said = Option<(Option<Vec<u8>>, Option<u64>)>;

/// Updates `key` with the callback `change`. The call resolves to `None` if the key was left
/// unchanged.
pub(crate) fn update(keyspace: Keyspace, key: Vec<u8>, change: Py<PyAny>) -> Pending {
    Pending::new(async move {
        let mut raised = None;
        let written = keyspace.update(key, |entry| {
            ask(&change, entry).unwrap_or_else(|error| {
                raised = Some(error);
                Change::Keep
            })
        });
        let written = written.await?;
        match raised {
            Some(error) => Err(Failure::from(error)),
            None => Ok(written.map(WrittenFacts::from)),
        }
    })
}

fn ask(change: &Py<PyAny>, entry: &Entry) -> PyResult<Change> {
    let entry = EntryFacts::from(entry.clone());
    let said = block_in_place(|| {
        Python::try_attach(|py| {
            let said = change.call1(py, (entry.into_py_any(py)?,))?;
            said.extract::<Said>(py)
        })
    });
    // If the interpreter is shutting down, the callback cannot run, so leave the key unchanged.
    Ok(said.transpose()?.flatten().map_or(Change::Keep, change_of))
}

fn change_of(said: (Option<Vec<u8>>, Option<u64>)) -> Change {
    match said {
        (None, _) => Change::Delete,
        (Some(value), None) => Change::Put(value.into()),
        (Some(value), Some(ttl_ms)) => Change::PutFor(value.into(), Duration::from_millis(ttl_ms)),
    }
}
