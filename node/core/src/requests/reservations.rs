//! Queues the clients that contend for a key, so that a distant one does not lose every race.
//!
//! A client that has lost an attempt reads the key again with a *reservation*, which names the op id of its next
//! write. The leader serves such reads one at a time, oldest op id first, and delays all other writes to the key
//! until the holder's write arrives or its time is over. See `docs/internals/transactions.md`.
//!
//! Invariant: this only orders requests. Their conditions are still checked when they are applied, so a reservation
//! that is lost, for example with its leader, costs one more attempt. Nothing is stored.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::OpId;

use crate::api::internal_requests::InternalRequest;
use crate::api::request::{Query, Request, ShardRequest};
use crate::api::transaction::{TransactionAction, TransactionComparison};
use crate::consensus::Group;
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId};
use crate::limits::{RESERVATION_MS, RESERVATION_ROUND_TRIPS, RESERVATION_WAITERS_MAX};
use crate::node_context::NodeContext;
use crate::replica::groups::Groups;
use crate::tracker::{RequestTracker, RoutedRequest};

/// A request and its route.
pub(crate) type Routed = (RoutedRequest, Request);

/// Tells whether this core coordinates a transaction with an op id.
type IsCoordinating<'a> = &'a dyn Fn(KeyspaceId, OpId) -> bool;

/// The contended keys of the groups that this core leads.
#[derive(Default)]
pub(crate) struct Reservations {
    queues: BTreeMap<(GroupId, Bytes), KeyQueue>,
    /// The number of requests in all queues.
    waiters: usize,
}

struct KeyQueue {
    turn: Turn,
    /// The time at which `turn` ends in any case.
    until_ns: u64,
    /// The reads that wait for a turn, by the timestamp and the id of their op id.
    reads: BTreeMap<(u64, u128), Waiter>,
    writes: Vec<Waiter>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    /// The next holder must not read before the log is applied up to this index, which is known once nothing is queued.
    Draining(Option<u64>),
    /// The holder has been sent its read.
    Held(OpId),
    /// The holder's write has arrived. A transaction over several shards is proposed only after their votes.
    Committing(OpId),
}

struct Waiter {
    request: Routed,
    /// Half of the time to the request's deadline. A write then proceeds, and a read is rejected so that it is repeated.
    until_ns: u64,
}

impl Reservations {
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Returns a request that has reached its leader, unless it must wait.
    pub(crate) fn admit(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        routed: Routed,
    ) -> Option<Routed> {
        if let Some(Query::Reserving {
            key,
            op_id,
            releases,
            ..
        }) = routed.1.as_read().map(|read| &read.query)
        {
            let (place, op_id) = ((routed.0.group, key.clone()), *op_id);
            if *releases {
                self.end_turn(&place, op_id);
                return Some(as_plain_read(routed));
            }
            return self.reserve(node, tracker, place, op_id, routed);
        }
        if self.is_empty() {
            return Some(routed);
        }

        let Some((op_id, keys)) = accessed_keys(&routed.1) else {
            return Some(routed);
        };
        let (mut is_holder, mut blocked_at) = (false, None);
        for (key, is_written) in keys {
            let place = (routed.0.group, key.clone());
            is_holder |= self.end_turn(&place, op_id);
            blocked_at =
                blocked_at.or((is_written && self.queues.contains_key(&place)).then_some(place));
        }

        // A holder waits for no other, because two could wait for each other.
        let may_wait = !is_holder && self.waiters < RESERVATION_WAITERS_MAX;
        let Some(queue) = blocked_at
            .filter(|_| may_wait)
            .and_then(|place| self.queues.get_mut(&place))
        else {
            return Some(routed);
        };
        queue.writes.push(Waiter::new(node, routed));
        self.waiters += 1;
        None
    }

    fn reserve(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        place: (GroupId, Bytes),
        op_id: OpId,
        routed: Routed,
    ) -> Option<Routed> {
        let is_holder = self
            .queues
            .get(&place)
            .is_some_and(|queue| queue.turn == Turn::Held(op_id));
        if is_holder || self.waiters.max(self.queues.len()) >= RESERVATION_WAITERS_MAX {
            return Some(as_plain_read(routed));
        }

        let queue = self.queues.entry(place).or_insert_with(|| KeyQueue {
            turn: Turn::Draining(None),
            until_ns: turn_end_ns(node),
            reads: BTreeMap::new(),
            writes: Vec::new(),
        });
        match queue
            .reads
            .insert((op_id.stamp_ms, op_id.id), Waiter::new(node, routed))
        {
            Some(earlier) => earlier.reject(tracker),
            None => self.waiters += 1,
        }
        None
    }

    /// Returns whether `op_id` holds the key, and ends its turn if so.
    fn end_turn(&mut self, place: &(GroupId, Bytes), op_id: OpId) -> bool {
        let is_own = |queue: &&mut KeyQueue| {
            [Turn::Held(op_id), Turn::Committing(op_id)].contains(&queue.turn)
        };
        let queue = self.queues.get_mut(place).filter(is_own);
        queue
            .map(|queue| queue.turn = Turn::Committing(op_id))
            .is_some()
    }

    /// Advances every queue, and returns the requests that no longer wait.
    pub(crate) fn advance(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        groups: &Groups,
        is_coordinating: IsCoordinating<'_>,
    ) -> Vec<Routed> {
        let mut ready = Vec::new();
        self.queues.retain(|(id, _), queue| {
            let leader = groups.group(*id).filter(|group| group.is_leader());
            let is_kept =
                leader.is_some_and(|group| queue.advance(node, group, is_coordinating, &mut ready));

            let is_due = |waiter: &Waiter| !is_kept || waiter.until_ns <= node.now.mono_ns;
            ready.extend(
                queue
                    .writes
                    .extract_if(.., |write| is_due(write))
                    .map(|write| write.request),
            );
            queue
                .reads
                .extract_if(.., |_, read| is_due(read))
                .for_each(|(_, read)| read.reject(tracker));
            is_kept
        });

        self.waiters = self
            .queues
            .values()
            .map(|queue| queue.reads.len() + queue.writes.len())
            .sum();
        ready
    }
}

impl KeyQueue {
    /// Moves on to the next turn if the current one has ended. Returns whether the key is still contended.
    fn advance(
        &mut self,
        node: &NodeContext,
        group: &Group,
        is_coordinating: IsCoordinating<'_>,
        ready: &mut Vec<Routed>,
    ) -> bool {
        let is_over = self.until_ns <= node.now.mono_ns;
        self.turn = match self.turn {
            Turn::Held(_) if !is_over => return true,
            Turn::Committing(op_id) if !is_over && is_coordinating(group.id.keyspace, op_id) => {
                return true;
            }
            Turn::Held(_) | Turn::Committing(_) => {
                ready.extend(self.writes.drain(..).map(|write| write.request));
                Turn::Draining(None)
            }
            Turn::Draining(index) => {
                let index = index.or_else(|| group.last_proposed_index());
                if !is_over && index.is_none_or(|index| group.machine.applied() < index) {
                    self.turn = Turn::Draining(index);
                    return true;
                }
                let Some(((stamp_ms, id), read)) = self.reads.pop_first() else {
                    return false;
                };
                ready.push(as_plain_read(read.request));
                Turn::Held(OpId { stamp_ms, id })
            }
        };

        self.until_ns = turn_end_ns(node);
        matches!(self.turn, Turn::Held(_)) || !self.reads.is_empty()
    }
}

impl Waiter {
    const fn new(node: &NodeContext, request: Routed) -> Self {
        let until_ns = node.now.mono_ns.midpoint(request.0.deadline_ns);
        Self { request, until_ns }
    }

    fn reject(self, tracker: &mut RequestTracker) {
        let what = "the queue of the clients that update this key".to_owned();
        tracker.respond(self.request.0.origin, Err(Error::Overloaded { what }));
    }
}

fn turn_end_ns(node: &NodeContext) -> u64 {
    node.now.after_ms(
        RESERVATION_MS + RESERVATION_ROUND_TRIPS * node.link_delays.round_trip_ms(|_| true),
    )
}

fn as_plain_read((routed, mut request): Routed) -> Routed {
    if let Request::Shard(ShardRequest::Read(read)) = &mut request
        && let Query::Reserving {
            key, is_stamped, ..
        } = &read.query
    {
        let key = key.clone();
        read.query = if *is_stamped {
            Query::StampedGet { key }
        } else {
            Query::Get { key }
        };
    }
    (routed, request)
}

/// Returns the op id of a request that may write, and its keys, each with whether it is written.
fn accessed_keys(request: &Request) -> Option<(OpId, Vec<(&Bytes, bool)>)> {
    let (op_id, compare, then, otherwise) = if let Request::Shard(ShardRequest::Write(write, _)) =
        request
    {
        return Some((write.op_id, vec![(&write.key, true)]));
    } else if let Request::Shard(ShardRequest::Transact(whole, _)) = request {
        (whole.op_id, &whole.compare, &whole.then, &whole.otherwise)
    } else if let Request::Internal(inner) = request
        && let InternalRequest::Prepare(prepare) | InternalRequest::PrepareBranches(prepare, _) =
            &**inner
    {
        (
            prepare.op_id,
            &prepare.part.compare,
            &prepare.part.then,
            &prepare.part.otherwise,
        )
    } else {
        return None;
    };

    let compared = compare
        .iter()
        .filter_map(TransactionComparison::key)
        .map(|key| (key, false));
    let actions = then
        .iter()
        .chain(otherwise)
        .map(|action: &TransactionAction| (action.key(), action.is_write()));
    Some((op_id, compared.chain(actions).collect()))
}
