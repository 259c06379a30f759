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

/// A waker that schedules a Python callback on the waker thread, at most once.
struct Alarm {
    wake: Py<PyAny>,
    has_rung: AtomicBool,
    bell: Sender<Arc<Self>>,
}

/// Returns a `Waker` that wakes a task by calling the Python callback `wake`, which must be
/// callable from any thread.
pub(crate) fn waker(py: Python<'_>, wake: Py<PyAny>) -> PyResult<Waker> {
    static BELL: PerProcess<Sender<Arc<Alarm>>> = PerProcess::new();
    let bell = BELL.get(py, || {
        let (bell, rung) = channel();
        thread::spawn(move || answer(&rung));
        Ok(bell)
    })?;
    Ok(Waker::from(Arc::new(Alarm {
        wake,
        has_rung: AtomicBool::new(false),
        bell,
    })))
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.has_rung.swap(true, Ordering::AcqRel) {
            // The waker thread keeps receiving for the lifetime of the process.
            drop(self.bell.send(Arc::clone(self)));
        }
    }
}

/// Runs the waker thread, which calls all queued callbacks in one acquisition of the GIL. Once the
/// interpreter is shutting down, callbacks are skipped.
fn answer(rung: &Receiver<Arc<Alarm>>) {
    while let Ok(first) = rung.recv() {
        Python::try_attach(|py| {
            for alarm in std::iter::once(first).chain(rung.try_iter()) {
                if let Err(error) = alarm.wake.call0(py) {
                    error.write_unraisable(py, None);
                }
            }
        });
    }
}
