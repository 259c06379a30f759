//! Committed writes whose responses wait until enough zones hold them. `calls::acks` describes which writes wait.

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
    /// Their tickets at the desk, oldest first.
    tickets: BTreeSet<RequestId>,
}

impl ZoneAckWaiters {
    /// Whether no write waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.tickets.is_empty()
    }

    /// Tells those who wait for a transaction what was decided.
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

    /// Something has taken effect: that is said now, or once so many zones hold it.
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
        // Who asked for a level is told in time what was reached; else all of the time is for reaching it.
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

    /// Other zones may hold more than they did, or count as missing now: writes that waited for that are answered.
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
                // What came later has all zones to wait for as well.
                break;
            }
        }
    }
}

/// The next of those that wait.
fn after(reaching: &BTreeSet<RequestId>, last: RequestId) -> Option<RequestId> {
    let after = (Bound::Excluded(last), Bound::Unbounded);
    reaching.range(after).next().copied()
}

/// When whoever waits for other zones is answered at the latest: before whoever asked gives up.
fn reach_by(now: Now, group: GroupId, origin: Origin, deadline_ns: u64) -> u64 {
    let by_ns = Node::answer_by(now, deadline_ns);
    if !group.spans_zones() || !matches!(origin, Origin::Peer(..)) {
        return by_ns;
    }
    // It came from another zone, perhaps, and whoever forwarded it waits no longer than it said.
    let margin_ns = LEVEL_MARGIN_ACROSS_MS.saturating_mul(MS);
    by_ns.saturating_sub(margin_ns).max(now.mono_ns)
}

/// What is said of a write that these zones hold.
fn held_by(mut response: Response, held: (Vec<ZoneId>, bool)) -> Response {
    if let Response::Written(receipt) = &mut response {
        (receipt.zones, receipt.degraded) = held;
    } else if let Response::Transacted(transacted) = &mut response {
        (transacted.zones, transacted.degraded) = held;
    }
    response
}
