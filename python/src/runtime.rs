//! The runtime on which all clients of the process work, and what a forked process has of its parent's: nothing.
//!
//! A fork copies neither the runtime's threads nor the state of the connections. So it makes its own, and leaves the copies alone.

use std::mem;
use std::process;
use std::sync::{Mutex, PoisonError};

use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tokio::runtime::{Builder, Runtime};

/// They carry messages; the work is Python's.
const THREADS: usize = 2;

/// What belongs to the process that made it: a forked one neither uses nor drops it.
pub(crate) struct Own<T> {
    value: Option<T>,
    process: u32,
}

impl<T> Own<T> {
    pub(crate) fn new(value: T) -> Self {
        Self {
            value: Some(value),
            process: process::id(),
        }
    }

    pub(crate) fn get(&self) -> PyResult<&T> {
        self.ours().ok_or_else(forked)
    }

    pub(crate) fn ours(&self) -> Option<&T> {
        self.value.as_ref().filter(|_| self.is_ours())
    }

    pub(crate) fn into_inner(mut self) -> PyResult<T> {
        let value = if self.is_ours() {
            self.value.take()
        } else {
            None
        };
        value.ok_or_else(forked)
    }

    fn is_ours(&self) -> bool {
        self.process == process::id()
    }
}

impl<T> Drop for Own<T> {
    fn drop(&mut self) {
        if !self.is_ours() {
            // Its drop may wait for a thread that is not here.
            mem::forget(self.value.take());
        }
    }
}

fn forked() -> PyErr {
    PyRuntimeError::new_err(
        "this object belongs to the parent process and cannot be used in a forked process: create a new one in this process. This \
         applies to locks, sessions, transactions, snapshot views, scans and watches",
    )
}

/// One for each process, made by the first who asks. It is locked only with the interpreter, which a fork has, too: so no fork finds it locked.
pub(crate) struct PerProcess<T>(Mutex<Option<Own<T>>>);

impl<T: Clone> PerProcess<T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(None))
    }

    pub(crate) fn get(&self, _py: Python<'_>, make: impl FnOnce() -> PyResult<T>) -> PyResult<T> {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(ours) = kept.as_ref().and_then(Own::ours) {
            return Ok(ours.clone());
        }
        kept.insert(Own::new(make()?)).get().cloned()
    }
}

/// It lives as long as the process.
pub(crate) fn runtime(py: Python<'_>) -> PyResult<&'static Runtime> {
    static RUNTIME: PerProcess<&Runtime> = PerProcess::new();
    RUNTIME.get(py, || {
        let mut threads = Builder::new_multi_thread();
        threads.worker_threads(THREADS).thread_name("meridian");
        Ok(Box::leak(Box::new(threads.enable_all().build()?)))
    })
}
