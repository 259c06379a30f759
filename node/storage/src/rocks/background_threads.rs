//! Helpers that start and join the store's background threads, and log the errors of those threads,
//! which have no caller to return them to.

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
