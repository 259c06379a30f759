//! The coordinator side of a view: it pins every shard, then confirms every pin, and starts again
//! if a step fails.

use std::collections::{BTreeMap, BTreeSet};

use rand::Rng;
use rand::rngs::StdRng;

use super::Views;
use crate::api::inner::{InnerRequest, InnerResponse};
use crate::api::origin::{Origin, Requester};
use crate::api::output::Stage;
use crate::api::request::Response;
use crate::api::transaction::{OpenView, TransactionId};
use crate::desk::pending::{Own, PinTarget};
use crate::desk::{Desk, Question, To};
use crate::error::Error;
use crate::ids::{KeyspaceId, NodeId, ShardId};
use crate::limits::READ_VIEWS_MAX;
use crate::node::Node;
use crate::time::Now;

/// The maximum number of attempts to open a view before the client receives an error.
const OPEN_ATTEMPTS_MAX: u32 = 4;

/// The number of bits by which the random view id shrinks with each attempt. A view may wait only
/// for views with greater ids, so a view that was rejected is more likely to be allowed to wait
/// next time.
const ATTEMPT_BITS: u32 = 4;

/// How long the shards may take to respond to a pin or a confirmation, in milliseconds.
const OPEN_STEP_MS: u64 = 500;

/// The state of a view that this core is opening.
#[derive(Debug)]
pub(crate) struct Opening {
    keyspace: KeyspaceId,
    origin: Origin,
    deadline_ns: u64,
    attempts: u32,
    /// For each shard that has responded, the node that pinned it and the log index of the pin.
    pins: BTreeMap<ShardId, (NodeId, u64)>,
    confirmed: BTreeSet<ShardId>,
    shards: u16,
}

impl Opening {
    pub(crate) const fn origin(&self) -> Origin {
        self.origin
    }
}

impl Views {
    /// Starts to open a view of a keyspace. Returns the `ViewPin` calls to make.
    pub(crate) fn open(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        rng: &mut StdRng,
        Requester {
            origin,
            deadline_ns,
        }: Requester,
        keyspace: KeyspaceId,
    ) -> Vec<Question> {
        let found = node.catalog.keyspaces.get(&keyspace);
        let Some(shards) = found.map(|found| found.shards) else {
            desk.answer(origin, Err(Error::KeyspaceNotFound));
            return Vec::new();
        };
        if self.openings.len() >= READ_VIEWS_MAX {
            let what = "the table of open read-only transactions".to_owned();
            desk.answer(origin, Err(Error::Overloaded { what }));
            return Vec::new();
        }
        let opening = Opening {
            keyspace,
            origin,
            deadline_ns,
            attempts: 0,
            pins: BTreeMap::new(),
            confirmed: BTreeSet::new(),
            shards,
        };
        self.pin_all(node, desk, rng, opening)
    }

    fn pin_all(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        rng: &mut StdRng,
        mut opening: Opening,
    ) -> Vec<Question> {
        let view = rng.random::<u64>() >> (ATTEMPT_BITS * opening.attempts);
        opening.attempts += 1;
        opening.pins.clear();
        opening.confirmed.clear();
        let keyspace = opening.keyspace;
        let deadline_ns = opening.step_ns(node.now);
        let mut questions = Vec::new();
        for shard in (0..opening.shards).map(ShardId) {
            let leader = node
                .own_group(keyspace, shard)
                .ok_or(Error::KeyspaceNotFound)
                .and_then(|group| desk.leader(node, group).ok_or(Error::NoQuorum));
            let leader = match leader {
                Ok(leader) => leader,
                Err(error) => {
                    desk.answer(opening.origin, Err(error));
                    return questions;
                }
            };
            let request = InnerRequest::ViewPin {
                keyspace,
                shard,
                id: view,
            };
            let own = Own::Pin(PinTarget {
                view,
                shard,
                node: leader,
            });
            questions.push(Question::new(To::Node(leader), request, (own, deadline_ns)));
        }
        self.openings.insert(view, opening);
        questions
    }

    /// Handles a shard's response to `ViewPin`. Returns the next calls to make: the confirmations
    /// after the last pin, or those of a retry after an error.
    pub(crate) fn pinned(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        rng: &mut StdRng,
        target: PinTarget,
        result: Result<Response, Error>,
    ) -> Vec<Question> {
        let PinTarget {
            view,
            shard,
            node: by,
        } = target;
        let Some(opening) = self.openings.get_mut(&view) else {
            return Vec::new();
        };
        if let Some(group) = node.own_group(opening.keyspace, shard) {
            desk.learn_leader(node, group, by, &result);
        }
        let error = match result {
            Ok(Response::Inner(inner)) => {
                let InnerResponse::ViewPinned { index } = *inner else {
                    return Vec::new();
                };
                opening.pins.insert(shard, (by, index));
                if opening.pins.len() < usize::from(opening.shards) {
                    return Vec::new();
                }
                desk.stage(node, TransactionId(0), Stage::AllPinned);
                return opening.confirm_all(node.now, view);
            }
            Ok(_) => Error::NoQuorum,
            Err(error) => error,
        };
        self.reopen(node, desk, rng, view, error)
    }

    /// Handles a shard's response to `ViewConfirm`. Responds to the client after the last
    /// confirmation, or returns the calls of a retry after an error.
    pub(crate) fn confirmed(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        rng: &mut StdRng,
        view: u64,
        shard: ShardId,
        result: Result<Response, Error>,
    ) -> Vec<Question> {
        let Some(opening) = self.openings.get_mut(&view) else {
            return Vec::new();
        };
        if let Err(error) = result {
            return self.reopen(node, desk, rng, view, error);
        }
        opening.confirmed.insert(shard);
        if opening.confirmed.len() == usize::from(opening.shards)
            && let Some(opening) = self.openings.remove(&view)
        {
            let open = Response::ViewOpened(opening.opened(view));
            desk.answer(opening.origin, Ok(open));
        }
        Vec::new()
    }

    /// Handles a failed attempt to open a view. Drops the pins that were taken, and then either
    /// starts a new attempt or returns the error to the client.
    fn reopen(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        rng: &mut StdRng,
        view: u64,
        error: Error,
    ) -> Vec<Question> {
        let Some(opening) = self.openings.remove(&view) else {
            return Vec::new();
        };
        let taken = opening.pins.iter();
        let taken = taken.map(|(shard, (by, _))| (*shard, *by));
        let mut questions: Vec<Question> = closing(opening.keyspace, view, taken).collect();
        let may_help = matches!(
            error,
            Error::NotLeader { leader: Some(_) } | Error::ViewLost
        );
        let in_time = node.now.mono_ns < opening.deadline_ns;
        if may_help && opening.attempts < OPEN_ATTEMPTS_MAX && in_time {
            questions.extend(self.pin_all(node, desk, rng, opening));
            return questions;
        }
        let nobody = matches!(
            error,
            Error::NotLeader { .. } | Error::DeadlineExceeded { .. } | Error::ViewLost
        );
        let error = if nobody { Error::NoQuorum } else { error };
        desk.answer(opening.origin, Err(error));
        questions
    }
}

impl Opening {
    /// Returns the deadline for the shards' responses to the current step.
    fn step_ns(&self, now: Now) -> u64 {
        self.deadline_ns.min(now.after_ms(OPEN_STEP_MS))
    }

    fn confirm_all(&self, now: Now, view: u64) -> Vec<Question> {
        let pins: Vec<(NodeId, u64)> = self.pins.values().copied().collect();
        let deadline_ns = self.step_ns(now);
        let parts = self.pins.iter().map(|(shard, (by, _))| {
            let request = InnerRequest::ViewConfirm {
                keyspace: self.keyspace,
                shard: *shard,
                id: view,
                pins: pins.clone(),
            };
            let shard = *shard;
            let own = (Own::Confirm { view, shard }, deadline_ns);
            Question::new(To::Node(*by), request, own)
        });
        parts.collect()
    }

    fn opened(&self, view: u64) -> OpenView {
        OpenView {
            id: view,
            keyspace: self.keyspace,
            pins: self.pins.values().map(|(by, _)| *by).collect(),
        }
    }
}

impl OpenView {
    /// Returns the `ViewDrop` calls that release the view's pins once the view is no longer needed.
    pub(crate) fn closing(&self) -> impl Iterator<Item = Question> {
        let parts = (0..).map(ShardId).zip(self.pins.iter().copied());
        closing(self.keyspace, self.id, parts)
    }
}

fn closing(
    keyspace: KeyspaceId,
    id: u64,
    parts: impl Iterator<Item = (ShardId, NodeId)>,
) -> impl Iterator<Item = Question> {
    parts.map(move |(shard, by)| {
        let request = InnerRequest::ViewDrop {
            keyspace,
            shard,
            id,
        };
        Question::said(To::Node(by), request)
    })
}
