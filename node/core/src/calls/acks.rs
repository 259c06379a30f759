//! What is said of a write once it has taken effect: at once, or when enough zones hold it durably.
//!
//! The write itself is what the keyspace's mode makes of it. Zones are waited for where all of a `sync` keyspace acknowledge
//! (`ack = all`, protocol rule 20), and where the write itself asks for some (`zones(n)`, `all`). Its leader knows what they hold: in
//! an async keyspace by the vectors by which they acknowledge what they have received (`replication`), in one that spans zones by what
//! their voters have acknowledged of the log (`consensus::acks`). When the time is over, or the lead is lost, the write stands, and
//! the answer says that the level was not reached; of a transaction, which has no one dot to name it by, that its outcome is not
//! known: a retry with its op id waits for the same decision again.
//!
//! Outcomes pass the holds of views before they come here, so that a view never shows what another, older one still keeps back.
//!
//! Not delayed: what had no effect; leases; the decision of a transaction as far as its other shards are concerned, which would be
//! locked meanwhile. A keyspace of which fewer zones are heard than are asked for refuses the write before it is proposed
//! (`ZONES_SHORT`). Zones that mirror a snapshot keyspace have writes with its next cut only: no more than the home is offered there.
//!
//! Invariant: whatever waits here has a ticket, hence a deadline and a bound.

use std::collections::BTreeSet;
use std::ops::Bound;

use meridian_causal::ZoneId;

use crate::api::inner::InnerResponse;
use crate::api::origin::Origin;
use crate::api::request::{Request, Response, Write};
use crate::api::write::Waiter as Proposer;
use crate::calls::answers;
use crate::catalog::ends;
use crate::catalog::policy::Mode;
use crate::consensus::Group;
use crate::core::Core;
use crate::desk::pending::{Reach, What};
use crate::desk::waiting::Waiter;
use crate::desk::{Lent, Routed};
use crate::error::Error;
use crate::ids::{GroupId, RequestId};
use crate::lead::holds::Outcome;
use crate::limits::{LEVEL_MARGIN_ACROSS_MS, LEVEL_MARGIN_MS};
use crate::node::Node;
use crate::time::{MS, Now};

impl Core {
    /// An outcome that views have let go: said now, or once enough zones hold it.
    pub(crate) fn said(&mut self, id: GroupId, said: Outcome) {
        let (proposer, result) = match said {
            Outcome::Control(proposer, result) => (proposer, result),
            Outcome::Write(proposer, op_id, outcome) => {
                (proposer, answers::written(op_id, outcome))
            }
            Outcome::Lease(proposer, outcome) => {
                if let Some(waiter) = self.proposed_by(proposer) {
                    self.in_group(id, |group, lent| {
                        group.lease_outcome(lent, waiter, outcome);
                    });
                }
                return;
            }
        };
        let Some(waiter) = self.proposed_by(proposer) else {
            return;
        };
        match result {
            // Who decides goes on at once.
            Ok(response) if took_effect(&response) && !matches!(waiter.what, What::Own(_)) => {
                let zones = if let What::Write(_, _, zones) = waiter.what {
                    zones
                } else {
                    1
                };
                let who = (waiter.origin, waiter.deadline_ns);
                self.in_group(id, |group, lent| {
                    group.say_reached(lent, who, (zones, response));
                });
            }
            result => self.conclude(waiter, result),
        }
    }

    /// Who waits for what this core has proposed.
    fn proposed_by(&mut self, proposer: Proposer) -> Option<Waiter> {
        let is_own = self.node.proposer(proposer.ticket) == proposer;
        is_own.then(|| self.desk.waiting.take(proposer.ticket))?
    }
}

impl Group {
    /// Tells those who wait for a transaction what was decided.
    pub(crate) fn say_decided(
        &mut self,
        (node, desk): Lent<'_>,
        deadline_ns: u64,
        (origins, decided): (Vec<Origin>, &Response),
    ) {
        for origin in origins {
            let reached = (1, decided.clone());
            self.say_reached((node, &mut *desk), (origin, deadline_ns), reached);
        }
    }

    /// Something has taken effect: that is said now, or once so many zones hold it.
    fn say_reached(
        &mut self,
        (node, desk): Lent<'_>,
        (origin, deadline_ns): (Origin, u64),
        (zones, response): (u16, Response),
    ) {
        let reach = Reach {
            group: self.id,
            index: self.shard().map_or(0, |shard| shard.meta().applied),
            zones,
            response,
        };
        if let Some(held) = self.enough(node, &reach) {
            desk.answer(origin, Ok(held_by(reach.response, held)));
            return;
        }
        // Who asked for a level is told in time what was reached; else all of the time is for reaching it.
        let deadline_ns = if zones > 1 {
            Node::reach_by(node.now, (self.id, origin), deadline_ns)
        } else {
            deadline_ns
        };
        let unseen = self.not_reached(node, &reach);
        let waiter = Waiter {
            origin,
            deadline_ns,
            bounded: false,
            what: What::Reach(Box::new(reach)),
            away: None,
        };
        match desk.waiting.enter(waiter) {
            Ok(ticket) => {
                self.lead.reaching.insert(ticket);
            }
            Err(_) => desk.answer(origin, Err(unseen)),
        }
    }

    /// The zones that hold a write, once they are enough, and whether a majority was for want of the others.
    fn enough(&self, node: &Node, reach: &Reach) -> Option<(Vec<ZoneId>, bool)> {
        if self.waits_for_all() && !(self.leads() && self.all_hold(reach.index)) {
            return None;
        }
        let zones = self.zones_with(node, reach);
        if reach.zones > 1 && zones.len() < usize::from(reach.zones) {
            return None;
        }
        Some((zones, !self.degraded().is_empty()))
    }

    /// The zones that are known to hold a write durably.
    fn zones_with(&self, node: &Node, reach: &Reach) -> Vec<ZoneId> {
        if self.id.spans_zones() {
            let holders = self.leads().then(|| self.holders(reach.index));
            return holders.unwrap_or_default();
        }
        let mut zones = vec![self.id.zone];
        if let Response::Written(receipt) = &reach.response
            && reach.zones > 1
        {
            let others = ends::others(&node.catalog, self.id).filter(|other| {
                let known = self.replication.known(other.incarnation);
                known.is_some_and(|known| known.covers(receipt.dot))
            });
            zones.extend(others.map(|other| other.id.zone));
            zones.sort();
            zones.dedup();
        }
        zones
    }

    /// Other zones may hold more than they did, or count as missing now: writes that waited for that are answered.
    pub(crate) fn say_held(&mut self, (node, desk): Lent<'_>) {
        let mut last = RequestId(0);
        while let Some(ticket) = after(&self.lead.reaching, last) {
            last = ticket;
            let waiting = desk.waiting.get(ticket).map(|waiter| &waiter.what);
            let Some(What::Reach(reach)) = waiting else {
                self.lead.reaching.remove(&ticket);
                continue;
            };
            if let Some(held) = self.enough(node, reach) {
                self.lead.reaching.remove(&ticket);
                if let Some(waiter) = desk.waiting.take(ticket)
                    && let What::Reach(reach) = waiter.what
                {
                    desk.answer(waiter.origin, Ok(held_by(reach.response, held)));
                }
            } else if self.waits_for_all() {
                // What came later has all zones to wait for as well.
                break;
            }
        }
    }

    /// What is said of a write whose time is over, or whose group is led from here no longer.
    pub(crate) fn not_reached(&self, node: &Node, reach: &Reach) -> Error {
        let all = self.waits_for_all().then(|| self.zones_of_keyspace());
        let need = all.unwrap_or_default().max(reach.zones);
        reach.not_reached(self.zones_with(node, reach), need)
    }

    /// A write that so many zones are to hold.
    pub(super) fn write_at(
        &mut self,
        lent: Lent<'_>,
        routed: &Routed,
        (write, zones): (Write, u16),
    ) {
        match self.check_reach(lent.0, zones) {
            Ok(()) => self.write(lent, routed, (write, zones)),
            Err(error) => lent.1.answer(routed.origin, Err(error)),
        }
    }

    /// Whether a keyspace can give what a write asks for.
    fn check_reach(&self, node: &Node, zones: u16) -> Result<(), Error> {
        let keyspace = node.catalog.keyspaces.get(&self.id.keyspace);
        let policy = &keyspace.ok_or(Error::KeyspaceNotFound)?.policy;
        if policy.mode == Mode::Snapshot && zones > 1 {
            let level = format!(
                "a write to a snapshot keyspace cannot wait for zones:{zones}, because other zones receive writes only in periodic \
                 snapshots. To send a snapshot now and wait for it, run: kv mirror now KEYSPACE"
            );
            return Err(Error::LevelUnsupported { level });
        }
        if zones == 0 || usize::from(zones) > policy.zones.len() {
            let message = format!(
                "invalid write level zones:{zones}: the number must be between 1 and {}, the number of zones of the keyspace",
                policy.zones.len()
            );
            return Err(Error::InvalidArgument { message });
        }
        let missing = self.missing_zones();
        let heard = policy.zones.iter().filter(|zone| !missing.contains(zone));
        let heard: Vec<ZoneId> = heard.copied().collect();
        if self.id.spans_zones() && heard.len() < usize::from(zones) {
            return Err(Error::ZonesShort {
                zones: heard,
                need: zones,
            });
        }
        Ok(())
    }

    /// A write or transaction has come to the leader: counts it for the zone whose node took it from its client.
    pub(super) fn count_demand(&mut self, node: &Node, origin: Origin, request: &Request) {
        let writes = matches!(
            request,
            Request::Write(_)
                | Request::WriteAt { .. }
                | Request::LeasedWrite { .. }
                | Request::Transact(_)
        );
        let node = match origin {
            Origin::Driver(_) => node.config.node,
            Origin::Peer(node, _) => node,
            Origin::Core | Origin::Inner(_) => return,
        };
        if writes {
            self.count_write(node);
        }
    }
}

/// The next of those that wait.
fn after(reaching: &BTreeSet<RequestId>, last: RequestId) -> Option<RequestId> {
    let after = (Bound::Excluded(last), Bound::Unbounded);
    reaching.range(after).next().copied()
}

impl Node {
    /// When whoever waits for other zones is answered at the latest: before whoever asked gives up.
    fn reach_by(now: Now, (group, origin): (GroupId, Origin), deadline_ns: u64) -> u64 {
        let by_ns = Self::answer_by(now, deadline_ns);
        if !group.spans_zones() || !matches!(origin, Origin::Peer(..)) {
            return by_ns;
        }
        // It came from another zone, perhaps, and whoever forwarded it waits no longer than it said.
        let margin_ns = LEVEL_MARGIN_ACROSS_MS.saturating_mul(MS);
        by_ns.saturating_sub(margin_ns).max(now.mono_ns)
    }

    /// When whoever waits for something is answered at the latest: a node that has forwarded it is to hear so in time.
    pub(crate) fn answer_by(now: Now, deadline_ns: u64) -> u64 {
        let left_ns = deadline_ns.saturating_sub(now.mono_ns);
        let margin_ns = LEVEL_MARGIN_MS.saturating_mul(MS).min(left_ns / 2);
        deadline_ns.saturating_sub(margin_ns)
    }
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

/// Whether a response says that something took effect, and is one that zones are waited for.
fn took_effect(response: &Response) -> bool {
    if let Response::Inner(inner) = response {
        return matches!(**inner, InnerResponse::Voted(_));
    }
    matches!(response, Response::Written(_) | Response::Transacted(_))
}
