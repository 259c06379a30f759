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

use meridian_causal::ZoneId;

use crate::api::inner::InnerResponse;
use crate::api::request::{Response, Write};
use crate::api::write::Waiter as ProposalWaiter;
use crate::calls::{answers, writable};
use crate::catalog::policy::Mode;
use crate::consensus::{Group, Outcome, Proposer};
use crate::core::Core;
use crate::desk::pending::What;
use crate::desk::waiting::Waiter;
use crate::desk::{Desk, Routed};
use crate::error::Error;
use crate::ids::GroupId;
use crate::lead::zone_progress::ZoneProgress;
use crate::node::Node;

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
                    self.in_group(id, |replica, node, desk| {
                        let leases = &mut replica.lead.leases;
                        leases.lease_outcome(&replica.group, node, desk, waiter, outcome);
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
                let (origin, deadline_ns) = (waiter.origin, waiter.deadline_ns);
                self.in_group(id, |replica, node, desk| {
                    let progress = ZoneProgress::new(node, &replica.group, &replica.replication);
                    let acks = &mut replica.lead.zone_acks;
                    acks.say_reached(&progress, desk, origin, deadline_ns, zones, response);
                });
            }
            result => self.conclude(waiter, result),
        }
    }

    /// Who waits for what this core has proposed.
    fn proposed_by(&mut self, proposer: ProposalWaiter) -> Option<Waiter> {
        let is_own = self.node.proposer(proposer.ticket) == proposer;
        is_own.then(|| self.desk.waiting.take(proposer.ticket))?
    }
}

/// A write that so many zones are to hold.
pub(super) fn write_at(
    proposer: &mut Proposer<'_>,
    node: &Node,
    desk: &mut Desk,
    routed: &Routed,
    write: Write,
    zones: u16,
) {
    match check_reach(proposer.group(), node, zones) {
        Ok(()) => {
            writable::write(proposer, node, desk, routed, write, zones);
        }
        Err(error) => desk.answer(routed.origin, Err(error)),
    }
}

/// Whether a keyspace can give what a write asks for.
fn check_reach(group: &Group, node: &Node, zones: u16) -> Result<(), Error> {
    let keyspace = node.catalog.keyspaces.get(&group.id.keyspace);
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
    let missing = group.missing_zones();
    let heard = policy.zones.iter().filter(|zone| !missing.contains(zone));
    let heard: Vec<ZoneId> = heard.copied().collect();
    if group.id.spans_zones() && heard.len() < usize::from(zones) {
        return Err(Error::ZonesShort {
            zones: heard,
            need: zones,
        });
    }
    Ok(())
}

/// Whether a response says that something took effect, and is one that zones are waited for.
fn took_effect(response: &Response) -> bool {
    if let Response::Inner(inner) = response {
        return matches!(**inner, InnerResponse::Voted(_));
    }
    matches!(response, Response::Written(_) | Response::Transacted(_))
}
