//! Runs Redis data commands as one optimistic transaction in the local zone.
//!
//! An attempt reads the keys, runs the commands on an in-memory copy of their values (the overlay),
//! and commits the changes if no other write has modified those keys in the meantime. Otherwise the
//! transaction is retried from the start.
//!
//! The commands also run once before anything is read, which shows the keys that their outcome
//! depends on. A script may need more keys in each run. A transaction that only increments counters
//! and sets their TTLs compares no keys, so it never conflicts with other writes.
//!
//! In a `sync` keyspace, the first reads are *tentative*: the zone's replica serves them without a quorum.
//!
//! Invariant: no reply, error or published message depends on a tentative read that was not validated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_core::api::map_validation::check_unreserved;
use meridian_core::limits::{KEY_SIZE_BYTES_MAX, TRANSACTION_OPERATIONS_MAX};

use super::commit::CommitOutcome;
use super::dependencies::Dependencies;
use super::hot_keys::MarkKind;
use super::injected_bugs::INJECTED_BUGS;
use super::outcome::{Persistence, TxnOutcome, TxnProgress};
use super::read_set::{ReadMode, ReadSet};
use super::steps::{self, TxnStep, UncommittedResult};
use super::watched_keys::WatchedKeys;
use crate::RedisFrontend;
use crate::backend::KeyspaceClient;
use crate::commands::CommandArgs;
use crate::limits::{REDIS_READ_BATCH_BYTES_MAX, REDIS_SCRIPT_SCAN_KEYS_MIN};
use crate::overlay::{FieldRequest, HashScanArgs, KeyListings, TxnOverlay};
use crate::protocol::arguments::is_keyword;
use crate::protocol::errors;
use crate::protocol::reply::Reply;
use crate::pubsub::Publisher;
use crate::random_seed::random_seed;

/// The maximum delay before a transaction is retried after a conflict.
const RETRY_DELAY_MS_MAX: u64 = 64;

/// The number of conflicts after which stale reads or plain writes are the likely cause, because the
/// transactions of other nodes have had the time to reach the sequencer.
const PERSISTENT_CONFLICTS: u64 = 3;

/// The result of one attempt.
enum Attempt {
    Ended(TxnProgress),
    /// It must be repeated with fewer assumptions about its keys.
    Misjudged,
}

/// The writes that a transaction may commit without reading their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BlindWrites {
    None,
    Adds,
    AddsAndPushes,
}

/// The keys that must be read from the store before a transaction's commands run again.
#[derive(Clone, Debug, Default)]
struct KeysToRead {
    all: BTreeSet<Bytes>,
    /// The subset of `all` whose values are needed, in addition to their metadata.
    with_values: BTreeSet<Bytes>,
    /// For some of those, the fields that are needed if the key is a hash.
    fields: BTreeMap<Bytes, FieldRequest>,
}

impl KeysToRead {
    fn add_values<'k>(&mut self, keys: impl IntoIterator<Item = &'k Bytes>) {
        for key in keys {
            self.all.insert(key.clone());
            self.with_values.insert(key.clone());
        }
    }
}

/// The state of one transaction across its attempts.
struct OptimisticTransaction<'a> {
    backend: &'a KeyspaceClient<'a>,
    frontend: &'a RedisFrontend,
    steps: Arc<[TxnStep]>,
    watched: &'a WatchedKeys,
    /// The keys that the transaction's commands name in their arguments, except for invalid ones
    /// (empty, too long or reserved). An invalid key is an error only if a command uses it.
    declared_keys: Vec<Bytes>,
    /// The keys that the commands needed in earlier attempts. A retry reads them before it runs the
    /// commands.
    needed_keys: KeysToRead,
    has_script: bool,
    /// Whether it is outside the queues of contended transactions, and does not move others into them.
    runs_alone: bool,
    blind_writes: BlindWrites,
    persistence: Persistence,
    reads: ReadMode,
}

impl KeyspaceClient<'_> {
    pub(super) async fn transact(
        &self,
        steps: Arc<[TxnStep]>,
        watched: &WatchedKeys,
        persistence: Persistence,
        frontend: &RedisFrontend,
    ) -> Result<TxnProgress, Reply> {
        let has_script = steps.iter().any(TxnStep::is_script);
        let runs_alone = !watched.is_empty()
            || (persistence == Persistence::UntilConflict
                && steps.iter().all(TxnStep::is_read_only));
        let is_tentative = !runs_alone && self.has_tentative_reads();
        let mut txn = OptimisticTransaction {
            backend: self,
            frontend,
            declared_keys: valid_keys(steps.iter()),
            needed_keys: KeysToRead::default(),
            has_script,
            runs_alone,
            blind_writes: if has_script {
                BlindWrites::None
            } else {
                BlindWrites::AddsAndPushes
            },
            persistence,
            reads: if is_tentative {
                ReadMode::Tentative
            } else {
                ReadMode::Linearizable
            },
            steps,
            watched,
        };

        self.allow_time_for(txn.declared_keys.len());

        let mut conflicts = 0;
        loop {
            match Box::pin(txn.attempt()).await? {
                Attempt::Misjudged => continue,
                Attempt::Ended(TxnProgress::Conflicted) => conflicts += 1,
                Attempt::Ended(TxnProgress::Stopped) => return Ok(TxnProgress::Stopped),
                Attempt::Ended(TxnProgress::Done(mut outcome)) => {
                    outcome.was_contended = conflicts > 0;
                    return Ok(TxnProgress::Done(outcome));
                }
            }

            // A commit that starts shortly before the deadline would end with an unknown outcome.
            let is_late = self.time_left() < self.timeout() / 2;
            txn.record_conflict(is_late || conflicts >= PERSISTENT_CONFLICTS);
            let must_return = match persistence {
                Persistence::WhileSequencer => is_late || self.sequencer().is_some(),
                Persistence::UntilDeadline => self.time_left() < self.timeout() / 4,
                Persistence::WithoutReads
                | Persistence::WithoutCommit
                | Persistence::UntilConflict => true,
            };
            if must_return {
                return Ok(TxnProgress::Conflicted);
            }
            pause_after(conflicts).await;
        }
    }
}

/// Waits before the retry of a transaction that has had `conflicts`.
pub(super) async fn pause_after(conflicts: u64) {
    let pause_ms = random_seed() % RETRY_DELAY_MS_MAX.min(8 * conflicts);
    tokio::time::sleep(Duration::from_millis(pause_ms)).await;
}

impl OptimisticTransaction<'_> {
    fn record_conflict(&mut self, is_persistent: bool) {
        if is_persistent {
            self.reads = ReadMode::Linearizable;
        }
        if self.runs_alone {
            return;
        }

        // In other modes, the writes may come from other zones, which no queue holds back.
        let is_starving = is_persistent && self.backend.has_tentative_reads();
        let is_undeclared = |key| self.declared_keys.binary_search(key).is_err();
        let kinds = [
            Some(MarkKind::Key),
            (self.needed_keys.all.iter().any(is_undeclared)).then_some(MarkKind::Script),
            is_starving.then_some(MarkKind::PlainWrites),
        ];
        let ids = |kind: MarkKind| kind.ids(self.backend.keyspace, &self.steps);
        let ids: Vec<u64> = kinds.into_iter().flatten().flat_map(ids).collect();

        let hot = &self.frontend.hot_keys;
        hot.mark(&ids);
        if self.persistence >= Persistence::WhileSequencer {
            self.backend.announce(hot.take_unannounced(ids));
        }
    }

    /// Makes one attempt to run and commit the transaction.
    async fn attempt(&mut self) -> Result<Attempt, Reply> {
        let mut read_set = ReadSet::new(self.reads);
        match self.run_and_commit(&mut read_set).await {
            Err(error) if INJECTED_BUGS.return_unvalidated_error.is_on() => Err(error),
            // Stale data may have caused the error, for example by making a script loop. Or an alter has
            // changed the mode to one without tentative reads.
            Err(error) if read_set.has_tentative_reads() && errors::is_rejection(&error) => {
                self.reads = ReadMode::Linearizable;
                Ok(Attempt::Misjudged)
            }
            result => result,
        }
    }

    async fn run_and_commit(&mut self, read_set: &mut ReadSet) -> Result<Attempt, Reply> {
        let (mut listings, mut time_us) = (Arc::new(KeyListings::new()), None);
        let (mut to_read, seed) = (self.initial_keys(read_set), random_seed());
        let started_ms = self.frontend.now_ms();
        loop {
            if !to_read.all.is_empty() {
                if self.persistence == Persistence::WithoutReads {
                    return Ok(Attempt::Ended(TxnProgress::Stopped));
                }
                Box::pin(self.read_keys(read_set, &to_read)).await?;
                if read_set.has_mixed_sources() {
                    return Ok(Attempt::Ended(TxnProgress::Conflicted));
                }
                let is_unchanged = |(key, version)| read_set.version(key).as_ref() == Some(version);
                if !self.watched.versions().iter().all(is_unchanged) {
                    return Ok(Attempt::Ended(TxnProgress::Done(TxnOutcome::default())));
                }
            }
            // A script must see the same time in all its runs, or it might access different keys in
            // each run.
            let fixed_us = time_us.filter(|_| self.has_script);
            let now_us = fixed_us.unwrap_or_else(|| self.frontend.reserve_times(self.steps.len()));
            time_us = Some(now_us);
            let mut overlay = TxnOverlay::new(now_us / 1000, read_set.contents());
            overlay.time_us = now_us;
            overlay.rejects_float_increments = self
                .backend
                .service
                .keeps_concurrent_writes(self.backend.keyspace);
            overlay.seen_keys = self.watched.versions().keys().cloned().collect();
            overlay.set_listings(Arc::clone(&listings));
            overlay.publisher = Some(Publisher::new(self.backend));
            overlay.allows_blind_adds =
                self.blind_writes != BlindWrites::None && read_set.is_empty();
            overlay.set_member_results(read_set.member_results.clone());
            (overlay.members.seed, overlay.members.allows_blind_pushes) =
                (seed, self.blind_writes == BlindWrites::AddsAndPushes);

            let mut execution = self.run_steps(overlay).await?;
            self.backend.allow_time_for(execution.overlay.accesses);
            if execution.overlay.members.needs_pushed_list {
                (self.blind_writes, to_read) = (BlindWrites::Adds, KeysToRead::default());
                continue;
            }
            to_read = self.missing_keys(&execution.overlay, read_set)?;
            let missing_listing = execution.overlay.missing_listing.take();
            if to_read.all.is_empty() && missing_listing.is_none() {
                if let Some(error) = execution.overlay.abort_error.take() {
                    return Err(error);
                }
                crate::backend::check_memory(
                    self.backend.service,
                    execution.replies.iter().map(Reply::payload_bytes).sum(),
                )?;
                if self.persistence == Persistence::WithoutCommit {
                    return Ok(Attempt::Ended(TxnProgress::Stopped));
                }
                return self.commit(execution, read_set, started_ms).await;
            }
            drop(execution);
            if self.backend.time_left().is_zero() {
                let message =
                    "UNAVAILABLE timed out before all keys could be read; nothing was done";
                return Err(Reply::error(message));
            }
            if let Some(args) = missing_listing {
                Box::pin(self.fetch_listing(Arc::make_mut(&mut listings), args)).await;
            }
        }
    }

    async fn read_keys(&self, read_set: &mut ReadSet, to_read: &KeysToRead) -> Result<(), Reply> {
        let with_values: Vec<Bytes> = to_read.with_values.iter().cloned().collect();
        read_set.request_fields(&to_read.fields);
        read_set
            .read_values(self.backend, &with_values, self.has_script)
            .await?;
        read_set
            .read_metadata(self.backend, to_read.all.iter())
            .await
    }

    /// Executes the scan of a collection, or a script's `KEYS` or `SCAN` command, and stores the result in `listings`. An error
    /// is stored too, for the script to handle.
    async fn fetch_listing(&self, listings: &mut KeyListings, args: Vec<Bytes>) {
        let (backend, command) = (self.backend, CommandArgs(&args));
        let listing = if is_keyword(command.at(0), "keys") {
            backend
                .keys(command.at(1), REDIS_READ_BATCH_BYTES_MAX)
                .await
        } else if !is_keyword(command.at(0), "scan") {
            match HashScanArgs::parse(command) {
                Ok(scan) => backend
                    .hash_page(
                        command.key(),
                        scan.cursor,
                        scan.count,
                        &self.frontend.cursors,
                    )
                    .await
                    .map(|(listing, _)| listing),
                Err(error) => Err(error),
            }
        } else {
            backend
                .scan(&args, &self.frontend.cursors, REDIS_SCRIPT_SCAN_KEYS_MIN)
                .await
        };
        listings.insert(args, listing);
    }

    async fn commit(
        &mut self,
        mut execution: UncommittedResult,
        read_set: &ReadSet,
        started_ms: u64,
    ) -> Result<Attempt, Reply> {
        let (backend, overlay) = (self.backend, &execution.overlay);
        let dependencies = Dependencies::new(overlay, read_set, self.watched);
        let has_written = overlay.has_changes();

        // One key may have been read before that expiry, and another after it.
        let has_expired = dependencies.len() > 1
            && read_set.has_expiry_in(&(started_ms..=self.frontend.now_ms()));
        let may_lock = self.persistence > Persistence::UntilConflict;
        let outcome = if has_expired {
            CommitOutcome::Conflict
        } else if has_written {
            backend.commit(overlay, &dependencies, &self.steps).await?
        } else if backend.validate_reads(&dependencies, may_lock).await? {
            CommitOutcome::Committed(BTreeMap::new())
        } else {
            CommitOutcome::Conflict
        };

        Ok(match outcome {
            CommitOutcome::Committed(previous) => Attempt::Ended(TxnProgress::Done(TxnOutcome {
                published: std::mem::take(&mut execution.published),
                replies: Some(execution.into_replies(&previous)),
                has_written,
                was_contended: false,
            })),
            CommitOutcome::Conflict => Attempt::Ended(TxnProgress::Conflicted),
            CommitOutcome::BlindAddFailed => {
                self.blind_writes = BlindWrites::None;
                Attempt::Misjudged
            }
        })
    }

    /// Returns the keys that an attempt reads before it first runs the commands: the keys that
    /// earlier attempts needed, the watched keys, and the keys that scripts declare, because
    /// scripts usually read those.
    fn initial_keys(&self, read_set: &ReadSet) -> KeysToRead {
        let mut to_read = self.needed_keys.clone();
        let script_keys = valid_keys(self.steps.iter().filter(|step| step.is_script()));
        if read_set.first_batch(&script_keys).len() == script_keys.len() {
            to_read.add_values(&script_keys);
        }
        to_read.all.extend(
            script_keys
                .into_iter()
                .chain(self.watched.versions().keys().cloned()),
        );
        to_read
    }

    /// Runs the transaction's commands against `overlay`, an in-memory copy of the keys. If they
    /// include a script, they run on a dedicated thread, so that they do not block other tasks.
    async fn run_steps(&self, overlay: TxnOverlay) -> Result<UncommittedResult, Reply> {
        if !self.has_script {
            return Ok(steps::run_steps(&self.steps, overlay, Instant::now()));
        }
        let steps = Arc::clone(&self.steps);
        let work = move |deadline| steps::run_steps(&steps, overlay, deadline);
        self.frontend
            .scripts
            .pool
            .run(self.backend.time_left(), work)
            .await
    }

    /// Returns the keys and values that the commands tried to access but that have not been read
    /// from the store yet. If there are any, all other keys in the commands' arguments are
    /// included, to avoid further reruns.
    fn missing_keys(
        &mut self,
        overlay: &TxnOverlay,
        read_set: &ReadSet,
    ) -> Result<KeysToRead, Reply> {
        let mut missing = KeysToRead::default();
        let is_new = |key: &&Bytes| !read_set.contains(key);
        let is_unread = |key: &&Bytes| read_set.unread_bytes(key).is_some();
        missing
            .all
            .extend(overlay.dependencies().iter().filter(is_new).cloned());
        missing.add_values(overlay.missing_values().iter().filter(is_unread));
        for (key, request) in overlay.missing_fields() {
            let needed = self.needed_keys.fields.entry(key.clone()).or_default();
            // A script that finds its fields one by one would otherwise need a read for each.
            needed.wants_all |=
                request.wants_all || (!needed.names.is_empty() && read_set.fits_whole(key));
            needed.names.extend(request.names.iter().cloned());
            // The key is read again with all needed fields, so that they have one stamp.
            missing.fields.insert(key.clone(), needed.clone());
            missing.add_values([key]);
        }
        for (key, ops) in overlay.members.missing() {
            let needed = self.needed_keys.fields.entry(key.clone()).or_default();
            needed.ops = ops.to_vec();
            missing.fields.insert(key.clone(), needed.clone());
            missing.add_values([key]);
        }
        if missing.all.is_empty() {
            return Ok(missing);
        }
        if self.has_script
            && self
                .declared_keys
                .iter()
                .any(|key| missing.with_values.contains(key))
        {
            let unread: Vec<Bytes> = self
                .declared_keys
                .iter()
                .filter(is_unread)
                .cloned()
                .collect();
            missing.add_values(read_set.first_batch(&unread));
        }
        missing
            .all
            .extend(self.declared_keys.iter().filter(is_new).cloned());
        self.needed_keys.all.extend(missing.all.iter().cloned());
        self.needed_keys.add_values(&missing.with_values);
        if self.needed_keys.all.len() > TRANSACTION_OPERATIONS_MAX {
            let limit = TRANSACTION_OPERATIONS_MAX;
            let message = format!("a transaction can use at most {limit} keys; nothing was done");
            return Err(errors::too_large(message));
        }
        Ok(missing)
    }
}

/// Returns the distinct keys in the arguments of `steps`, except for those that are empty, too long
/// or reserved.
fn valid_keys<'s>(steps: impl Iterator<Item = &'s TxnStep>) -> Vec<Bytes> {
    let is_valid = |key: &&Bytes| {
        (1..=KEY_SIZE_BYTES_MAX).contains(&key.len()) && check_unreserved(key).is_ok()
    };
    let keys: BTreeSet<&Bytes> = steps.flat_map(TxnStep::keys).filter(is_valid).collect();
    keys.into_iter().cloned().collect()
}
