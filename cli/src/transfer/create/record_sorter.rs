//! The first phase of `kv import --create`, which checks the parsed records and passes them to the sort.

use std::io;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use meridian_client::Intent;

use super::run_file::{RunWriter, SortedRuns};
use super::sort_record::{self, WriteKind};
use crate::exit::Failure;
use crate::transfer::import_stats::{FailedRecord, ImportStats, ImportUnit};
use crate::transfer::import_writes::remaining_ttl;
use crate::transfer::records::{NAME_BYTES_MAX, Record};
use crate::transfer::sibling_tracker::SiblingTracker;
use crate::transfer::source::{EntrySink, ParsedEntry};

pub(super) struct RecordSorter {
    writer: RunWriter,
    unit: ImportUnit,
    /// The number of failed records at which the import stops. With `None`, the first one rejects the input.
    failures_max: Option<u64>,
    siblings: SiblingTracker,
    stats: ImportStats,
    failures: Vec<FailedRecord>,
}

pub(super) struct SortOutcome {
    pub(super) runs: Result<SortedRuns, Failure>,
    pub(super) stats: ImportStats,
    /// The failed records that are reported individually.
    pub(super) failures: Vec<FailedRecord>,
}

impl RecordSorter {
    pub(super) fn new(writer: RunWriter, unit: ImportUnit, failures_max: Option<u64>) -> Self {
        Self {
            writer,
            unit,
            failures_max,
            siblings: SiblingTracker::new(false),
            stats: ImportStats::new(unit, 0),
            failures: Vec::new(),
        }
    }

    /// Sorts the entries that `read` passes to its argument. Blocks until then, or until `is_cancelled` is set.
    pub(super) fn sort(
        mut self,
        read: impl FnOnce(&mut EntrySink<'_>) -> io::Result<()>,
        is_cancelled: &AtomicBool,
    ) -> SortOutcome {
        let mut added = Ok(());
        let read = read(&mut |entry| {
            added = if is_cancelled.load(Ordering::Relaxed) {
                Err(Failure::other("the import was interrupted"))
            } else {
                self.add(entry)
            };
            match added {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            }
        });

        let read = read.map_err(|error| Failure::other(error.to_string()));
        SortOutcome {
            runs: added.and(read).and_then(|()| self.writer.finish()),
            stats: self.stats,
            failures: self.failures,
        }
    }

    fn add(&mut self, entry: ParsedEntry) -> Result<(), Failure> {
        match entry.record {
            Ok(Some(record)) if remaining_ttl(&record) == Some(Duration::ZERO) => {
                self.stats.expired += 1;
                self.siblings.on_expired(&record);
                if record.replaces_key() && record.key.len() <= NAME_BYTES_MAX {
                    let key_only = Record {
                        value: Bytes::new(),
                        fields: None,
                        members: None,
                        ..record
                    };
                    self.writer.push(&key_only, WriteKind::Delete)?;
                }
            }
            Ok(Some(record)) => {
                let kind = self.write_kind(&record);
                if let Err(invalid) = sort_record::check(&record) {
                    return self.fail(entry.number, invalid.reason, &invalid.message);
                }
                self.writer.push(&record, kind)?;
                self.stats.imported += 1;
            }
            Ok(None) => self.stats.excluded += 1,
            Err(error) => return self.fail(entry.number, "MALFORMED", error.message()),
        }
        Ok(())
    }

    /// Returns the effect of the write that an import by puts would send for `record`.
    fn write_kind(&mut self, record: &Record) -> WriteKind {
        let is_collection = record.fields.is_some() || record.members.is_some();
        let intent = self.siblings.intent(record, false);
        if matches!(intent, Intent::Context(_)) {
            WriteKind::Addition
        } else if intent == Intent::Blind && !is_collection {
            WriteKind::Put
        } else {
            WriteKind::Overwrite
        }
    }

    fn fail(&mut self, number: u64, reason: &str, message: &str) -> Result<(), Failure> {
        let Some(failures_max) = self.failures_max else {
            return Err(Failure::other(format!(
                "nothing was imported: {}; correct the record, or use --max-failures N to report such records and import the others",
                self.unit.locate(number, message)
            )));
        };

        self.failures
            .extend(self.stats.count_failure(number, reason, message));
        if self.stats.failed >= failures_max {
            return Err(Failure::other(
                "nothing was imported because too many records failed; fix the reported errors or raise --max-failures",
            ));
        }
        Ok(())
    }
}
