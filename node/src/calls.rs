//! Asking the cores and waiting for all the answers: what unary calls, scans, admin.v1 and metrics do.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_core::Error;
use meridian_core::api::copies::Copies;
use meridian_core::api::mirror::{MirrorStamp, MirrorStatus, MirrorWant};
use meridian_core::api::request::{GroupStatus, ReadLevel, Request, Response, ZoneLag};
use meridian_core::catalog::{Keyspace, Mode};
use meridian_core::error::EffectOf;
use meridian_core::ids::{KeyspaceId, ShardId};

use crate::access::Verdict;
use crate::cores::{Cores, Done, Kind, Replies, Submission, Ticket};
use crate::links::Links;
use crate::shared::Shared;

/// How much longer than its deadline an answer is waited for: the core answers at the deadline, on a tick.
const GRACE: Duration = Duration::from_secs(2);

/// One question.
#[derive(Debug)]
pub(crate) struct Ask {
    pub(crate) kind: Kind,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) shard: ShardId,
    pub(crate) request: Request,
    /// That whoever asks may.
    pub(crate) verdict: Verdict,
}

impl Ask {
    /// The same, to be forwarded from a mirror zone if the client asks for that.
    pub(crate) fn forwardable(self, forward: bool) -> Self {
        let request = if forward {
            Request::AtHome(Box::new(self.request))
        } else {
            self.request
        };
        Self { request, ..self }
    }
}

/// The way from services to cores.
#[derive(Debug)]
pub(crate) struct Calls {
    pub(crate) shared: Arc<Shared>,
    pub(crate) cores: Arc<Cores>,
    pub(crate) links: Arc<Links>,
    /// Varies the core that opens a view.
    pub(crate) turn: AtomicUsize,
}

impl Calls {
    /// A ticket with nothing to word an answer from.
    pub(crate) fn ticket(
        &self,
        ask: &Ask,
        slot: u64,
        replies: &Arc<Replies>,
        timeout: Duration,
    ) -> Ticket {
        Ticket {
            replies: Arc::clone(replies),
            slot,
            kind: ask.kind,
            started: Instant::now(),
            deadline_ns: self.shared.clock.now().after_ms(millis(timeout)),
            keyspace: ask.keyspace,
            shard: ask.shard,
            key: Bytes::new(),
            session: Bytes::new(),
            level: ReadLevel::Linearizable,
            every_version: false,
            op_id: None,
            action_keys: None,
            verdict: ask.verdict,
        }
    }

    /// Asks everything at once; the answers come in the order of the questions.
    pub(crate) async fn ask(
        &self,
        asks: Vec<Ask>,
        timeout: Duration,
    ) -> Vec<Result<Response, Error>> {
        if self.shared.is_founding() {
            return asks.iter().map(|_| Err(Error::NotAdmitted)).collect();
        }
        let replies = Replies::new();
        let count = asks.len();
        let submissions = (0..).zip(asks).map(|(slot, ask)| Submission {
            ticket: self.ticket(&ask, slot, &replies, timeout),
            request: ask.request,
        });
        self.cores.submit(submissions.collect());
        let done = self.gather(&replies, count, timeout).await;
        in_order(done, count)
    }

    /// Asks one thing.
    pub(crate) async fn ask_one(&self, ask: Ask, timeout: Duration) -> Result<Response, Error> {
        self.ask(vec![ask], timeout)
            .await
            .pop()
            .unwrap_or(Err(LATE))
    }

    /// Asks one core, whatever the shard.
    pub(crate) async fn ask_core(
        &self,
        index: usize,
        ask: Ask,
        timeout: Duration,
    ) -> Result<Response, Error> {
        let replies = Replies::new();
        let ticket = self.ticket(&ask, 0, &replies, timeout);
        let request = ask.request;
        self.cores
            .submit_to(index, vec![Submission { request, ticket }]);
        let done = self.gather(&replies, 1, timeout).await;
        in_order(done, 1).pop().unwrap_or(Err(LATE))
    }

    /// The generation that this node shows of a keyspace; `None` where it has no mirror of it. Whoever asks several shards
    /// asks for this first, and then for that generation of each.
    pub(crate) async fn mirror_shown(
        &self,
        keyspace: &Keyspace,
        timeout: Duration,
    ) -> Result<Option<MirrorStamp>, Error> {
        if keyspace.policy.mode != Mode::Snapshot || keyspace.policy.home == Some(self.shared.zone)
        {
            return Ok(None);
        }
        let ask = Ask {
            kind: Kind::Admin,
            keyspace: keyspace.id,
            shard: ShardId(0),
            request: Request::Mirrors {
                keyspace: keyspace.id,
                want: MirrorWant::Shown,
            },
            verdict: Verdict::of_node(),
        };
        if let Response::MirrorShown(shown) = self.ask_one(ask, timeout).await? {
            Ok(shown)
        } else {
            Err(LATE)
        }
    }

    /// What is known of the mirrors of a keyspace, where its cuts are taken.
    pub(crate) async fn mirror_status(
        &self,
        keyspace: KeyspaceId,
        timeout: Duration,
    ) -> Option<MirrorStatus> {
        let ask = Ask {
            kind: Kind::Admin,
            keyspace,
            shard: ShardId(0),
            request: Request::Mirrors {
                keyspace,
                want: MirrorWant::Status,
            },
            verdict: Verdict::of_node(),
        };
        if let Ok(Response::Mirror(status)) = self.ask_one(ask, timeout).await {
            Some(*status)
        } else {
            None
        }
    }

    /// The cores in turn.
    pub(crate) fn next_core(&self) -> usize {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        turn.checked_rem(self.cores.count()).unwrap_or(0)
    }

    /// Waits for `count` answers, a little past their deadline.
    pub(crate) async fn gather(
        &self,
        replies: &Replies,
        count: usize,
        timeout: Duration,
    ) -> Vec<Done> {
        let mut all = Vec::with_capacity(count);
        let take = |done: Vec<Done>| all.extend(done);
        self.gather_each(replies, count, timeout, take).await;
        all
    }

    /// The same. Hands over what there is as it comes.
    pub(crate) async fn gather_each(
        &self,
        replies: &Replies,
        mut missing: usize,
        timeout: Duration,
        mut take: impl FnMut(Vec<Done>) + Send,
    ) {
        let gathered = tokio::time::timeout(timeout + GRACE, async {
            while missing > 0 {
                let done = replies.take().await;
                missing = missing.saturating_sub(done.len());
                for one in &done {
                    self.count(one);
                }
                take(done);
            }
        });
        // What has not come by then is answered as late.
        drop(gathered.await);
    }

    /// Counts an answer.
    pub(crate) fn count(&self, done: &Done) {
        let outcome = done.result.as_ref().map_or_else(Error::reason, |_| "ok");
        self.answered(
            done.ticket.keyspace,
            done.ticket.kind,
            outcome,
            done.ticket.started.elapsed(),
        );
    }

    /// The same by its parts: `ok`, or a reason.
    pub(crate) fn answered(
        &self,
        keyspace: KeyspaceId,
        kind: Kind,
        outcome: &'static str,
        took: Duration,
    ) {
        self.shared.metrics.answered(kind, outcome, took);
        self.shared.history.answered(keyspace, kind, outcome, took);
    }

    /// Tells the cores how this node is.
    pub(crate) fn tell_fitness(&self) {
        let shared = &self.shared;
        self.cores.tell_fitness(shared.node, shared.fitness());
    }

    /// Every group of this node; `None` when a core does not answer.
    pub(crate) async fn groups(&self, timeout: Duration) -> Option<Vec<GroupStatus>> {
        let mut groups = Vec::new();
        for answer in self.each_core(&Request::Groups, timeout).await {
            let Ok(Response::Groups(part)) = answer else {
                return None;
            };
            groups.extend(part);
        }
        Some(groups)
    }

    /// What all cores say of copies of shards; `None` where one does not answer.
    pub(crate) async fn copies(&self, timeout: Duration) -> Option<Copies> {
        let answers = self.each_core(&Request::Copies, timeout).await;
        let said = answers.into_iter().map(|answer| match answer {
            Ok(Response::Copies(copies)) => Some(*copies),
            Ok(_) | Err(_) => None,
        });
        let said: Option<Vec<Copies>> = said.collect();
        said?.into_iter().reduce(Copies::and)
    }

    /// Asks every core the same.
    async fn each_core(
        &self,
        request: &Request,
        timeout: Duration,
    ) -> Vec<Result<Response, Error>> {
        let replies = Replies::new();
        let cores = self.cores.count();
        for index in 0..cores {
            let ask = Ask {
                kind: Kind::Admin,
                keyspace: KeyspaceId::CONTROL,
                shard: ShardId(0),
                request: request.clone(),
                verdict: Verdict::of_node(),
            };
            let slot = u64::try_from(index).unwrap_or(u64::MAX);
            let ticket = self.ticket(&ask, slot, &replies, timeout);
            self.cores.submit_to(
                index,
                vec![Submission {
                    request: ask.request,
                    ticket,
                }],
            );
        }
        in_order(self.gather(&replies, cores, timeout).await, cores)
    }

    /// The lag of shards; those that do not answer are left out.
    pub(crate) async fn lag_of(
        &self,
        shards: Vec<(KeyspaceId, ShardId)>,
        timeout: Duration,
    ) -> Vec<(KeyspaceId, ZoneLag)> {
        let ask = |&(keyspace, shard): &(KeyspaceId, ShardId)| Ask {
            kind: Kind::Admin,
            keyspace,
            shard,
            request: Request::Lag { keyspace, shard },
            verdict: Verdict::of_node(),
        };
        let answers = self.ask(shards.iter().map(ask).collect(), timeout).await;
        let mut lags = Vec::new();
        for ((keyspace, _), answer) in shards.into_iter().zip(answers) {
            if let Ok(Response::Lag(zones)) = answer {
                lags.extend(zones.into_iter().map(|lag| (keyspace, lag)));
            }
        }
        lags
    }
}

/// No answer came, though the core owes one.
const LATE: Error = Error::DeadlineExceeded {
    effect: EffectOf::Unknown,
};

fn in_order(done: Vec<Done>, count: usize) -> Vec<Result<Response, Error>> {
    let mut by_slot: BTreeMap<u64, Result<Response, Error>> = done
        .into_iter()
        .map(|done| (done.ticket.slot, done.result))
        .collect();
    (0..)
        .take(count)
        .map(|slot| by_slot.remove(&slot).unwrap_or(Err(LATE)))
        .collect()
}

/// Whole milliseconds, at least one.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis())
        .unwrap_or(u64::MAX)
        .max(1)
}
