//! Completes the linearizable reads of a `sync` shard that `consensus::fast_path` has cleared, or
//! sends them to the leader.
//!
//! A follower sends a read to the leader if the leader is delaying responses for a view, a prepared
//! transaction locks its keys, its data is damaged, or its result depends on the clock. The nodes'
//! clocks differ slightly, so a key could otherwise expire in one zone and reappear in another.

use crate::api::request::{Query, Read, ReadLevel, Request};
use crate::api::request_origin::RequestOrigin;
use crate::core::Core;
use crate::error::Error;
use crate::ids::{GroupId, RequestId};
use crate::limits::EXPIRY_MARGIN_MS;
use crate::reads::serve_at;
use crate::store::record_cache::CachedReader;
use crate::tracker::RoutedRequest;
use crate::tracker::wait_reason::WaitReason;
use crate::transactions::views::blocking_transactions;

/// A time by which every version with a TTL has expired.
const END_OF_TIME_MS: u64 = u64::MAX / 2;

impl Core {
    /// Completes the reads that have stopped waiting on the local replica. Returns those that a
    /// leader may serve under its lease, which must pass its view barrier first.
    pub(crate) fn finish_local_reads(&mut self, id: GroupId) -> Vec<RequestId> {
        let Some(group) = self.groups.group_mut(id) else {
            return Vec::new();
        };

        let (fast_path, view) = group.split_fast_path();
        let mut reads = fast_path.advance_local_reads(view, &self.node, &mut self.tracker);
        let is_leader = group.has_applied_in_term();
        let mut at_leader = Vec::new();
        for ticket in reads.ready {
            let waiter = self.tracker.waiters.get(ticket);
            let Some(WaitReason::Read(_, read)) = waiter.map(|waiter| waiter.reason.clone()) else {
                continue;
            };
            let shard = self.groups.group(id).and_then(|group| group.shard());
            let has_session = shard
                .is_some_and(|shard| self.node.has_session_writes(shard, read.session.as_deref()));
            if has_session && is_leader {
                at_leader.push(ticket);
            } else if has_session && self.can_serve_as_follower(id, &read) {
                self.serve_as_follower(id, ticket);
            } else {
                reads.fallbacks.push(ticket);
            }
        }
        for ticket in reads.fallbacks {
            self.fall_back_to_leader(id, ticket);
        }
        at_leader
    }

    /// Serves an eventual read from this complete replica. A tentative one becomes linearizable if its commit
    /// would fail on a lock, or would not notice that the clocks differ.
    pub(crate) fn start_eventual_read(&mut self, routed: RoutedRequest, mut read: Read) {
        if read.is_tentative() && !self.can_serve_tentatively(routed.group, &read) {
            read.level = ReadLevel::Linearizable;
            self.dispatch(routed, read.into());
        } else {
            self.read_local_replica(&routed, read);
        }
    }

    fn can_serve_tentatively(&mut self, id: GroupId, read: &Read) -> bool {
        let led = self.groups.group(id).filter(|group| group.is_leader());
        match led.and_then(|group| group.shard()) {
            Some(shard) => blocking_transactions(shard.locks(), &read.query).is_empty(),
            None => self.can_serve_as_follower(id, read),
        }
    }

    fn can_serve_as_follower(&mut self, id: GroupId, read: &Read) -> bool {
        let group = self
            .groups
            .group(id)
            .filter(|group| group.fast_path.may_expose_state(group.view()));
        let shard = group.and_then(|group| group.shard());
        if shard.is_none_or(|shard| !blocking_transactions(shard.locks(), &read.query).is_empty()) {
            return false;
        }
        let depends_on_clock = self.depends_on_clock(id, &read.query);
        self.node.ok_or_report(depends_on_clock) == Some(false)
            || self
                .node
                .config
                .injected_bugs
                .fast_path
                .follower_judges_expiry
                .is_on()
    }

    /// Returns whether `query` may find a version that expires soon, or that has expired without a
    /// log entry.
    fn depends_on_clock(&mut self, id: GroupId, query: &Query) -> Result<bool, Error> {
        let now_ms = self.node.agreed_time_ms();
        let horizon_ms = now_ms.map_or(END_OF_TIME_MS, |now_ms| now_ms + EXPIRY_MARGIN_MS);
        let engine = &*self.node.engine;
        if query.single_key().is_some() {
            let (store, sharding) = (
                CachedReader::new(engine, &self.record_cache),
                self.node.sharding(id.keyspace),
            );
            let result_at = |time_ms| serve_at(&store, id.keyspace, sharding, query, time_ms);
            return Ok(result_at(None)? != result_at(Some(horizon_ms))?);
        }
        if matches!(query, Query::Scan { .. } | Query::Index(_))
            && let Some(group) = self.groups.group_mut(id)
            && let Some(shard) = group.proposer().shard_mut()
        {
            return Ok(shard.no_expiry_until_ms(engine)? < horizon_ms);
        }
        // The other queries observe only logged expiries.
        Ok(false)
    }

    fn serve_as_follower(&mut self, id: GroupId, ticket: RequestId) {
        let Some((group, waiter)) = self.groups.group(id).zip(self.tracker.waiters.take(ticket))
        else {
            return;
        };
        let Some(ready) =
            self.views
                .release_read(&self.node, &mut self.tracker, group, ticket, waiter)
        else {
            return;
        };
        if let (_, _, (Some(_), _)) = ready {
            return self.execute_read(ready);
        }
        // The driver could serve the read from a later state, which the leader may not have announced.
        let (origin, released) = self.prepare_read(ready);
        match self.serve_released_read(&released, self.node.sharding(id.keyspace)) {
            Ok(result) => {
                if let RequestOrigin::Driver(request) = origin {
                    self.tracker
                        .out
                        .read_responders
                        .push((request, self.node.config.node));
                }
                self.tracker
                    .respond_with_read(origin, result, &self.node.config.bounds);
            }
            Err(error) => self.handle_failed_read(origin, released, error),
        }
    }

    fn fall_back_to_leader(&mut self, id: GroupId, ticket: RequestId) {
        let Some(waiter) = self.tracker.waiters.take(ticket) else {
            return;
        };
        let routed = waiter.routed_to(id);
        if let WaitReason::Read(_, read) = waiter.reason {
            if self.groups.is_leader(id) {
                self.read_at_leader(&routed, *read);
            } else {
                self.tracker
                    .forward(&self.node, &routed, Request::from(*read));
            }
        }
    }
}
