//! Committed writes whose responses wait until enough zones hold them. `requests::zone_acks`
//! describes which writes wait.

use std::collections::BTreeSet;
use std::ops::Bound;

use meridian_causal::ZoneId;

use super::zone_progress::ZoneProgress;
use crate::api::origin::Origin;
use crate::api::request::Response;
use crate::desk::Desk;
use crate::desk::pending::{Reach, What};
use crate::desk::waiting::Waiter;
use crate::ids::{GroupId, RequestId};
use crate::limits::LEVEL_MARGIN_ACROSS_MS;
use crate::node::Node;
use crate::time::{MS, Now};

/// The committed writes of a group that wait for other zones.
#[derive(Default)]
pub(crate) struct ZoneAckWaiters {
    /// The writes' tickets in the request tracker, oldest first.
    tickets: BTreeSet<RequestId>,
}

impl ZoneAckWaiters {
    /// Returns whether no write is waiting.
    pub(crate) fn is_empty(&self) -> bool {
        self.tickets.is_empty()
    }

    /// Sends the result of a decided transaction to each of `origins`, once enough zones hold the
    /// decision.
    pub(crate) fn say_decided(
        &mut self,
        progress: &ZoneProgress<'_>,
        desk: &mut Desk,
        deadline_ns: u64,
        origins: Vec<Origin>,
        decided: &Response,
    ) {
        for origin in origins {
            self.say_reached(progress, desk, origin, deadline_ns, 1, decided.clone());
        }
    }

    /// Responds to a request that has taken effect: immediately if enough zones hold it, and
    /// otherwise once they do. `zones` is the requested number of zones.
    pub(crate) fn say_reached(
        &mut self,
        progress: &ZoneProgress<'_>,
        desk: &mut Desk,
        origin: Origin,
        deadline_ns: u64,
        zones: u16,
        response: Response,
    ) {
        let group = progress.group;
        let reach = Reach {
            group: group.id,
            index: group.shard().map_or(0, |shard| shard.meta().applied),
            zones,
            response,
        };
        if let Some(held) = progress.enough(&reach) {
            desk.answer(origin, Ok(held_by(reach.response, held)));
            return;
        }
        // A client that requested a write level must learn before its deadline which zones were
        // reached. Any other request may wait for all of its remaining time.
        let deadline_ns = if zones > 1 {
            reach_by(progress.node.now, group.id, origin, deadline_ns)
        } else {
            deadline_ns
        };
        let unseen = progress.not_reached(&reach);
        let waiter = Waiter {
            origin,
            deadline_ns,
            bounded: false,
            what: What::Reach(Box::new(reach)),
            away: None,
        };
        match desk.waiting.enter(waiter) {
            Ok(ticket) => {
                self.tickets.insert(ticket);
            }
            Err(_) => desk.answer(origin, Err(unseen)),
        }
    }

    /// Responds to the waiting writes that enough zones now hold. Called when another zone may have
    /// made progress, or has started to count as missing.
    pub(crate) fn say_held(&mut self, progress: &ZoneProgress<'_>, desk: &mut Desk) {
        let mut last = RequestId(0);
        while let Some(ticket) = after(&self.tickets, last) {
            last = ticket;
            let waiting = desk.waiting.get(ticket).map(|waiter| &waiter.what);
            let Some(What::Reach(reach)) = waiting else {
                self.tickets.remove(&ticket);
                continue;
            };
            if let Some(held) = progress.enough(reach) {
                self.tickets.remove(&ticket);
                if let Some(waiter) = desk.waiting.take(ticket)
                    && let What::Reach(reach) = waiter.what
                {
                    desk.answer(waiter.origin, Ok(held_by(reach.response, held)));
                }
            } else if progress.group.waits_for_all() {
                // Every later write also waits for all zones, so none of them can be ready.
                break;
            }
        }
    }
}

/// Returns the first ticket that is greater than `last`.
fn after(reaching: &BTreeSet<RequestId>, last: RequestId) -> Option<RequestId> {
    let after = (Bound::Excluded(last), Bound::Unbounded);
    reaching.range(after).next().copied()
}

/// Returns the latest time at which to respond to a write that waits for other zones, so that the
/// response arrives before the sender times out.
fn reach_by(now: Now, group: GroupId, origin: Origin, deadline_ns: u64) -> u64 {
    let by_ns = Node::answer_by(now, deadline_ns);
    if !group.spans_zones() || !matches!(origin, Origin::Peer(..)) {
        return by_ns;
    }
    // The request may have come from another zone, and the forwarding node waits only until the
    // deadline that it sent.
    let margin_ns = LEVEL_MARGIN_ACROSS_MS.saturating_mul(MS);
    by_ns.saturating_sub(margin_ns).max(now.mono_ns)
}

/// Adds to a write's response the zones that hold the write, and whether the group was degraded.
fn held_by(mut response: Response, held: (Vec<ZoneId>, bool)) -> Response {
    if let Response::Written(receipt) = &mut response {
        (receipt.zones, receipt.degraded) = held;
    } else if let Response::Transacted(transacted) = &mut response {
        (transacted.zones, transacted.degraded) = held;
    }
    response
}
