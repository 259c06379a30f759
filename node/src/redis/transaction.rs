//! Commands on data as one transaction of the zone: what their keys hold is read, the commands are carried out on that, and what they change
//! is written if nothing else has changed it meanwhile; else all of it is done anew.
//!
//! They are carried out before anything is read, too: that shows which keys decide. A script may ask for more of them each time. What only
//! adds to numbers, and gives them times to live, compares nothing and never fails by others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_causal::number_of;
use meridian_core::limits::TRANSACTION_OPERATIONS_MAX;
use meridian_proto::kv::v1 as kv;

use super::Redis;
use super::asking::Asker;
use super::messages::Publisher;
use super::refusals;
use super::reply::Reply;
use super::steps::{self, CarriedOut, Step};
use super::turns::Turn;
use super::view::{Held, View};
use crate::convert::Failure;
use crate::service::{Single, Worded};

/// The longest pause between two attempts.
const PAUSE_MS_MAX: u64 = 64;

/// Keys that somebody watches, each with its stamp when they began.
pub(super) type Watched = BTreeMap<Bytes, Bytes>;

/// What a key held when it was read, and the stamp by which it is compared.
type Read = BTreeMap<Bytes, (Held, Bytes)>;

/// How an attempt ended.
enum Ended {
    /// With what numbers held before they were added to.
    Done(BTreeMap<Bytes, i64>),
    /// Something else has changed a key.
    Overtaken,
    /// A key that was added to holds no number, or too large a one.
    Uncounted,
}

/// The replies of all steps, nothing where a watched key has changed; and whether anything was written.
pub(super) type Done = (Option<Vec<Reply>>, bool);

/// One transaction that is being tried.
struct Trial<'a> {
    asker: &'a Asker<'a>,
    door: &'a Redis,
    steps: Arc<[Step]>,
    watched: &'a Watched,
    /// Keys that have decided something in an attempt.
    known: BTreeSet<Bytes>,
    adds_unseen: bool,
}

impl Asker<'_> {
    pub(super) async fn transact(
        &self,
        steps: Vec<Step>,
        watched: &Watched,
        door: &Redis,
    ) -> Result<Done, Reply> {
        let mut trial = Trial {
            asker: self,
            door,
            known: BTreeSet::new(),
            adds_unseen: !steps.iter().any(Step::is_script),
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

    /// What keys hold, each with its stamp. A mirror has none, and there nothing is written.
    pub(super) async fn read(&self, keys: BTreeSet<Bytes>) -> Result<Read, Reply> {
        let level = self.level_at_mirror();
        let get = |key: &Bytes| {
            Single::Get(kv::Get {
                key: key.clone(),
                stamped: level.is_none(),
                level,
                ..kv::Get::default()
            })
        };
        let gets: Vec<Single> = keys.iter().map(get).collect();
        let answers = self.ask(&gets).await;
        let read = keys.into_iter().zip(answers).map(|(key, answer)| {
            let Worded::Get(mut get) = answer.map_err(|error| refusals::of(&error))? else {
                return Err(refusals::of(&Failure::unexpected_answer().into_wire()));
            };
            let stamp = std::mem::take(&mut get.stamp);
            Ok((key, (Held::read(get), stamp)))
        });
        read.collect()
    }

    async fn commit(
        &self,
        view: &View,
        (read, watched): (&Read, &Watched),
    ) -> Result<Ended, Reply> {
        let compared = view.looked_at().iter().chain(watched.keys());
        let compared: BTreeSet<&Bytes> = compared.collect();
        let changes = view.changes_anything();
        if !changes && (compared.len() < 2 || self.level_at_mirror().is_some()) {
            return Ok(Ended::Done(BTreeMap::new()));
        }
        let compare = compared.into_iter().filter_map(|key| {
            let (_, stamp) = read.get(key)?;
            let unchanged = kv::Unchanged {
                key: key.clone(),
                stamp: stamp.clone(),
            };
            Some(kv::Compare {
                compare: Some(kv::compare::Compare::Unchanged(unchanged)),
            })
        });
        let compare: Vec<kv::Compare> = compare.collect();
        if !changes {
            return self.validate(compare).await;
        }
        let transact = kv::Transact {
            compare,
            then: view
                .all_unseen()
                .map(looked_up)
                .chain(view.actions())
                .collect(),
            ..kv::Transact::default()
        };
        let has_unseen = view.all_unseen().next().is_some();
        match self.ask_one(Single::Transact(transact)).await {
            Ok(Worded::Transact(done)) if has_unseen && done.repeated => {
                let message = "UNKNOWN it was done, and nobody knows the sums any more";
                Err(Reply::error(message))
            }
            Ok(Worded::Transact(done)) => Ok(Ended::Done(numbers(done))),
            Ok(_) => Err(refusals::of(&Failure::unexpected_answer().into_wire())),
            Err(error) => match error.reason.as_str() {
                "CONFLICT" => Ok(Ended::Overtaken),
                "NOT_A_NUMBER" | "OUT_OF_RANGE" | "WRONG_TYPE" if has_unseen => {
                    Ok(Ended::Uncounted)
                }
                _ => Err(refusals::of(&error)),
            },
        }
    }

    /// Whether all that was read held at one time.
    async fn validate(&self, compare: Vec<kv::Compare>) -> Result<Ended, Reply> {
        let by = (&*self.rights, self.left());
        match self.service.holds(self.keyspace, compare, by).await {
            Ok(true) => Ok(Ended::Done(BTreeMap::new())),
            Ok(false) => Ok(Ended::Overtaken),
            Err(failure) => Err(refusals::of(&failure.into_wire())),
        }
    }
}

impl<'a> Trial<'a> {
    /// Nothing if something else has changed a key.
    async fn attempt(&mut self) -> Result<Option<Done>, Reply> {
        let now_ms = self.door.now_ms();
        let (mut read, mut turn) = (Read::new(), None);
        let mut wanted = self.wanted_at_once();
        loop {
            if !wanted.is_empty() {
                if turn.is_none() {
                    turn = self.turn(&wanted).await?;
                }
                read.extend(self.asker.read(wanted).await?);
                if !self.is_as_watched(&read) {
                    return Ok(Some((None, false)));
                }
            }
            let held = read.iter();
            let held = held.map(|(key, (held, _))| (key.clone(), held.clone()));
            let mut view = View::new(now_ms, held.collect());
            view.publisher = Some(Publisher::new(self.asker));
            view.adds_unseen = self.adds_unseen && read.is_empty();
            let mut carried_out = self.carry_out(view).await?;
            wanted = self.lacking(&carried_out.view, &read)?;
            if wanted.is_empty() {
                if let Some(refusal) = carried_out.view.refusal.take() {
                    return Err(refusal);
                }
                return self.commit(carried_out, &read).await;
            }
        }
    }

    async fn commit(
        &mut self,
        mut carried_out: CarriedOut,
        read: &Read,
    ) -> Result<Option<Done>, Reply> {
        let (view, compared) = (&carried_out.view, (read, self.watched));
        let changes = view.changes_anything();
        Ok(match self.asker.commit(view, compared).await? {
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

    /// Whoever watches compares, and a script mostly reads the keys that it names.
    fn wanted_at_once(&self) -> BTreeSet<Bytes> {
        let of_scripts = self.steps.iter().filter(|step| step.is_script());
        let named = of_scripts.flat_map(Step::keys);
        let all = named.chain(self.watched.keys()).chain(&self.known);
        all.cloned().collect()
    }

    /// Whoever may write waits for those of this node who change the same keys.
    async fn turn(&self, wanted: &BTreeSet<Bytes>) -> Result<Option<Turn<'a>>, Reply> {
        if self.steps.iter().all(Step::reads_only) {
            return Ok(None);
        }
        let (turns, left) = (&self.door.turns, self.asker.left());
        let turn = turns.take(self.asker.keyspace, wanted.iter(), left).await;
        turn.map(Some).ok_or_else(contended)
    }

    fn is_as_watched(&self, read: &Read) -> bool {
        let stands = |(key, stamp)| read.get(key).is_some_and(|(_, now)| now == stamp);
        self.watched.iter().all(stands)
    }

    /// Scripts run where they hold up nobody else.
    async fn carry_out(&self, view: View) -> Result<CarriedOut, Reply> {
        if !self.steps.iter().any(Step::is_script) {
            return Ok(steps::carry_out(&self.steps, view, Instant::now()));
        }
        let steps = Arc::clone(&self.steps);
        let work = move |until| steps::carry_out(&steps, view, until);
        self.door.scripts.pool.run(self.asker.left(), work).await
    }

    /// Keys that have decided something without having been read; then the others that are named are read with them.
    fn lacking(&mut self, view: &View, read: &Read) -> Result<BTreeSet<Bytes>, Reply> {
        let is_new = |key: &&Bytes| !read.contains_key(*key);
        let looked_at = view.looked_at().iter().filter(is_new);
        let mut lacking: BTreeSet<Bytes> = looked_at.cloned().collect();
        if lacking.is_empty() {
            return Ok(lacking);
        }
        let named = self.steps.iter().flat_map(Step::keys);
        lacking.extend(named.filter(is_new).cloned());
        self.known.extend(lacking.iter().cloned());
        if self.known.len() > TRANSACTION_OPERATIONS_MAX {
            let limit = TRANSACTION_OPERATIONS_MAX;
            let message = format!("ERR a transaction has at most {limit} keys; nothing was done");
            return Err(Reply::error(message));
        }
        if self.asker.left().is_zero() {
            let message = "UNAVAILABLE there was no time for all keys; nothing was done";
            return Err(Reply::error(message));
        }
        Ok(lacking)
    }
}

/// What a key holds before the transaction.
fn looked_up(key: &Bytes) -> kv::Action {
    let get = kv::Get {
        key: key.clone(),
        ..kv::Get::default()
    };
    kv::Action {
        action: Some(kv::action::Action::Get(get)),
    }
}

/// Those that were looked up.
fn numbers(done: kv::TransactResponse) -> BTreeMap<Bytes, i64> {
    let results = done.results.into_iter();
    let number = |result: kv::ActionResult| match result.result {
        Some(kv::action_result::Result::Get(get)) => match Held::read(get) {
            Held::One(value) => Some((result.key, number_of(&value.bytes)?)),
            Held::Nothing | Held::Several(_) => None,
        },
        _ => None,
    };
    results.filter_map(number).collect()
}

pub(super) fn contended() -> Reply {
    let message = "CONTENDED others have changed the keys at each attempt; nothing was done";
    Reply::error(message)
}
