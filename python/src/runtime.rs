//! The Tokio runtime that all clients in a process share, and wrappers that keep a forked process
//! from using its parent's objects.
//!
//! A fork copies neither the runtime's threads nor the state of the connections. A forked process
//! therefore creates its own runtime and connections, and never touches the inherited copies.

use std::mem;
use std::process;
use std::sync::{Mutex, PoisonError};

use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tokio::runtime::{Builder, Runtime};

/// Number of runtime worker threads. Few are needed, because they only transfer messages and
/// Python's threads do the remaining work.
const WORKER_THREADS: usize = 2;

/// A value that belongs to the process that created it. A forked process neither uses nor drops the
/// value.
pub(crate) struct ProcessLocal<T> {
    value: Option<T>,
    owner_pid: u32,
}

impl<T> ProcessLocal<T> {
    pub(crate) fn new(value: T) -> Self {
        Self {
            value: Some(value),
            owner_pid: process::id(),
        }
    }

    pub(crate) fn get(&self) -> PyResult<&T> {
        self.local().ok_or_else(forked_error)
    }

    pub(crate) fn local(&self) -> Option<&T> {
        self.value.as_ref().filter(|_| self.is_local())
    }

    pub(crate) fn into_inner(mut self) -> PyResult<T> {
        let value = if self.is_local() {
            self.value.take()
        } else {
            None
        };
        value.ok_or_else(forked_error)
    }

    fn is_local(&self) -> bool {
        self.owner_pid == process::id()
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if !self.is_local() {
            // Dropping the value could wait for a thread that does not exist in this process.
            mem::forget(self.value.take());
        }
    }
}

fn forked_error() -> PyErr {
    PyRuntimeError::new_err(
        "this object belongs to the parent process and cannot be used in a forked process: create a new one in this process. This \
         applies to locks, sessions, transactions, snapshot views, scans and watches",
    )
}

/// A value that is created lazily, once in each process.
///
/// The mutex is locked only while the GIL is held. A thread that forks also holds the GIL, so a
/// forked process never inherits a locked mutex.
pub(crate) struct PerProcess<T>(Mutex<Option<ProcessLocal<T>>>);

impl<T: Clone> PerProcess<T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(None))
    }

    pub(crate) fn get(&self, _py: Python<'_>, create: impl FnOnce() -> PyResult<T>) -> PyResult<T> {
        let mut slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(value) = slot.as_ref().and_then(ProcessLocal::local) {
            return Ok(value.clone());
        }
        slot.insert(ProcessLocal::new(create()?)).get().cloned()
    }
}

/// Returns the runtime of this process, creating it on first use. It is never shut down.
pub(crate) fn runtime(py: Python<'_>) -> PyResult<&'static Runtime> {
    static RUNTIME: PerProcess<&Runtime> = PerProcess::new();
    RUNTIME.get(py, || {
        let mut builder = Builder::new_multi_thread();
        builder
            .worker_threads(WORKER_THREADS)
            .thread_name("meridian");
        Ok(Box::leak(Box::new(builder.enable_all().build()?)))
    })
}
