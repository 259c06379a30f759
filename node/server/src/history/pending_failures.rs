//! Tells failed requests from failed attempts that the client retries.
//!
//! A node sees attempts, not requests. It keeps a failed attempt for [`RETRY_WINDOW`], and counts it as
//! a retry if another attempt of the same request completes in that time. A write is recognized by its
//! op id, and a read by its key. A request that a client tries on several nodes counts on each node
//! on which it failed.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use meridian_core::ids::KeyspaceId;

use crate::limits::{DEADLINE_DEFAULT, HISTORY_FAILURES_MAX};

/// How long a failed attempt waits for a retry. A client with the default deadline has given up by then.
pub(super) const RETRY_WINDOW: Duration = DEADLINE_DEFAULT;

/// A request whose latest attempt has failed.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingFailure {
    pub(super) keyspace: KeyspaceId,
    pub(super) is_write: bool,
    pub(super) reason: &'static str,
    /// When the first attempt arrived.
    pub(super) started: Instant,
    /// The time since `started` that the request counts as having taken.
    pub(super) latency: Duration,
    /// When the failure becomes final.
    pub(super) due: Instant,
}

/// The failed requests that may still be retried, by a hash that identifies the request.
#[derive(Debug, Default)]
pub(super) struct PendingFailures(HashMap<u64, PendingFailure>);

impl PendingFailures {
    /// Removes and returns the failure of an earlier attempt of a request. `id` is not called while
    /// there are no failures.
    pub(super) fn take(&mut self, id: impl FnOnce() -> u64) -> Option<PendingFailure> {
        if self.0.is_empty() {
            return None;
        }
        self.0.remove(&id())
    }

    /// Keeps `failure` until it is due. Returns it if there is no capacity left.
    pub(super) fn defer(&mut self, id: u64, failure: PendingFailure) -> Option<PendingFailure> {
        if self.0.len() >= HISTORY_FAILURES_MAX {
            return Some(failure);
        }
        self.0.insert(id, failure)
    }

    /// Removes and returns the failures that were not retried in time.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<PendingFailure> {
        let due = self.0.extract_if(|_, failure| failure.due <= now);
        due.map(|(_, failure)| failure).collect()
    }
}
