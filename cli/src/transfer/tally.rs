//! The statistics of an import, and the summary that is printed when it ends.

use std::time::Instant;

use serde_json::json;

use crate::exit::Failure;
use crate::human;
use crate::out::Out;

/// The reason why an import stopped reading its input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// All records were read.
    Complete,
    /// The user interrupted the import.
    Interrupted,
    /// Too many records failed.
    TooManyFailures,
    /// A stream contained a record that does not match the detected format. Holds the error
    /// message.
    NotUnderstood(String),
}

#[derive(Debug)]
pub(super) struct Tally {
    /// The number of records stored, including those stored by earlier runs.
    pub(super) imported: u64,
    /// The number of records stored by earlier runs.
    pub(super) before: u64,
    pub(super) failed: u64,
    /// The number of records skipped because their key already existed (`--if-absent`).
    pub(super) skipped: u64,
    pub(super) expired: u64,
    /// The number of records that the options exclude: those with a null value or marked as
    /// deleted.
    pub(super) passed: u64,
    begun: Instant,
}

impl Tally {
    pub(super) fn new(before: u64) -> Self {
        Self {
            imported: before,
            before,
            failed: 0,
            skipped: 0,
            expired: 0,
            passed: 0,
            begun: Instant::now(),
        }
    }

    pub(super) fn report(&self, out: &mut Out, end: &End) -> Result<(), Failure> {
        let seconds = self.begun.elapsed().as_secs_f64();
        let imported = self.imported - self.before;
        if out.json {
            out.object(&json!({
                "imported": imported,
                "failed": self.failed,
                "skipped": self.skipped,
                "expired": self.expired,
                "passed_over": self.passed,
                "resumed_after": self.before,
                "complete": *end == End::Complete,
                "seconds": seconds,
            }))?;
            return Ok(());
        }
        let rate = records_per_second(imported, seconds);
        let failed = self.failed;
        let mut line = format!(
            "imported {} in {seconds:.1} s ({rate:.0}/s), {failed} failed",
            human::records(imported)
        );
        for (count, what) in [
            (self.skipped, "skipped (key already exists)"),
            (self.expired, "skipped (expired)"),
            (
                self.passed,
                "skipped (null value, or marked as deleted in the input)",
            ),
        ] {
            if count > 0 {
                line.extend([", ".to_owned(), count.to_string(), format!(" {what}")]);
            }
        }
        out.line(&line)?;
        Ok(())
    }
}

fn records_per_second(records: u64, seconds: f64) -> f64 {
    let records = u32::try_from(records).unwrap_or(u32::MAX);
    f64::from(records) / seconds.max(0.001)
}
