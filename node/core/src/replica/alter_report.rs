//! Limits how often a group repeats its progress report to the control group during an alter (an
//! online change of its keyspace's mode or zones).

use std::mem::Discriminant;

use crate::catalog::GroupReport;
use crate::time::Now;

/// Minimum time between two reports of the same kind, so that a control group without a leader is
/// not flooded.
pub(crate) const REPORT_INTERVAL_MS: u64 = 300;

/// The kind of progress report (`AlterReport`) that a group last sent to the control group, and the
/// time at which it may be repeated.
#[derive(Debug, Default)]
pub(crate) struct LastAlterReport {
    due_ns: u64,
    pub(crate) attempts: usize,
    /// The kind of the last report. A report of another kind is sent immediately.
    kind: Option<Discriminant<GroupReport>>,
}

impl LastAlterReport {
    /// Returns whether `report` is due, and if so records it as sent.
    pub(crate) fn try_record(&mut self, report: &GroupReport, now: Now) -> bool {
        let kind = std::mem::discriminant(report);
        let due = self.kind != Some(kind) || now.mono_ns >= self.due_ns;
        if due {
            self.kind = Some(kind);
            self.due_ns = now.after_ms(REPORT_INTERVAL_MS);
            self.attempts = self.attempts.wrapping_add(1);
        }
        due
    }
}
