//! The store's background threads: starting, joining, and logging the errors that they have no caller to return to.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::StorageError;

/// Minimum interval between two log lines of one task. A task is retried every second.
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

/// Logs the failures of a task that is retried, at a bounded rate.
pub(super) struct FailureLog {
    task: &'static str,
    logged_at: Option<Instant>,
}

impl FailureLog {
    pub(super) const fn of(task: &'static str) -> Self {
        Self {
            task,
            logged_at: None,
        }
    }

    /// Returns the result of a successful attempt, and logs a failed one.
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
