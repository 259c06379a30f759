//! Wakes Python event loop tasks from Rust.
//!
//! A wake-up records the task's id and writes to a socket that the event loop watches. The thread that
//! triggers it never calls Python. It may hold a lock for which the holder of the GIL waits, and it keeps
//! running while the interpreter shuts down.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Wake, Waker};

use pyo3::prelude::*;

/// The wake-ups of the tasks of one event loop.
#[pyclass(frozen, module = "meridian._native")]
pub(crate) struct Wakeups(Arc<WakeupQueue>);

/// Invariant: while `tasks` is locked by no thread, the socket holds one byte if there are tasks, and none otherwise.
struct WakeupQueue {
    tasks: Mutex<BTreeSet<u64>>,
    reader: UnixStream,
    writer: UnixStream,
}

struct TaskWaker {
    task: u64,
    /// A waker can outlive its event loop, and must not keep the sockets open.
    queue: Weak<WakeupQueue>,
}

#[pymethods]
impl Wakeups {
    #[new]
    fn new() -> io::Result<Self> {
        let (reader, writer) = UnixStream::pair()?;
        Ok(Self(Arc::new(WakeupQueue {
            tasks: Mutex::default(),
            reader,
            writer,
        })))
    }

    /// Returns a file descriptor that is readable while there are tasks to take.
    fn fileno(&self) -> RawFd {
        self.0.reader.as_raw_fd()
    }

    /// Removes and returns the ids of the tasks that can make progress.
    fn take(&self) -> io::Result<BTreeSet<u64>> {
        let mut tasks = self.0.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        if !tasks.is_empty() {
            (&self.0.reader).read_exact(&mut [0])?;
        }
        Ok(std::mem::take(&mut *tasks))
    }
}

impl Wakeups {
    /// Returns a `Waker` for the task with the id `task`.
    pub(crate) fn waker(&self, task: u64) -> Waker {
        let queue = Arc::downgrade(&self.0);
        Waker::from(Arc::new(TaskWaker { task, queue }))
    }
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let Some(queue) = self.queue.upgrade() else {
            return;
        };
        let mut tasks = queue.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        // The socket is empty, so the write can fail only if the program has closed its descriptor.
        if !tasks.is_empty() || (&queue.writer).write_all(&[0]).is_ok() {
            tasks.insert(self.task);
        }
    }
}
