//! Sends requests to the cores and waits for all of their responses. Unary calls, scans, admin.v1
//! and the metrics endpoint use this module.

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

/// Extra time to wait for a response after its deadline. A core reports an expired deadline only on
/// its next tick.
const GRACE: Duration = Duration::from_secs(2);

/// A request for a core, with the keyspace and shard that it is routed by.
#[derive(Debug)]
pub(crate) struct Ask {
    pub(crate) kind: Kind,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) shard: ShardId,
    pub(crate) request: Request,
    /// Proof that the caller is authorized to make the request.
    pub(crate) verdict: Verdict,
}

impl Ask {
    /// If `forward` is set, marks the request so that a mirror zone forwards it to the home zone.
    pub(crate) fn forwardable(self, forward: bool) -> Self {
        let request = if forward {
            Request::AtHome(Box::new(self.request))
        } else {
            self.request
        };
        Self { request, ..self }
    }
}

/// The handle through which services send requests to this node's cores.
#[derive(Debug)]
pub(crate) struct Calls {
    pub(crate) shared: Arc<Shared>,
    pub(crate) cores: Arc<Cores>,
    pub(crate) links: Arc<Links>,
    /// A round-robin counter that selects the core on which a view is opened.
    pub(crate) turn: AtomicUsize,
}

impl Calls {
    /// Creates a ticket that routes the response to `replies`. The fields that are only needed to
    /// encode a client response, such as the key and the session, are left empty.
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

    /// Submits all requests together, and returns their responses in the order of the requests.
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

    /// Submits one request and returns its response.
    pub(crate) async fn ask_one(&self, ask: Ask, timeout: Duration) -> Result<Response, Error> {
        self.ask(vec![ask], timeout)
            .await
            .pop()
            .unwrap_or(Err(LATE))
    }

    /// Sends a request to the core with the given index, regardless of which core owns the shard.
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

    /// Returns the mirror generation of `keyspace` that this node currently serves, or `None` if
    /// the node has no mirror of the keyspace.
    ///
    /// To read several shards consistently, call this first and then request that generation from
    /// each shard.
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

    /// Returns the status of a keyspace's mirrors, as known in the zone that takes the keyspace's
    /// cuts.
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

    /// Returns the index of the next core in round-robin order.
    pub(crate) fn next_core(&self) -> usize {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        turn.checked_rem(self.cores.count()).unwrap_or(0)
    }

    /// Waits for `count` responses and returns those that arrive. Stops waiting shortly after
    /// `timeout`.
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

    /// Like `collect_responses`, but passes each batch of responses to `on_batch` as it arrives.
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
        // A request that still has no response is reported to the client as timed out.
        drop(gathered.await);
    }

    /// Records a completed request in the metrics and the history.
    pub(crate) fn count(&self, done: &Done) {
        let outcome = done.result.as_ref().map_or_else(Error::reason, |_| "ok");
        self.answered(
            done.ticket.keyspace,
            done.ticket.kind,
            outcome,
            done.ticket.started.elapsed(),
        );
    }

    /// Records the outcome and latency of a request in the metrics and the history. `outcome` is
    /// `ok` or an error reason.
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

    /// Sends the current condition of this node to its cores.
    pub(crate) fn tell_fitness(&self) {
        let shared = &self.shared;
        self.cores.tell_fitness(shared.node, shared.fitness());
    }

    /// Returns the status of every group on this node, or `None` if a core does not respond.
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

    /// Returns the replica health that all cores report, merged into one value, or `None` if a core
    /// does not respond.
    pub(crate) async fn copies(&self, timeout: Duration) -> Option<Copies> {
        let answers = self.each_core(&Request::Copies, timeout).await;
        let said = answers.into_iter().map(|answer| match answer {
            Ok(Response::Copies(copies)) => Some(*copies),
            Ok(_) | Err(_) => None,
        });
        let said: Option<Vec<Copies>> = said.collect();
        said?.into_iter().reduce(Copies::and)
    }

    /// Sends `request` to every core, and returns the responses in the order of the cores.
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

    /// Returns the replication lag of the given shards. Shards that do not respond are omitted.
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

/// The error for a request to which the core did not respond in time.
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

/// Converts `duration` to milliseconds, rounded down but at least 1.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis())
        .unwrap_or(u64::MAX)
        .max(1)
}
