//! Runs data commands as one optimistic transaction in the local zone.
//!
//! An attempt reads the keys, runs the commands on an overlay of their values, and commits the
//! changes if no other write has modified those keys in the meantime. Otherwise the transaction is
//! retried from the start.
//!
//! The commands also run once before anything is read, which shows the keys that their outcome
//! depends on. A script may need more keys in each run. A transaction that only increments counters
//! and sets their TTLs compares no keys, so it never conflicts with other writes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_core::api::fields::check_unreserved;
use meridian_core::limits::{KEY_SIZE_BYTES_MAX, TRANSACTION_OPERATIONS_MAX};

use super::Redis;
use super::arguments::is;
use super::asking::Asker;
use super::commands::Words;
use super::commit::Ended;
use super::messages::Publisher;
use super::read_set::{ReadSet, Watched};
use super::reply::Reply;
use super::steps::{self, CarriedOut, Step};
use super::turns::Turn;
use super::view::{Listings, View};
use crate::limits::{REDIS_READ_BATCH_BYTES_MAX, REDIS_SCRIPT_SCAN_KEYS_MIN};

/// The maximum delay between two attempts.
const PAUSE_MS_MAX: u64 = 64;

/// The outcome of a transaction: the replies of all steps (`None` if a watched key has changed),
/// and whether anything was written.
pub(super) type Done = (Option<Vec<Reply>>, bool);

/// The keys to read before the next run of the steps.
#[derive(Clone, Debug, Default)]
struct WantedKeys {
    all: BTreeSet<Bytes>,
    /// The subset of `all` whose values are needed, in addition to their metadata.
    with_values: BTreeSet<Bytes>,
}

impl WantedKeys {
    fn add_values<'k>(&mut self, keys: impl IntoIterator<Item = &'k Bytes>) {
        for key in keys {
            self.all.insert(key.clone());
            self.with_values.insert(key.clone());
        }
    }
}

/// The state of one transaction across its attempts.
struct Trial<'a> {
    asker: &'a Asker<'a>,
    door: &'a Redis,
    steps: Arc<[Step]>,
    watched: &'a Watched,
    /// The valid keys that the steps name in their arguments. An invalid key is an error only if a
    /// command uses it.
    named: Vec<Bytes>,
    /// The keys that earlier runs depended on. A retry reads them before its first run.
    known: WantedKeys,
    has_script: bool,
    adds_unseen: bool,
}

impl Asker<'_> {
    pub(super) async fn transact(
        &self,
        steps: Vec<Step>,
        watched: &Watched,
        door: &Redis,
    ) -> Result<Done, Reply> {
        let has_script = steps.iter().any(Step::is_script);
        let mut trial = Trial {
            asker: self,
            door,
            named: valid_keys(steps.iter()),
            known: WantedKeys::default(),
            has_script,
            adds_unseen: !has_script,
            steps: steps.into(),
            watched,
        };
        for attempt in 1.. {
            if let Some(done) = trial.attempt().await? {
                return Ok(done);
            }
            let pause = Duration::from_millis(PAUSE_MS_MAX.min(attempt));
            if pause >= self.left() {
                break;
            }
            tokio::time::sleep(pause).await;
        }
        Err(contended())
    }
}

impl<'a> Trial<'a> {
    /// Makes one attempt to run and commit the transaction. Returns `None` if it must be retried,
    /// for example because another write has changed a key.
    async fn attempt(&mut self) -> Result<Option<Done>, Reply> {
        let (mut read, mut listings) = (ReadSet::default(), Arc::new(Listings::new()));
        let (mut turn, mut time_us) = (None, None);
        let mut wanted = self.wanted_at_once(&read);
        loop {
            if !wanted.all.is_empty() {
                if turn.is_none() {
                    turn = self.turn(&wanted.all).await?;
                }
                Box::pin(self.read(&mut read, &wanted)).await?;
                let is_unchanged = |(key, version)| read.version(key).as_ref() == Some(version);
                if !self.watched.iter().all(is_unchanged) {
                    return Ok(Some((None, false)));
                }
            }
            // A script must see the same time in all its runs, or it might access different keys in
            // each run.
            let kept_us = time_us.filter(|_| self.has_script);
            let now_us = kept_us.unwrap_or_else(|| self.door.reserve_times(self.steps.len()));
            time_us = Some(now_us);
            let mut view = View::new(now_us / 1000, read.contents());
            view.time_us = now_us;
            view.set_listings(Arc::clone(&listings));
            view.publisher = Some(Publisher::new(self.asker));
            view.adds_unseen = self.adds_unseen && read.is_empty();
            let mut carried_out = self.carry_out(view).await?;
            wanted = self.missing_keys(&carried_out.view, &read)?;
            let missing_listing = carried_out.view.missing_listing.take();
            if wanted.all.is_empty() && missing_listing.is_none() {
                if let Some(refusal) = carried_out.view.refusal.take() {
                    return Err(refusal);
                }
                return self.commit(carried_out, &read).await;
            }
            drop(carried_out);
            if self.asker.left().is_zero() {
                let message =
                    "UNAVAILABLE timed out before all keys could be read; nothing was done";
                return Err(Reply::error(message));
            }
            if let Some(words) = missing_listing {
                Box::pin(self.list(Arc::make_mut(&mut listings), words)).await;
            }
        }
    }

    async fn read(&self, read: &mut ReadSet, wanted: &WantedKeys) -> Result<(), Reply> {
        let with_values: Vec<Bytes> = wanted.with_values.iter().cloned().collect();
        if self.has_script {
            read.read_script_values(self.asker, &with_values).await?;
        } else {
            read.read_values(self.asker, &with_values).await?;
        }
        read.read_metadata(self.asker, wanted.all.iter()).await
    }

    /// Executes a script's `KEYS` or `SCAN` command, and stores the result in `listings`. An error
    /// is stored too, for the script to handle.
    async fn list(&self, listings: &mut Listings, words: Vec<Bytes>) {
        let (asker, command) = (self.asker, Words(&words));
        let listing = if is(command.at(0), "keys") {
            asker.keys(command.at(1), REDIS_READ_BATCH_BYTES_MAX).await
        } else {
            asker
                .scan(&words, &self.door.cursors, REDIS_SCRIPT_SCAN_KEYS_MIN)
                .await
        };
        listings.insert(words, listing);
    }

    async fn commit(
        &mut self,
        mut carried_out: CarriedOut,
        read: &ReadSet,
    ) -> Result<Option<Done>, Reply> {
        let view = &carried_out.view;
        let changes = view.changes_anything();
        Ok(match self.asker.commit(view, read, self.watched).await? {
            Ended::Done(before) => {
                if let Some(publisher) = carried_out.view.publisher.take() {
                    publisher.send(self.asker.left()).await;
                }
                Some((Some(carried_out.told(&before)), changes))
            }
            Ended::Overtaken => None,
            Ended::Uncounted => {
                self.adds_unseen = false;
                None
            }
        })
    }

    /// Returns the keys to read before the first run of an attempt: the keys that earlier attempts
    /// needed, the watched keys, and the keys that scripts declare, because scripts usually read
    /// those.
    fn wanted_at_once(&self, read: &ReadSet) -> WantedKeys {
        let mut wanted = self.known.clone();
        let of_scripts = valid_keys(self.steps.iter().filter(|step| step.is_script()));
        if read.first_batch(&of_scripts).len() == of_scripts.len() {
            wanted.add_values(&of_scripts);
        }
        wanted
            .all
            .extend(of_scripts.into_iter().chain(self.watched.keys().cloned()));
        wanted
    }

    /// Acquires the latches of `keys`, which waits for other transactions on this node that modify
    /// the same keys. A read-only transaction takes no latches.
    async fn turn(&self, wanted: &BTreeSet<Bytes>) -> Result<Option<Turn<'a>>, Reply> {
        if self.steps.iter().all(Step::reads_only) {
            return Ok(None);
        }
        let (turns, left) = (&self.door.turns, self.asker.left());
        let turn = turns.take(self.asker.keyspace, wanted.iter(), left).await;
        turn.map(Some).ok_or_else(contended)
    }

    /// Runs the steps on `overlay`. If they include a script, they run on a thread of the script
    /// pool, so that they do not block other tasks.
    async fn carry_out(&self, view: View) -> Result<CarriedOut, Reply> {
        if !self.has_script {
            return Ok(steps::carry_out(&self.steps, view, Instant::now()));
        }
        let steps = Arc::clone(&self.steps);
        let work = move |until| steps::carry_out(&steps, view, until);
        self.door.scripts.pool.run(self.asker.left(), work).await
    }

    /// Returns the keys and values that a run needed but that have not been read. If there are any,
    /// the other keys that the steps name are included, to avoid further runs.
    fn missing_keys(&mut self, view: &View, read: &ReadSet) -> Result<WantedKeys, Reply> {
        let mut missing = WantedKeys::default();
        let is_new = |key: &&Bytes| !read.contains(key);
        let is_unread = |key: &&Bytes| read.unread_bytes(key).is_some();
        missing
            .all
            .extend(view.looked_at().iter().filter(is_new).cloned());
        missing.add_values(view.missing_values().iter().filter(is_unread));
        if missing.all.is_empty() {
            return Ok(missing);
        }
        if self.has_script
            && self
                .named
                .iter()
                .any(|key| missing.with_values.contains(key))
        {
            let unread: Vec<Bytes> = self.named.iter().filter(is_unread).cloned().collect();
            missing.add_values(read.first_batch(&unread));
        }
        missing
            .all
            .extend(self.named.iter().filter(is_new).cloned());
        self.known.all.extend(missing.all.iter().cloned());
        self.known.add_values(&missing.with_values);
        if self.known.all.len() > TRANSACTION_OPERATIONS_MAX {
            let limit = TRANSACTION_OPERATIONS_MAX;
            let message =
                format!("ERR a transaction can use at most {limit} keys; nothing was done");
            return Err(Reply::error(message));
        }
        Ok(missing)
    }
}

/// Returns the distinct keys that the steps name and that are valid in the store.
fn valid_keys<'s>(steps: impl Iterator<Item = &'s Step>) -> Vec<Bytes> {
    let is_valid = |key: &&Bytes| {
        (1..=KEY_SIZE_BYTES_MAX).contains(&key.len()) && check_unreserved(key).is_ok()
    };
    let keys: BTreeSet<&Bytes> = steps.flat_map(Step::keys).filter(is_valid).collect();
    keys.into_iter().cloned().collect()
}

pub(super) fn contended() -> Reply {
    let message = "CONTENDED other clients kept modifying the keys, so every retry by the server failed; nothing was done";
    Reply::error(message)
}
