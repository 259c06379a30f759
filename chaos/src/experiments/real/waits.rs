//! The timeout and the poll interval with which the runner waits for the cluster.

use std::time::Duration;

/// How long to wait for every zone to serve a new keyspace, or to serve it again after the faults
/// end.
pub(super) const READY_TIMEOUT: Duration = Duration::from_mins(1);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn error_text(error: impl ToString) -> String {
    error.to_string()
}
