//! Wakes the tasks of event loops.
//!
//! A thread of its own calls them. Whoever wakes a call may hold a lock of its connection, and must not wait for the interpreter
//! with it: the thread that has the interpreter may be waiting for that lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::{Wake, Waker};
use std::thread;

use pyo3::prelude::*;

use crate::runtime::PerProcess;

/// Calls a function of Python's, once.
struct Alarm {
    wake: Py<PyAny>,
    has_rung: AtomicBool,
    bell: Sender<Arc<Self>>,
}

/// The waker of a task that is woken by calling `wake`, on whatever thread.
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
            // The thread hears as long as the process lives.
            drop(self.bell.send(Arc::clone(self)));
        }
    }
}

/// All who have rung meanwhile are woken at once. When the interpreter ends there is nobody left to wake.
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
