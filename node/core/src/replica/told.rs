//! The last report that a group sent to the control group during an alter of its keyspace.

use std::mem::Discriminant;

use crate::catalog::AlterReport;
use crate::time::Now;

/// Between two reports of a group: a control group without a leader is not to be flooded.
pub(crate) const REPORT_MS: u64 = 300;

/// What a group has told of an alter.
#[derive(Debug, Default)]
pub(crate) struct Told {
    due_ns: u64,
    pub(crate) attempts: usize,
    /// What it told last: something else is told at once.
    last: Option<Discriminant<AlterReport>>,
}

impl Told {
    /// Whether it is time to tell this, and notes that it is told.
    pub(crate) fn is_due(&mut self, report: &AlterReport, now: Now) -> bool {
        let kind = std::mem::discriminant(report);
        let due = self.last != Some(kind) || now.mono_ns >= self.due_ns;
        if due {
            self.last = Some(kind);
            self.due_ns = now.after_ms(REPORT_MS);
            self.attempts = self.attempts.wrapping_add(1);
        }
        due
    }
}
