//! Metrics and audit log lines for denied requests.

use super::{RejectionCounters, RejectionReason};
use crate::support::log_limiter::LogLimiter;

/// Counts denied requests, and logs missing permissions at a limited rate.
#[derive(Debug, Default)]
pub struct DenialRecorder {
    pub(super) counters: RejectionCounters,
    log_limit: LogLimiter,
}

impl DenialRecorder {
    /// Creates a recorder that counts into `counters`.
    pub fn new(counters: RejectionCounters) -> Self {
        Self {
            counters,
            log_limit: LogLimiter::default(),
        }
    }

    /// Counts one denied request.
    pub fn count(&self, reason: &'static str) {
        self.counters
            .calls
            .get_or_create(&RejectionReason { why: reason })
            .inc();
    }

    /// Records that the caller `who` was denied a request because of a missing permission.
    pub(super) fn record_denial(&self, who: &str, right: &str, keyspace: &str) {
        self.count("PERMISSION_DENIED");
        if let Some(held_back) = self.log_limit.allow() {
            tracing::info!(target: "audit", who, right, keyspace, held_back, "denied");
        }
    }
}
