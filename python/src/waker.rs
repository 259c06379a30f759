//! Wakes Python event loop tasks from Rust.
//!
//! A dedicated thread calls the Python wake callbacks. The thread that triggers a wake-up may hold
//! a lock of its connection, so it must not wait for the GIL: the thread that holds the GIL may be
//! waiting for that lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::{Wake, Waker};
use std::thread;

use pyo3::prelude::*;

use crate::runtime::PerProcess;

/// A waker that queues a Python callback, at most once, for the dedicated thread that runs such
/// callbacks.
struct CallbackWaker {
    wake: Py<PyAny>,
    is_woken: AtomicBool,
    queue: Sender<Arc<Self>>,
}

/// Returns a `Waker` that wakes a task by calling the Python callback `wake`, which must be
/// callable from any thread.
pub(crate) fn waker(py: Python<'_>, wake: Py<PyAny>) -> PyResult<Waker> {
    static QUEUE: PerProcess<Sender<Arc<CallbackWaker>>> = PerProcess::new();
    let queue = QUEUE.get(py, || {
        let (queue, receiver) = channel();
        thread::spawn(move || run_callbacks(&receiver));
        Ok(queue)
    })?;
    Ok(Waker::from(Arc::new(CallbackWaker {
        wake,
        is_woken: AtomicBool::new(false),
        queue,
    })))
}

impl Wake for CallbackWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_woken.swap(true, Ordering::AcqRel) {
            // The waker thread keeps receiving for the lifetime of the process.
            drop(self.queue.send(Arc::clone(self)));
        }
    }
}

/// Runs the thread that wakes Python tasks. It calls all queued callbacks in one acquisition of the
/// GIL. Once the interpreter is shutting down, callbacks are skipped.
fn run_callbacks(receiver: &Receiver<Arc<CallbackWaker>>) {
    while let Ok(first) = receiver.recv() {
        Python::try_attach(|py| {
            for queued in std::iter::once(first).chain(receiver.try_iter()) {
                if let Err(error) = queued.wake.call0(py) {
                    error.write_unraisable(py, None);
                }
            }
        });
    }
}
