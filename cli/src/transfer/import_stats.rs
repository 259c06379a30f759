//! The statistics of an import, and the summary that is printed when it ends.

use std::time::Instant;

use az::SaturatingAs;
use serde_json::{Map, Value, json};

use crate::exit::Failure;
use crate::human_format;
use crate::output_streams::OutputStreams;

/// Maximum number of failures that are reported individually. Further failures are only counted.
const REPORTED_FAILURES_MAX: u64 = 50;

/// The unit in which an import counts its input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ImportUnit {
    /// The records of a file. `position` is the word for a position in it: "line" or "record".
    Record { position: &'static str },
    /// The keys of a Redis, of which a large one takes several records.
    Key,
}

impl ImportUnit {
    pub(super) fn pluralize(self, count: u64) -> String {
        match self {
            Self::Record { .. } => human_format::records(count),
            Self::Key => human_format::keys(count),
        }
    }

    /// Prefixes a message about the record `number` with its position, if the input has positions.
    pub(super) fn locate(self, number: u64, message: &str) -> String {
        match self {
            Self::Record { position } => format!("{position} {number}: {message}"),
            Self::Key => message.to_owned(),
        }
    }
}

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
    /// The input could not be read to its end. Holds the error message.
    ReadFailed(String),
}

/// A record that was not imported.
pub(super) struct FailedRecord {
    reason: String,
    message: String,
}

impl FailedRecord {
    pub(super) fn print(&self, out: &mut OutputStreams) {
        if out.json {
            out.note(&crate::json::local_error(&self.reason, &self.message).to_string());
        } else {
            out.note(&self.message);
        }
    }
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
    /// The number of records that were skipped because their value is null, the file marks them
    /// as deleted, or they belong to another Redis database.
    pub(super) excluded: u64,
    unit: ImportUnit,
    started_at: Instant,
}

impl ImportStats {
    pub(super) fn new(unit: ImportUnit, imported_earlier: u64) -> Self {
        Self {
            imported: imported_earlier,
            imported_earlier,
            failed: 0,
            skipped: 0,
            expired: 0,
            excluded: 0,
            unit,
            started_at: Instant::now(),
        }
    }

    /// Counts the failure of the record `number`. Returns it if it is among those that are reported individually.
    pub(super) fn count_failure(
        &mut self,
        number: u64,
        reason: &str,
        message: &str,
    ) -> Option<FailedRecord> {
        self.failed += 1;
        (self.failed <= REPORTED_FAILURES_MAX).then(|| FailedRecord {
            reason: reason.to_owned(),
            message: self.unit.locate(number, message),
        })
    }

    pub(super) fn report(
        &self,
        out: &mut OutputStreams,
        end: &StopReason,
        details: Map<String, Value>,
    ) -> Result<(), Failure> {
        let seconds = self.started_at.elapsed().as_secs_f64();
        let imported = self.imported - self.imported_earlier;
        if out.json {
            let mut summary = json!({
                "imported": imported,
                "failed": self.failed,
                "skipped": self.skipped,
                "expired": self.expired,
                "passed_over": self.excluded,
                "resumed_after": self.imported_earlier,
                "complete": *end == StopReason::Complete,
                "seconds": seconds,
            });
            if let Some(fields) = summary.as_object_mut() {
                fields.extend(details);
            }
            out.object(&summary)?;
            return Ok(());
        }
        let rate = records_per_second(imported, seconds);
        let failed = self.failed;
        let mut line = format!(
            "imported {} in {seconds:.1} s ({rate:.0}/s), {failed} failed",
            self.unit.pluralize(imported)
        );
        for (count, label) in [
            (self.skipped, "skipped (key already exists)"),
            (self.expired, "skipped (expired)"),
            (
                self.excluded,
                "skipped (null value, marked as deleted, or in another database)",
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
    let records = records.saturating_as::<u32>();
    f64::from(records) / seconds.max(0.001)
}
