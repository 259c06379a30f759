//! What was refused to whom: counted, and in the log once in a while.

use crate::links::log_limit::LogLimit;
use crate::metrics::{Refused, Why};

/// See the module.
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

    /// Somebody lacks a right.
    pub(super) fn note(&self, who: &str, right: &str, keyspace: &str) {
        self.count("PERMISSION_DENIED");
        if let Some(held_back) = self.lines.allow() {
            tracing::info!(target: "audit", who, right, keyspace, held_back, "denied");
        }
    }
}
