//! Writes the records of an import to the cluster. It keeps many records in flight, but writes the
//! records of each key in the order of the input.
//!
//! Invariant: a resumed import of a file does not resend records that an earlier run stored, except
//! those that were in flight when that run was killed.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use indicatif::ProgressBar;
use meridian_client::{Client, ErrorKind, Intent};
use serde_json::{Map, Value};

use super::earlier_keys::EarlierKeys;
use super::flow_control::SendWindow;
use super::import_stats::{ImportStats, ImportUnit, StopReason};
use super::import_writes::{
    OutageTimer, PendingWrite, WriteAttemptResult, is_congestion, remaining_ttl,
};
use super::resume::ImportProgress;
use super::sibling_tracker::SiblingTracker;
use super::source::{EntryReceiver, ParsedEntry, RecordParseError};
use crate::args::ImportArgs;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::human_format;
use crate::output_streams::OutputStreams;

const SAVE_INTERVAL: Duration = Duration::from_millis(500);
/// Number of failures after which the import stops, unless `--max-failures` sets another limit.
const DEFAULT_FAILURES_MAX: u64 = 1000;

/// Saves the progress of an import, so that a later run can resume.
pub(super) trait ProgressStore: Send + Sync {
    /// Records that all records through number `last` are finished, except those in `unfinished`.
    fn save(&self, last: u64, unfinished: &BTreeSet<u64>, imported: u64) -> Result<(), Failure>;

    /// Deletes the saved progress, because nothing is left to resume.
    fn remove(&self);
}

/// The records to import, and the progress of earlier runs.
pub(super) struct ImportFeed {
    pub(super) entries: EntryReceiver,
    pub(super) unit: ImportUnit,
    pub(super) prior_progress: ImportProgress,
    pub(super) resume: Option<Box<dyn ProgressStore>>,
    pub(super) bar: ProgressBar,
}

struct ImportWriteOptions {
    if_absent: bool,
    allows_failures: bool,
    failures_max: u64,
}

pub(super) struct ImportRun {
    client: Client,
    entries: EntryReceiver,
    unit: ImportUnit,
    limits: ImportWriteOptions,
    window: SendWindow,
    outage: OutageTimer,
    resume: Option<Box<dyn ProgressStore>>,
    prior_progress: ImportProgress,
    /// The numbers of the records that a resumed import would have to send again: those in flight,
    /// and those that failed with an error that may be temporary.
    unfinished: BTreeSet<u64>,
    /// The highest record number that has been taken from the input.
    last_number: u64,
    /// The keys that have a write in flight. Two records with the same key are never in flight
    /// concurrently, because they could be applied out of order.
    keys_in_flight: HashSet<Bytes>,
    /// The numbers of the records that failed in this run, by key. If a later record with the same
    /// key is stored, it supersedes them, and a resumed import must not retry them and overwrite
    /// it.
    failed_by_key: HashMap<Bytes, Vec<u64>>,
    siblings: SiblingTracker,
    earlier_keys: EarlierKeys,
    /// A write that is waiting for an in-flight write to the same key to finish.
    blocked: Option<PendingWrite>,
    stats: ImportStats,
    bar: ProgressBar,
}

type WriteFuture = BoxFuture<'static, WriteAttemptResult>;

impl ImportRun {
    pub(super) fn new(client: Client, args: &ImportArgs, feed: ImportFeed) -> Self {
        let ImportFeed {
            entries,
            unit,
            prior_progress,
            resume,
            bar,
        } = feed;
        Self {
            client,
            entries,
            unit,
            limits: ImportWriteOptions {
                if_absent: args.if_absent,
                allows_failures: args.max_failures.is_some(),
                failures_max: args.max_failures.unwrap_or(DEFAULT_FAILURES_MAX).max(1),
            },
            window: SendWindow::new(usize::from(args.in_flight)),
            outage: OutageTimer::default(),
            resume,
            unfinished: prior_progress.left.clone(),
            last_number: prior_progress.last,
            keys_in_flight: HashSet::new(),
            failed_by_key: HashMap::new(),
            siblings: SiblingTracker::new(args.if_absent),
            earlier_keys: EarlierKeys::default(),
            blocked: None,
            stats: ImportStats::new(unit, prior_progress.imported),
            bar,
            prior_progress,
        }
    }

    pub(super) async fn transfer(
        &mut self,
        out: &mut OutputStreams,
    ) -> Result<StopReason, Failure> {
        let mut in_flight: FuturesUnordered<WriteFuture> = FuturesUnordered::new();
        let mut ticks = tokio::time::interval(SAVE_INTERVAL);
        let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
        let mut end = None;
        while end.is_none() || !in_flight.is_empty() {
            let can_read = end.is_none() && self.window.has_capacity() && self.blocked.is_none();
            tokio::select! {
                Some(attempt) = in_flight.next() => {
                    let retries_allowed = matches!(end, None | Some(StopReason::Complete));
                    in_flight.extend(self.handle_result(attempt, retries_allowed, out));
                    in_flight.extend(self.send_blocked());
                }
                entry = self.entries.next(), if can_read => match entry {
                    Ok(Some(entry)) => match self.handle_entry(entry, out) {
                        Ok(write) => in_flight.extend(write),
                        Err(message) => end = Some(StopReason::FormatMismatch(message)),
                    },
                    Ok(None) => end = Some(StopReason::Complete),
                    Err(error) => end = Some(StopReason::ReadFailed(error.to_string())),
                },
                _ = ticks.tick() => self.tick()?,
                _ = &mut interrupted, if end.is_none() => end = Some(StopReason::Interrupted),
            }
            if self.stats.failed >= self.limits.failures_max {
                end = end.or(Some(StopReason::TooManyFailures));
            }
            // The import continues past the end of the file while a record is still waiting for its
            // key.
            if end == Some(StopReason::Complete) && in_flight.is_empty() && self.blocked.is_some() {
                in_flight.extend(self.send_blocked());
            }
        }
        self.bar.finish_and_clear();
        Ok(end.unwrap_or(StopReason::Complete))
    }

    /// Handles one entry of the input: sends its record, queues the record behind an in-flight
    /// write to the same key, skips it, or reports it as malformed.
    ///
    /// Returns an error, which stops the import, if the entry indicates that the file does not have
    /// the detected format.
    fn handle_entry(
        &mut self,
        entry: ParsedEntry,
        out: &mut OutputStreams,
    ) -> Result<Option<WriteFuture>, String> {
        let number = entry.number;
        let is_repeated =
            matches!(&entry.record, Ok(Some(record)) if self.earlier_keys.add(&record.key));
        if self.prior_progress.is_done(number) {
            return Ok(None);
        }
        if let Err(RecordParseError::File(ambiguity)) = &entry.record
            && !self.limits.allows_failures
        {
            return Err(self.unit.locate(number, &ambiguity.message));
        }
        self.last_number = self.last_number.max(number);
        match entry.record {
            Ok(Some(record)) if remaining_ttl(&record) == Some(Duration::ZERO) => {
                self.stats.expired += 1;
                self.siblings.on_expired(&record);
                let deletes = is_repeated && record.replaces_key() && !self.limits.if_absent;
                Ok(deletes
                    .then(|| self.enqueue(PendingWrite::delete(number, record)))
                    .flatten())
            }
            Ok(Some(record)) => Ok(self.enqueue(PendingWrite::new(number, record, Intent::Blind))),
            Ok(None) => {
                self.stats.excluded += 1;
                Ok(None)
            }
            Err(error) => {
                self.unfinished.remove(&number);
                self.report_failure(out, number, "MALFORMED", error.message());
                Ok(None)
            }
        }
    }

    fn enqueue(&mut self, pending: PendingWrite) -> Option<WriteFuture> {
        self.unfinished.insert(pending.number);
        self.blocked = Some(pending);
        self.send_blocked()
    }

    /// Sends the record that is waiting for an earlier write to the same key, unless that write is
    /// still in flight.
    fn send_blocked(&mut self) -> Option<WriteFuture> {
        let record = &self.blocked.as_ref()?.record;
        if !self.keys_in_flight.insert(record.key.clone()) {
            return None;
        }
        let mut pending = self.blocked.take()?;
        let (number, record) = (pending.number, &pending.record);
        if record.part > 1
            && let Some(failed) = self.failed_by_key.get_mut(&record.key)
        {
            // A retry of the map's first part would delete this one, so it must be retried too.
            failed.push(number);
            self.stats.failed += 1;
            self.keys_in_flight.remove(&record.key);
            return None;
        }
        let is_resumed = number <= self.prior_progress.last;
        if !pending.is_delete {
            pending.intent = self.siblings.intent(record, is_resumed);
        }
        Some(self.send(pending))
    }

    fn send(&mut self, pending: PendingWrite) -> WriteFuture {
        let reservation = self.window.reserve(pending.size());
        pending.attempt(self.client.clone(), reservation)
    }

    /// Handles the result of a write attempt. Returns the next attempt if the write is retried.
    fn handle_result(
        &mut self,
        attempt: WriteAttemptResult,
        retries_allowed: bool,
        out: &mut OutputStreams,
    ) -> Option<WriteFuture> {
        let WriteAttemptResult {
            pending,
            reservation,
            latency,
            result,
        } = attempt;
        match &result {
            Err(error) if is_congestion(error) => self.window.on_congestion(reservation),
            Ok(()) | Err(_) => self.window.on_response(reservation, latency),
        }
        let Err(error) = result else {
            self.on_stored(&pending);
            return None;
        };
        let awaits_recovery = self.outage.can_keep_waiting(&error, Instant::now());
        if retries_allowed && (awaits_recovery || pending.can_retry(&error)) {
            return Some(self.send(pending.into_retry(&error)));
        }
        let (number, key) = (pending.number, pending.record.key);
        self.keys_in_flight.remove(&key);
        if self.limits.if_absent && error.kind() == ErrorKind::ConditionNotMet {
            self.unfinished.remove(&number);
            self.stats.skipped += 1;
            return None;
        }
        let reason = format!(
            "{}: {}",
            human_format::text(&key),
            human_format::error(&error)
        );
        if error.kind() == ErrorKind::InvalidArgument {
            self.unfinished.remove(&number);
        } else {
            self.failed_by_key.entry(key).or_default().push(number);
        }
        self.report_failure(out, number, error.reason(), &reason);
        None
    }

    fn on_stored(&mut self, pending: &PendingWrite) {
        self.outage.on_stored(pending);
        let key = &pending.record.key;
        self.keys_in_flight.remove(key);
        self.unfinished.remove(&pending.number);
        self.siblings.on_stored(key);
        // A record without siblings is the key's entire state, so earlier failed records of the key
        // no longer need a retry.
        if pending.record.sibling.1 <= 1 && pending.record.part <= 1 {
            for superseded in self.failed_by_key.remove(key).unwrap_or_default() {
                self.unfinished.remove(&superseded);
            }
        }
        let is_counted = self.unit != ImportUnit::Key || pending.record.part <= 1;
        self.stats.imported += u64::from(is_counted && !pending.is_delete);
    }

    fn report_failure(
        &mut self,
        out: &mut OutputStreams,
        number: u64,
        reason: &str,
        message: &str,
    ) {
        if let Some(failure) = self.stats.count_failure(number, reason, message) {
            self.bar.suspend(|| failure.print(out));
        }
    }

    fn tick(&self) -> Result<(), Failure> {
        self.bar.set_position(self.entries.position());
        self.bar
            .set_message(self.unit.pluralize(self.stats.imported));
        self.save_progress()
    }

    fn save_progress(&self) -> Result<(), Failure> {
        let Some(resume) = &self.resume else {
            return Ok(());
        };
        resume.save(self.last_number, &self.unfinished, self.stats.imported)
    }

    /// Prints the summary, with `details` as further fields of its JSON form, and saves or deletes the progress.
    pub(super) fn report(
        &self,
        out: &mut OutputStreams,
        end: StopReason,
        details: Map<String, Value>,
    ) -> CommandResult {
        let finished = end == StopReason::Complete && self.unfinished.is_empty();
        match &self.resume {
            Some(resume) if finished => resume.remove(),
            Some(_) | None => self.save_progress()?,
        }
        self.stats.report(out, &end, details)?;
        if !finished && self.resume.is_some() {
            let left = self.unfinished.len();
            out.hint(
                &if end == StopReason::Complete && self.unit != ImportUnit::Key {
                    let left =
                        human_format::pluralize(left, "record that was", "records that were");
                    format!("run the same command again to retry only the {left} not imported")
                } else {
                    "run the same command again to resume the import".to_owned()
                },
            );
        }
        match end {
            StopReason::Complete if self.stats.failed == 0 => Ok(CommandStatus::Success),
            StopReason::Complete => Err(Failure::some_failed()),
            StopReason::ReadFailed(message) => Err(Failure::other(message)),
            StopReason::Interrupted => Err(Failure::other("the import was interrupted")),
            StopReason::TooManyFailures => Err(Failure::other(
                "the import stopped because too many records failed; fix the reported errors or raise --max-failures",
            )),
            StopReason::FormatMismatch(message) => Err(Failure::other(format!(
                "the import stopped at a record that it cannot read (the records before it were imported): {message}"
            ))),
        }
    }
}
