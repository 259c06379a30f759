//! Opens a view. The coordinator asks each shard's leader to take (*pin*) a snapshot, then asks
//! each to confirm it, and starts again if a step fails.

use std::collections::{BTreeMap, BTreeSet};

use rand::Rng;
use rand::rngs::StdRng;

use super::ViewTable;
use crate::api::internal_requests::{InternalRequest, InternalResponse};
use crate::api::request::Response;
use crate::api::request_origin::{RequestOrigin, Requester};
use crate::api::transaction::ViewHandle;
use crate::catalog::Mode;
use crate::error::Error;
use crate::ids::{KeyspaceId, NodeId, ShardId};
use crate::limits::READ_VIEWS_MAX;
use crate::marks::Mark;
use crate::node_context::NodeContext;
use crate::time::Now;
use crate::tracker::wait_reason::{InternalWait, ViewPinTarget};
use crate::tracker::{CallTarget, InternalCall, RequestTracker};

/// The maximum number of attempts to open a view before the client receives an error.
const OPEN_ATTEMPTS_MAX: u32 = 4;

/// The number of bits by which the random id of a view shrinks with each attempt to open it. To
/// prevent deadlocks, a view may wait only for concurrent views with greater ids, so a smaller id
/// makes the next attempt more likely to succeed.
const ATTEMPT_BITS: u32 = 4;

/// How long the shards may take to respond to a request to take or confirm their snapshot, in
/// milliseconds.
const OPEN_STEP_MS: u64 = 500;

/// Replaces `OPEN_STEP_MS` in a `sync` keyspace and in a mirror zone, where a pin waits for other zones.
const MULTI_ZONE_STEP_MS: u64 = 700;

/// Replaces `MULTI_ZONE_STEP_MS` on long links. It exceeds the time for which a pin holds responses.
const STEP_ROUND_TRIPS: u64 = 5;

/// The state of a view that this core is opening.
#[derive(Debug)]
pub(crate) struct ViewCoordinator {
    keyspace: KeyspaceId,
    origin: RequestOrigin,
    deadline_ns: u64,
    attempts: u32,
    /// For each shard that has responded, the node that took its snapshot and the log index of that
    /// snapshot.
    pins: BTreeMap<ShardId, (NodeId, u64)>,
    confirmed: BTreeSet<ShardId>,
    shards: u16,
    step_ms: u64,
}

impl ViewCoordinator {
    pub(crate) const fn origin(&self) -> RequestOrigin {
        self.origin
    }
}

impl ViewTable {
    /// Starts to open a view. Returns the `ViewPin` calls that ask each shard's leader to take its
    /// snapshot.
    pub(crate) fn open(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        rng: &mut StdRng,
        Requester {
            origin,
            deadline_ns,
        }: Requester,
        keyspace: KeyspaceId,
    ) -> Vec<InternalCall> {
        let found = node.catalog.keyspaces.get(&keyspace);
        let Some(shards) = found.map(|found| found.shards) else {
            tracker.respond(origin, Err(Error::KeyspaceNotFound));
            return Vec::new();
        };
        if self.opening.len() >= READ_VIEWS_MAX {
            let what = "the table of open read-only transactions".to_owned();
            tracker.respond(origin, Err(Error::Overloaded { what }));
            return Vec::new();
        }
        let is_sync = found.is_some_and(|found| found.policy.mode == Mode::Sync);
        let opening = ViewCoordinator {
            step_ms: if is_sync || node.has_mirror_of(keyspace) {
                MULTI_ZONE_STEP_MS.max(STEP_ROUND_TRIPS * node.round_trip_ms(keyspace))
            } else {
                OPEN_STEP_MS
            },
            keyspace,
            origin,
            deadline_ns,
            attempts: 0,
            pins: BTreeMap::new(),
            confirmed: BTreeSet::new(),
            shards,
        };
        self.pin_all(node, tracker, rng, opening)
    }

    fn pin_all(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        rng: &mut StdRng,
        mut opening: ViewCoordinator,
    ) -> Vec<InternalCall> {
        let view = rng.random::<u64>() >> (ATTEMPT_BITS * opening.attempts);
        opening.attempts += 1;
        opening.pins.clear();
        opening.confirmed.clear();
        let keyspace = opening.keyspace;
        let deadline_ns = opening.step_deadline_ns(node.now);
        let mut calls = Vec::new();
        for shard in (0..opening.shards).map(ShardId) {
            let leader = node
                .serving_group(keyspace, shard)
                .ok_or(Error::KeyspaceNotFound)
                .and_then(|group| tracker.presumed_leader(node, group).ok_or(Error::NoQuorum));
            let leader = match leader {
                Ok(leader) => leader,
                Err(error) => {
                    tracker.respond(opening.origin, Err(error));
                    return calls;
                }
            };
            let request = InternalRequest::ViewPin {
                keyspace,
                shard,
                id: view,
            };
            let wait = InternalWait::ViewPin(ViewPinTarget {
                view,
                shard,
                node: leader,
            });
            calls.push(InternalCall::new(
                CallTarget::Node(leader),
                request,
                (wait, deadline_ns),
            ));
        }
        self.opening.insert(view, opening);
        calls
    }

    /// Handles a shard's response to `ViewPin`, the request to take its snapshot. Returns the next
    /// calls to make: the confirmation requests once every shard has responded, or those of a retry
    /// after an error.
    pub(crate) fn handle_pin_response(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        rng: &mut StdRng,
        target: ViewPinTarget,
        result: Result<Response, Error>,
    ) -> Vec<InternalCall> {
        let ViewPinTarget {
            view,
            shard,
            node: holder,
        } = target;
        let Some(opening) = self.opening.get_mut(&view) else {
            return Vec::new();
        };
        if let Some(group) = node.serving_group(opening.keyspace, shard) {
            tracker.learn_leader(node, group, holder, &result);
        }
        let error = match result {
            Ok(Response::Internal(inner)) => {
                let InternalResponse::ViewPinned { index } = *inner else {
                    return Vec::new();
                };
                opening.pins.insert(shard, (holder, index));
                if opening.pins.len() < usize::from(opening.shards) {
                    return Vec::new();
                }
                Mark::ViewAllPinned.reach();
                return opening.confirm_all(node.now, view);
            }
            Ok(_) => Error::NoQuorum,
            Err(error) => error,
        };
        self.retry_or_fail(node, tracker, rng, view, error)
    }

    /// Handles a shard's response to `ViewConfirm`, the request to confirm its snapshot. Responds
    /// to the client after the last confirmation, or returns the calls of a retry after an error.
    pub(crate) fn handle_confirm_response(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        rng: &mut StdRng,
        view: u64,
        shard: ShardId,
        result: Result<Response, Error>,
    ) -> Vec<InternalCall> {
        let Some(opening) = self.opening.get_mut(&view) else {
            return Vec::new();
        };
        if let Err(error) = result {
            return self.retry_or_fail(node, tracker, rng, view, error);
        }
        opening.confirmed.insert(shard);
        if opening.confirmed.len() == usize::from(opening.shards)
            && let Some(opening) = self.opening.remove(&view)
        {
            let response = Response::ViewOpened(opening.to_open_view(view));
            tracker.respond(opening.origin, Ok(response));
        }
        Vec::new()
    }

    /// Handles a failed attempt to open a keyspace-wide read snapshot. Releases the shard snapshots
    /// that were taken, and then either starts a new attempt or returns the error to the client.
    fn retry_or_fail(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        rng: &mut StdRng,
        view: u64,
        error: Error,
    ) -> Vec<InternalCall> {
        let Some(opening) = self.opening.remove(&view) else {
            return Vec::new();
        };
        let pins = opening.pins.iter();
        let pins = pins.map(|(shard, (holder, _))| (*shard, *holder));
        let mut calls: Vec<InternalCall> = drop_calls(opening.keyspace, view, pins).collect();
        let is_retryable = matches!(
            error,
            Error::NotLeader { leader: Some(_) } | Error::ViewLost
        );
        let in_time = node.now.mono_ns < opening.deadline_ns;
        if is_retryable && opening.attempts < OPEN_ATTEMPTS_MAX && in_time {
            calls.extend(self.pin_all(node, tracker, rng, opening));
            return calls;
        }
        let is_unavailable = matches!(
            error,
            Error::NotLeader { .. } | Error::DeadlineExceeded { .. } | Error::ViewLost
        );
        let error = if is_unavailable {
            Error::NoQuorum
        } else {
            error
        };
        tracker.respond(opening.origin, Err(error));
        calls
    }
}

impl ViewCoordinator {
    /// Returns the deadline for the shards' responses to the current requests to take or confirm
    /// their snapshots.
    fn step_deadline_ns(&self, now: Now) -> u64 {
        self.deadline_ns.min(now.after_ms(self.step_ms))
    }

    fn confirm_all(&self, now: Now, view: u64) -> Vec<InternalCall> {
        let pins: Vec<(NodeId, u64)> = self.pins.values().copied().collect();
        let deadline_ns = self.step_deadline_ns(now);
        let calls = self.pins.iter().map(|(shard, (holder, _))| {
            let request = InternalRequest::ViewConfirm {
                keyspace: self.keyspace,
                shard: *shard,
                id: view,
                pins: pins.clone(),
            };
            let shard = *shard;
            let wait = (InternalWait::ViewConfirm { view, shard }, deadline_ns);
            InternalCall::new(CallTarget::Node(*holder), request, wait)
        });
        calls.collect()
    }

    fn to_open_view(&self, view: u64) -> ViewHandle {
        ViewHandle {
            id: view,
            keyspace: self.keyspace,
            pins: self.pins.values().map(|(holder, _)| *holder).collect(),
        }
    }
}

impl ViewHandle {
    /// Returns the `ViewDrop` calls that release each shard's snapshot once this view is no longer
    /// needed.
    pub(crate) fn drop_calls(&self) -> impl Iterator<Item = InternalCall> {
        let pins = (0..).map(ShardId).zip(self.pins.iter().copied());
        drop_calls(self.keyspace, self.id, pins)
    }
}

fn drop_calls(
    keyspace: KeyspaceId,
    id: u64,
    pins: impl Iterator<Item = (ShardId, NodeId)>,
) -> impl Iterator<Item = InternalCall> {
    pins.map(move |(shard, holder)| {
        let request = InternalRequest::ViewDrop {
            keyspace,
            shard,
            id,
        };
        InternalCall::one_way(CallTarget::Node(holder), request)
    })
}
