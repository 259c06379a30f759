//! The statistics of an import, and the summary that is printed when it ends.

use std::time::Instant;

use serde_json::json;

use crate::exit::Failure;
use crate::human_format;
use crate::output_streams::OutputStreams;

/// The reason why an import stopped reading its input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StopReason {
    /// All records were read.
    Complete,
    /// The user interrupted the import.
    Interrupted,
    /// Too many records failed.
    TooManyFailures,
    /// Piped input, which cannot be validated entirely in advance, contained a record that does not
    /// match the detected format. Holds the error message.
    FormatMismatch(String),
}

#[derive(Debug)]
pub(super) struct ImportStats {
    /// The number of records stored, including those stored by earlier runs.
    pub(super) imported: u64,
    /// The number of records stored by earlier runs.
    pub(super) imported_earlier: u64,
    pub(super) failed: u64,
    /// The number of records skipped because their key already existed (`--if-absent`).
    pub(super) skipped: u64,
    pub(super) expired: u64,
    /// The number of records that were skipped because their value is null or the file marks them
    /// as deleted.
    pub(super) excluded: u64,
    started_at: Instant,
}

impl ImportStats {
    pub(super) fn new(imported_earlier: u64) -> Self {
        Self {
            imported: imported_earlier,
            imported_earlier,
            failed: 0,
            skipped: 0,
            expired: 0,
            excluded: 0,
            started_at: Instant::now(),
        }
    }

    pub(super) fn report(&self, out: &mut OutputStreams, end: &StopReason) -> Result<(), Failure> {
        let seconds = self.started_at.elapsed().as_secs_f64();
        let imported = self.imported - self.imported_earlier;
        if out.json {
            out.object(&json!({
                "imported": imported,
                "failed": self.failed,
                "skipped": self.skipped,
                "expired": self.expired,
                "passed_over": self.excluded,
                "resumed_after": self.imported_earlier,
                "complete": *end == StopReason::Complete,
                "seconds": seconds,
            }))?;
            return Ok(());
        }
        let rate = records_per_second(imported, seconds);
        let failed = self.failed;
        let mut line = format!(
            "imported {} in {seconds:.1} s ({rate:.0}/s), {failed} failed",
            human_format::records(imported)
        );
        for (count, label) in [
            (self.skipped, "skipped (key already exists)"),
            (self.expired, "skipped (expired)"),
            (
                self.excluded,
                "skipped (null value, or marked as deleted in the input)",
            ),
        ] {
            if count > 0 {
                line.extend([", ".to_owned(), count.to_string(), format!(" {label}")]);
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
