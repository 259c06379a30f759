//! Metrics and audit log lines for denied requests.

use crate::links::log_limit::LogLimit;
use crate::metrics::{Refused, Why};

/// Counts denied requests, and logs missing permissions at a limited rate.
#[derive(Debug, Default)]
pub(crate) struct Denials {
    pub(super) refused: Refused,
    lines: LogLimit,
}

impl Denials {
    pub(crate) fn new(refused: Refused) -> Self {
        Self {
            refused,
            lines: LogLimit::default(),
        }
    }

    pub(crate) fn count(&self, why: &'static str) {
        self.refused.calls.get_or_create(&Why { why }).inc();
    }

    /// Records that the caller `who` was denied a request because of a missing permission.
    pub(super) fn note(&self, who: &str, right: &str, keyspace: &str) {
        self.count("PERMISSION_DENIED");
        if let Some(held_back) = self.lines.allow() {
            tracing::info!(target: "audit", who, right, keyspace, held_back, "denied");
        }
    }
}
