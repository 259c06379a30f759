//! Acknowledges a write that has taken effect, either immediately or once it is durable in enough
//! zones.
//!
//! The keyspace's mode determines how the write itself is committed. Only the response waits for
//! other zones: in a `sync` keyspace with `ack = all` (protocol rule 20), and if the write has the
//! level `zones(n)` or `all`. The leader knows which zones have the write. In an `async` keyspace
//! it uses the version vectors with which zones acknowledge replication (`replication`). In a
//! multi-zone group it uses the log indexes that each zone's voters have acknowledged
//! (`consensus::multi_zone::acks`).
//!
//! If the deadline passes or leadership is lost, the write stays committed and the response is
//! `LEVEL_NOT_REACHED`. A transaction has no single dot to report, so its response is
//! `OUTCOME_UNKNOWN`. A retry with its op id waits for the same decision again.
//!
//! Outcomes pass the view barrier before they arrive here, so that a view never exposes a write
//! that an older view still delays.
//!
//! Operations without an effect and lease operations do not wait. Neither does sending a
//! transaction's decision to its other shards, which would stay locked meanwhile. If fewer zones
//! are reachable than the write requires, it is rejected before it is proposed (`ZONES_SHORT`). The
//! mirrors of a `snapshot` keyspace receive writes only with the next cut, so such a keyspace
//! supports no level beyond the home zone.
//!
//! Invariant: every request that waits here has a ticket, so it has a deadline and counts toward
//! the limit on waiters.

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
    /// Responds with an outcome that has passed the view barrier, either now or once the write is
    /// durable in enough zones.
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
            // Internal waiters, such as a transaction's coordinator, continue without waiting for
            // zones.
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

    /// Removes and returns the waiter for a proposal, if this core made the proposal since its last
    /// start.
    fn proposed_by(&mut self, proposer: ProposalWaiter) -> Option<Waiter> {
        let is_own = self.node.proposer(proposer.ticket) == proposer;
        is_own.then(|| self.desk.waiting.take(proposer.ticket))?
    }
}

/// Proposes a write that must be durable in `zones` zones before it is acknowledged, or rejects it.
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

/// Checks that the keyspace supports the write level `zones` and, for a multi-zone group, that
/// enough zones are reachable.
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

/// Returns whether `response` reports a write or transaction that took effect, and may therefore
/// have to wait for other zones.
fn took_effect(response: &Response) -> bool {
    if let Response::Inner(inner) = response {
        return matches!(**inner, InnerResponse::Voted(_));
    }
    matches!(response, Response::Written(_) | Response::Transacted(_))
}
