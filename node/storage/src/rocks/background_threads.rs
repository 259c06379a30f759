//! Helpers that start and join the store's background threads, and log the errors of those threads,
//! which have no caller to return them to.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::StorageError;

/// The minimum interval between two logged failures of one background task, which may be retried as
/// often as every second.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Starts a named thread.
pub(super) fn spawn(
    name: &str,
    run: impl FnOnce() + Send + 'static,
) -> Result<JoinHandle<()>, StorageError> {
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(run);
    thread.map_err(|error| StorageError::Io {
        detail: format!("cannot start thread {name}: {error}"),
    })
}

/// Waits for a thread to end.
pub(super) fn join(thread: JoinHandle<()>) {
    if thread.join().is_err() {
        tracing::error!("a background thread of the store panicked");
    }
}

/// A handle to a thread that works at intervals. Dropping the handle stops the thread.
pub(super) struct PeriodicThread {
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// A function that waits for a duration, and returns `true` if the thread should stop instead.
pub(super) type WaitForStop<'a> = &'a dyn Fn(Duration) -> bool;

impl PeriodicThread {
    pub(super) fn start(
        name: &str,
        run: impl FnOnce(WaitForStop<'_>) + Send + 'static,
    ) -> Result<Self, StorageError> {
        let (stop, stopped) = channel();
        let thread = spawn(name, move || {
            run(&|duration| stopped.recv_timeout(duration) != Err(RecvTimeoutError::Timeout));
        })?;
        Ok(Self {
            stop: Some(stop),
            thread: Some(thread),
        })
    }
}

impl Drop for PeriodicThread {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            join(thread);
        }
    }
}

/// A rate-limited logger for the failures of a task that is retried.
pub(super) struct FailureLog {
    task: &'static str,
    logged_at: Option<Instant>,
}

impl FailureLog {
    pub(super) const fn new(task: &'static str) -> Self {
        Self {
            task,
            logged_at: None,
        }
    }

    /// Returns the value of a successful attempt. For a failed attempt, logs the error (subject to
    /// the rate limit) and returns `None`.
    pub(super) fn check<T>(&mut self, result: Result<T, StorageError>) -> Option<T> {
        if let Err(error) = &result
            && self.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL)
        {
            self.logged_at = Some(Instant::now());
            tracing::error!(%error, "{} failed and will be retried", self.task);
        }
        result.ok()
    }
}
