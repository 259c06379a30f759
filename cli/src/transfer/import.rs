//! The `kv import` command. It keeps many records in flight, but writes the records of each key in
//! file order.
//!
//! Invariant: a resumed import does not resend records that an earlier run stored, except those
//! that were in flight when that run was killed.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use indicatif::ProgressBar;
use meridian_client::{Client, DEFAULT_KEYSPACE, ErrorKind};

use super::pace::Pace;
use super::records::Record;
use super::resume::{ImportProgress, Input, Place, ResumeFile, is_stream};
use super::sending::{Outage, Sending, Sent, is_trouble, time_left};
use super::siblings::Siblings;
use super::source::{Entries, Entry, Fault, Source};
use super::tally::{End, Tally};
use super::{choosing, preview};
use crate::app::App;
use crate::args::ImportArgs;
use crate::exit::{Done, Failure, Outcome};
use crate::out::Out;
use crate::{human, json as shapes};

const SAVE_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of failures that are reported individually. Further failures are only counted.
const FAILURES_SHOWN_MAX: u64 = 50;
/// Number of failures after which the import stops, unless `--max-failures` sets another limit.
const FAILURES_MAX: u64 = 1000;

pub(crate) async fn run(app: &mut App<'_>, args: ImportArgs) -> Outcome {
    let (source, args) = choosing::source(app, args).await?;
    if args.preview {
        return preview::show(app, &source);
    }
    preview::announce(app, &source);
    let mut import = Import::new(app, &args, source).await?;
    let end = import.transfer(app.out).await?;
    import.bar.finish_and_clear();
    import.report(app.out, end)
}

struct Limits {
    if_absent: bool,
    is_tolerant: bool,
    failures: u64,
}

struct Import {
    client: Client,
    entries: Entries,
    /// The word that messages use for a position in the file: "line" or "record".
    place: &'static str,
    limits: Limits,
    pace: Pace,
    outage: Outage,
    input: Input,
    resume: Option<ResumeFile>,
    earlier: ImportProgress,
    /// The numbers of the records that are in flight, or that failed with an error that a later run
    /// may not get.
    unfinished: BTreeSet<u64>,
    /// The highest record number that has been taken from the input.
    last: u64,
    /// The keys that have a write in flight. Two records with the same key are never in flight
    /// concurrently, because they could be applied out of order.
    keys: HashSet<Bytes>,
    /// The numbers of the records that failed in this run, by key. If a later record with the same
    /// key is stored, it supersedes them, and a resumed import must not retry them and overwrite
    /// it.
    failed_of: HashMap<Bytes, Vec<u64>>,
    siblings: Siblings,
    /// A record, with its number, that is waiting for an in-flight write to the same key to finish.
    held: Option<(u64, Record)>,
    tally: Tally,
    bar: ProgressBar,
}

type Storing = BoxFuture<'static, Sent>;

impl Import {
    async fn new(app: &mut App<'_>, args: &ImportArgs, source: Source) -> Result<Self, Failure> {
        let keyspace = app.settings.keyspace.as_deref().unwrap_or(DEFAULT_KEYSPACE);
        let keyspace = keyspace.to_owned();
        let client = app.client().await?;
        let place = Place::of(&client, &keyspace).await?;
        let input = match std::fs::metadata(&args.file) {
            Ok(metadata) if !is_stream(&args.file) => {
                Input::of(&metadata, place, format!("{:?}", source.shape))
            }
            Ok(_) | Err(_) => Input::default(),
        };
        let resume = ResumeFile::at(args.resume_file.as_deref(), &args.file, ".kv-import");
        let kept = resume.as_ref().filter(|_| !args.restart);
        let kept: Option<ImportProgress> = kept.and_then(ResumeFile::load);
        let earlier = kept.filter(|kept| kept.input == input).unwrap_or_default();
        let place = source.shape.place();
        if earlier.last > 0 {
            let (last, left) = (earlier.last, earlier.left.len());
            app.out.hint(&format!(
                "resuming the import after {place} {last} of the input; also retrying {} not confirmed \
                 as imported",
                human::counted(left, "earlier record that was", "earlier records that were")
            ));
        }
        let is_kept =
            |resume: &ResumeFile| args.resume_file.is_some() || resume.save(&earlier).is_ok();
        let resume = resume.filter(is_kept);
        let size = (input.bytes > 0).then_some(input.bytes);
        Ok(Self {
            client,
            entries: source.entries()?,
            place,
            limits: Limits {
                if_absent: args.if_absent,
                is_tolerant: args.max_failures.is_some(),
                failures: args.max_failures.unwrap_or(FAILURES_MAX).max(1),
            },
            pace: Pace::new(usize::from(args.in_flight)),
            outage: Outage::default(),
            input,
            resume,
            unfinished: earlier.left.clone(),
            last: earlier.last,
            keys: HashSet::new(),
            failed_of: HashMap::new(),
            siblings: Siblings::new(args.if_absent),
            held: None,
            tally: Tally::new(earlier.imported),
            bar: super::progress_bar(app.out, size),
            earlier,
        })
    }

    async fn transfer(&mut self, out: &mut Out) -> Result<End, Failure> {
        let mut in_flight: FuturesUnordered<Storing> = FuturesUnordered::new();
        let mut ticks = tokio::time::interval(SAVE_INTERVAL);
        let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
        let mut end = None;
        while end.is_none() || !in_flight.is_empty() {
            let reading = end.is_none() && self.pace.has_room() && self.held.is_none();
            tokio::select! {
                Some(sent) = in_flight.next() => {
                    let goes_on = matches!(end, None | Some(End::Complete));
                    in_flight.extend(self.settle(sent, goes_on, out));
                    in_flight.extend(self.release());
                }
                entry = self.entries.next(), if reading => match entry {
                    Ok(Some(entry)) => match self.take(entry, out) {
                        Ok(storing) => in_flight.extend(storing),
                        Err(why) => end = Some(End::NotUnderstood(why)),
                    },
                    Ok(None) => end = Some(End::Complete),
                    Err(error) => return Err(Failure::other(format!("cannot read the import file: {error}"))),
                },
                _ = ticks.tick() => self.tick()?,
                _ = &mut interrupted, if end.is_none() => end = Some(End::Interrupted),
            }
            if self.tally.failed >= self.limits.failures {
                end = end.or(Some(End::TooManyFailures));
            }
            // The import continues past the end of the file while a record is still waiting for its
            // key.
            if end == Some(End::Complete) && in_flight.is_empty() && self.held.is_some() {
                in_flight.extend(self.release());
            }
        }
        Ok(end.unwrap_or(End::Complete))
    }

    /// Handles one entry of the input: sends its record, queues the record behind an in-flight
    /// write to the same key, skips it, or reports it as malformed.
    ///
    /// Returns an error, which stops the import, if the entry indicates that the file does not have
    /// the detected format.
    fn take(&mut self, entry: Entry, out: &mut Out) -> Result<Option<Storing>, String> {
        let number = entry.number;
        if self.earlier.has_done(number) {
            return Ok(None);
        }
        if let Err(Fault::File(doubt)) = &entry.record
            && !self.limits.is_tolerant
        {
            return Err(format!("{} {number}: {}", self.place, doubt.why));
        }
        self.last = self.last.max(number);
        match entry.record {
            Ok(Some(record)) if time_left(&record) == Some(Duration::ZERO) => {
                self.tally.expired += 1;
                self.siblings.expired(record);
                Ok(None)
            }
            Ok(Some(record)) => {
                self.unfinished.insert(number);
                self.held = Some((number, record));
                Ok(self.release())
            }
            Ok(None) => {
                self.tally.passed += 1;
                Ok(None)
            }
            Err(fault) => {
                self.unfinished.remove(&number);
                self.complain(out, number, "MALFORMED", fault.text());
                Ok(None)
            }
        }
    }

    /// Sends the blocked record, unless a write to its key is still in flight.
    fn release(&mut self) -> Option<Storing> {
        let (_, record) = self.held.as_ref()?;
        if !self.keys.insert(record.key.clone()) {
            return None;
        }
        let (number, record) = self.held.take()?;
        let is_again = number <= self.earlier.last;
        let intent = self.siblings.intent(&record, is_again);
        Some(self.send(Sending::new(number, record, intent)))
    }

    fn send(&mut self, sending: Sending) -> Storing {
        let ticket = self.pace.send(sending.size());
        sending.go(self.client.clone(), ticket)
    }

    /// Handles the result of a write attempt. Returns the next attempt if the write is retried.
    fn settle(&mut self, sent: Sent, goes_on: bool, out: &mut Out) -> Option<Storing> {
        let Sent {
            sending,
            ticket,
            took,
            result,
        } = sent;
        match &result {
            Err(error) if is_trouble(error) => self.pace.troubled(ticket),
            Ok(()) | Err(_) => self.pace.answered(ticket, took),
        }
        let Err(error) = result else {
            self.stored(&sending);
            return None;
        };
        let outlasts = self.outage.is_outlasted(&error, Instant::now());
        if goes_on && (outlasts || sending.may_go_again(&error)) {
            return Some(self.send(sending.again(&error)));
        }
        let (number, key) = (sending.number, sending.record.key);
        self.keys.remove(&key);
        if self.limits.if_absent && error.kind() == ErrorKind::ConditionNotMet {
            self.unfinished.remove(&number);
            self.tally.skipped += 1;
            return None;
        }
        let reason = format!("{}: {}", human::text(&key), human::error(&error));
        if error.kind() == ErrorKind::InvalidArgument {
            self.unfinished.remove(&number);
        } else {
            self.failed_of.entry(key).or_default().push(number);
        }
        self.complain(out, number, error.reason(), &reason);
        None
    }

    fn stored(&mut self, sending: &Sending) {
        self.outage.stored(sending);
        let key = &sending.record.key;
        self.keys.remove(key);
        self.unfinished.remove(&sending.number);
        self.siblings.stored(key);
        // A record without siblings is the key's entire state, so earlier failed records of the key
        // no longer need a retry.
        if sending.record.sibling.1 <= 1 {
            for before in self.failed_of.remove(key).unwrap_or_default() {
                self.unfinished.remove(&before);
            }
        }
        self.tally.imported += 1;
    }

    fn complain(&mut self, out: &mut Out, number: u64, reason: &str, message: &str) {
        self.tally.failed += 1;
        if self.tally.failed > FAILURES_SHOWN_MAX {
            return;
        }
        let message = format!("{} {number}: {message}", self.place);
        let text = if out.json {
            shapes::local_error(reason, &message).to_string()
        } else {
            message
        };
        self.bar.suspend(|| out.note(&text));
    }

    fn tick(&self) -> Result<(), Failure> {
        self.bar.set_position(self.entries.read_bytes());
        self.bar.set_message(human::records(self.tally.imported));
        self.save()
    }

    fn save(&self) -> Result<(), Failure> {
        let Some(resume) = &self.resume else {
            return Ok(());
        };
        resume.save(&ImportProgress {
            input: self.input.clone(),
            last: self.last,
            left: self.unfinished.clone(),
            imported: self.tally.imported,
        })
    }

    fn report(&self, out: &mut Out, end: End) -> Outcome {
        let finished = end == End::Complete && self.unfinished.is_empty();
        match &self.resume {
            Some(resume) if finished => resume.remove(),
            Some(_) | None => self.save()?,
        }
        self.tally.report(out, &end)?;
        if !finished && self.resume.is_some() {
            let left = self.unfinished.len();
            out.hint(&if end == End::Complete {
                let left = human::counted(left, "record that was", "records that were");
                format!("run the same command again to retry only the {left} not imported")
            } else {
                "run the same command again to resume the import".to_owned()
            });
        }
        match end {
            End::Complete if self.tally.failed == 0 => Ok(Done::AsAsked),
            End::Complete => Err(Failure::some_failed()),
            End::Interrupted => Err(Failure::other("the import was interrupted")),
            End::TooManyFailures => Err(Failure::other(
                "the import stopped because too many records failed; fix the reported errors or raise --max-failures",
            )),
            End::NotUnderstood(why) => Err(Failure::other(format!(
                "the import stopped at a record that it cannot read (the records before it were imported): {why}"
            ))),
        }
    }
}
