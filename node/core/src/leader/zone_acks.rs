//! Committed writes whose responses wait until enough zones hold them. `requests::zone_acks`
//! describes which writes wait.

use std::collections::BTreeSet;
use std::ops::Bound;

use meridian_causal::{OpId, ZoneId};

use super::zone_progress::ZoneReplicationProgress;
use crate::api::request::Response;
use crate::api::request_origin::RequestOrigin;
use crate::consensus::access_preconditions::AccessKind;
use crate::error::Error;
use crate::ids::{GroupId, RequestId};
use crate::limits::CROSS_ZONE_MARGIN_MS;
use crate::node_context::NodeContext;
use crate::time::MS;
use crate::tracker::RequestTracker;
use crate::tracker::wait_reason::{ShardWrites, WaitReason, ZoneAckWait};
use crate::tracker::waiters::Waiter;

/// The committed writes of a group that wait for other zones.
#[derive(Default)]
pub(crate) struct ZoneAckWaiters {
    /// The request ids under which the writes are registered in the request tracker, oldest first.
    tickets: BTreeSet<RequestId>,
}

impl ZoneAckWaiters {
    /// Returns whether no write is waiting.
    pub(crate) fn is_empty(&self) -> bool {
        self.tickets.is_empty()
    }

    /// Sends the result of a finished transaction to each of the requesters in `origins`, once
    /// enough zones have stored its outcome.
    pub(crate) fn respond_to_transaction(
        &mut self,
        progress: &ZoneReplicationProgress<'_>,
        tracker: &mut RequestTracker,
        deadline_ns: u64,
        origins: Vec<RequestOrigin>,
        response: &Response,
    ) {
        for origin in origins {
            self.respond_or_wait(progress, tracker, origin, deadline_ns, 1, response.clone());
        }
    }

    /// Responds to a request that has taken effect: immediately if enough zones hold it, and
    /// otherwise once they do. `zones` is the requested number of zones.
    pub(crate) fn respond_or_wait(
        &mut self,
        progress: &ZoneReplicationProgress<'_>,
        tracker: &mut RequestTracker,
        origin: RequestOrigin,
        deadline_ns: u64,
        zones: u16,
        response: Response,
    ) {
        let group = progress.group;
        let wait = ZoneAckWait {
            group: group.id,
            index: group.shard().map_or(0, |shard| shard.meta().applied),
            zones,
            response,
            shard_writes: None,
        };
        self.start(progress, tracker, origin, deadline_ns, wait);
    }

    /// Responds to `request` once the prepared parts are resolved, and `zones` zones have all writes that the
    /// shard has made by then. A read index must have been applied.
    pub(crate) fn await_shard_writes(
        &mut self,
        progress: &ZoneReplicationProgress<'_>,
        tracker: &mut RequestTracker,
        request: &Waiter,
        op_id: OpId,
        zones: u16,
    ) {
        let (group, origin) = (progress.group, request.origin);
        let Some(shard) = group.shard().filter(|_| group.is_leader()) else {
            return tracker.respond(origin, Err(Error::NotLeader { leader: None }));
        };
        if let Err(error) = group.check_preconditions(progress.node, AccessKind::LinearizableRead) {
            return tracker.respond(origin, Err(error));
        }
        // The transaction's part may have been on a disk that is lost.
        if op_id.stamp_ms < shard.meta().ops_lost_before_ms {
            return tracker.respond(origin, Err(Error::OutcomeUnknown { op_id }));
        }

        let is_ignored = progress
            .node
            .config
            .injected_bugs
            .ack_before_resolve
            .is_on();
        let prepared = shard.locks().prepared().iter();
        let writers = prepared.filter(|(_, part)| !part.writes.is_empty() && !is_ignored);
        let mut wait = ZoneAckWait {
            group: group.id,
            index: shard.meta().applied,
            zones,
            response: Response::ZonesHolding(Vec::new()),
            shard_writes: Some((
                op_id,
                ShardWrites::Prepared(writers.map(|(id, _)| *id).collect()),
            )),
        };
        progress.note_resolved_parts(&mut wait);
        self.start(progress, tracker, origin, request.deadline_ns, wait);
    }

    fn start(
        &mut self,
        progress: &ZoneReplicationProgress<'_>,
        tracker: &mut RequestTracker,
        origin: RequestOrigin,
        deadline_ns: u64,
        wait: ZoneAckWait,
    ) {
        if let Some(holders) = progress.holders_if_enough(&wait) {
            tracker.respond(origin, Ok(with_holders(wait.response, holders)));
            return;
        }
        // A client must learn before its deadline which zones were reached, if it has requested a write level or if a zone
        // is lost. Any other request may wait for all of its remaining time, and is then retried.
        let deadline_ns = if wait.zones > 1 || progress.group.zones_blocking_writes().is_some() {
            response_deadline_ns(progress.node, wait.group, origin, deadline_ns)
        } else {
            deadline_ns
        };
        let not_reached = progress.not_reached_error(&wait);
        let waiter = Waiter {
            origin,
            deadline_ns,
            deadline_capped: false,
            reason: WaitReason::ZoneAcks(Box::new(wait)),
            forwarded: None,
            fallback: None,
            addressee: None,
        };
        match tracker.waiters.try_add(waiter) {
            Ok(ticket) => {
                self.tickets.insert(ticket);
            }
            Err(_) => tracker.respond(origin, Err(not_reached)),
        }
    }

    /// Responds to the waiting writes that enough zones now hold. Called when another zone may have
    /// made progress, or is no longer waited for because it is unreachable.
    pub(crate) fn respond_to_zone_waiters(
        &mut self,
        progress: &ZoneReplicationProgress<'_>,
        tracker: &mut RequestTracker,
    ) {
        let mut last = RequestId(0);
        while let Some(ticket) = next_ticket(&self.tickets, last) {
            last = ticket;
            let reason = tracker
                .waiters
                .get_mut(ticket)
                .map(|waiter| &mut waiter.reason);
            let Some(WaitReason::ZoneAcks(wait)) = reason else {
                self.tickets.remove(&ticket);
                continue;
            };
            progress.note_resolved_parts(wait);
            if let Some(holders) = progress.holders_if_enough(wait) {
                self.tickets.remove(&ticket);
                if let Some(waiter) = tracker.waiters.take(ticket)
                    && let WaitReason::ZoneAcks(wait) = waiter.reason
                {
                    tracker.respond(waiter.origin, Ok(with_holders(wait.response, holders)));
                }
            } else if progress.group.is_ack_all_enforced() && wait.shard_writes.is_none() {
                // Every later write also waits for all zones, so none of them can be ready.
                break;
            }
        }
    }
}

/// Returns the smallest request id in `tickets` that is greater than `last`.
fn next_ticket(tickets: &BTreeSet<RequestId>, last: RequestId) -> Option<RequestId> {
    let after = (Bound::Excluded(last), Bound::Unbounded);
    tickets.range(after).next().copied()
}

/// Returns the latest time at which to respond to a write that waits for other zones, so that the
/// response arrives before the sender times out.
pub(crate) fn response_deadline_ns(
    node: &NodeContext,
    group: GroupId,
    origin: RequestOrigin,
    deadline_ns: u64,
) -> u64 {
    let now = node.now;
    let respond_by_ns = NodeContext::respond_by_ns(now, deadline_ns);
    if !group.spans_zones() || !matches!(origin, RequestOrigin::Peer(..)) {
        return respond_by_ns;
    }
    // The request may have come from another zone, and the forwarding node waits only until the
    // deadline that it sent.
    let margin_ns = CROSS_ZONE_MARGIN_MS
        .max(node.group_round_trip_ms(group))
        .saturating_mul(MS);
    respond_by_ns.saturating_sub(margin_ns).max(now.mono_ns)
}

/// Adds to a write's response the zones that hold the write, and whether `ack = all` was relaxed
/// because zones were unreachable.
pub(crate) fn with_holders(mut response: Response, holders: (Vec<ZoneId>, bool)) -> Response {
    if let Response::Written(receipt) = &mut response {
        (receipt.zones, receipt.degraded) = holders;
    } else if let Response::Transacted(transacted) = &mut response {
        (transacted.zones, transacted.degraded) = holders;
    } else if let Response::ZonesHolding(zones) = &mut response {
        *zones = holders.0;
    }
    response
}
