//! Acknowledges a write that has taken effect, either immediately or once it is durable in enough
//! zones.
//!
//! The keyspace's mode determines how the write itself is committed. Only the response waits for
//! other zones: in a `sync` keyspace with `ack = all` (protocol rule 20), and if the write has the
//! level `zones(n)` or `all`. The leader knows which zones have the write. In an `async` keyspace
//! it uses the version vectors with which zones acknowledge replication (`replication`). In a
//! multi-zone group it uses the log indexes that each zone's voters have acknowledged
//! (`consensus::multi_zone::ack_all`).
//!
//! If the deadline passes or leadership is lost, the write stays committed and the response is
//! `LEVEL_NOT_REACHED`. A transaction that waits for `ack = all` gets `OUTCOME_UNKNOWN`, and a retry
//! with its op id waits for the same decision again. `transactions::write_level` has the write levels of
//! transactions.
//!
//! Outcomes first pass the view barrier, which delays responses while a view is being opened. A
//! view therefore never exposes a write that an older view still delays.
//!
//! Operations that wrote nothing and lease operations do not wait. Neither does sending a
//! transaction's decision to its other shards, which would stay locked meanwhile. If fewer zones
//! are reachable than the write requires, it is rejected before it is proposed (`ZONES_SHORT`). The
//! other zones of a `snapshot` keyspace receive writes only with the next snapshot, so such a
//! keyspace supports no level beyond the home zone.
//!
//! Invariant: every request that waits here is registered as a waiter, so it has a deadline and
//! counts toward the limit on waiters.

use meridian_causal::{OpId, ZoneId};

use crate::api::internal_requests::InternalResponse;
use crate::api::request::{Response, Write};
use crate::api::write::ProposalWaiter;
use crate::catalog::replication_policy::Mode;
use crate::consensus::{AppliedOpOutcome, Group, Proposer};
use crate::core::Core;
use crate::error::Error;
use crate::ids::GroupId;
use crate::leader::zone_acks::with_holders;
use crate::leader::zone_progress::ZoneReplicationProgress;
use crate::log::command::WriteOutcome;
use crate::node_context::NodeContext;
use crate::requests::{respond, validate_write};
use crate::tracker::wait_reason::WaitReason;
use crate::tracker::waiters::Waiter;
use crate::tracker::{RequestTracker, RoutedRequest};

impl Core {
    /// Responds with the outcome of an applied operation, either now or once the write is durable
    /// in enough zones. The outcome must have passed the view barrier, which delays responses while
    /// a snapshot of several shards is being opened.
    pub(crate) fn deliver_outcome(&mut self, id: GroupId, applied: AppliedOpOutcome) {
        let (proposal, result) = match applied {
            AppliedOpOutcome::Control(proposal, result) => (proposal, result),
            // The leader proposes a write to a locked key again, so this outcome is final only there.
            AppliedOpOutcome::Write(proposal, _, WriteOutcome::Locked)
                if proposal.node != self.node.config.node
                    && !self
                        .node
                        .config
                        .injected_bugs
                        .fast_path
                        .follower_answers_locked
                        .is_on() =>
            {
                return;
            }
            AppliedOpOutcome::Write(proposal, op_id, outcome) => {
                (proposal, respond::write_response(op_id, outcome))
            }
            AppliedOpOutcome::Lease(proposal, outcome) => {
                if let Some(waiter) = self.take_proposal_waiter(proposal) {
                    self.with_group(id, |replica, node, tracker| {
                        let leases = &mut replica.leader_state.leases;
                        leases.handle_outcome(&replica.group, node, tracker, waiter, outcome);
                    });
                }
                return;
            }
        };
        let Some(waiter) = self.take_proposal_waiter(proposal) else {
            return self.respond_as_follower(id, proposal, result);
        };
        match result {
            // Internal waiters, such as a transaction's coordinator, continue without waiting for
            // zones.
            Ok(response)
                if needs_zone_acks(&response)
                    && !matches!(waiter.reason, WaitReason::Internal(_)) =>
            {
                let zones = if let WaitReason::Write(_, _, zones) = waiter.reason {
                    zones
                } else {
                    1
                };
                let (origin, deadline_ns) = (waiter.origin, waiter.deadline_ns);
                self.with_group(id, |replica, node, tracker| {
                    let progress =
                        ZoneReplicationProgress::new(node, &replica.group, &replica.replication);
                    let acks = &mut replica.leader_state.zone_acks;
                    acks.respond_or_wait(&progress, tracker, origin, deadline_ns, zones, response);
                });
            }
            result => self.complete_waiter(waiter, result),
        }
    }

    /// Responds to a write that this follower has forwarded and has now applied. The leader's own
    /// response arrives later, and is ignored.
    fn respond_as_follower(
        &mut self,
        id: GroupId,
        proposal: ProposalWaiter,
        result: Result<Response, Error>,
    ) {
        if id.spans_zones()
            && let Some((fast_path, view)) = self.groups.group_mut(id).map(Group::split_fast_path)
            && let Some((ticket, zones)) = fast_path.take_forwarded_write(view, proposal)
            && let Some(waiter) = self.tracker.waiters.take(ticket)
        {
            self.complete_waiter(
                waiter,
                result.map(|response| with_holders(response, (zones.into(), false))),
            );
        }
    }

    /// Removes and returns the request that waits for a Raft proposal, if this core made the
    /// proposal since its last start.
    fn take_proposal_waiter(&mut self, proposal: ProposalWaiter) -> Option<Waiter> {
        let is_own = self.node.proposal_waiter(proposal.ticket) == proposal;
        is_own.then(|| self.tracker.waiters.take(proposal.ticket))?
    }
}

/// Proposes a write that must be durable in `zones` zones before it is acknowledged, or rejects it.
pub(super) fn propose_write_with_level(
    proposer: &mut Proposer<'_>,
    node: &NodeContext,
    tracker: &mut RequestTracker,
    routed: &RoutedRequest,
    write: Write,
    zones: u16,
) {
    match check_write_level(proposer.group(), node, write.op_id, zones) {
        Ok(()) => {
            validate_write::propose_write(proposer, node, tracker, routed, write, zones);
        }
        Err(error) => tracker.respond(routed.origin, Err(error)),
    }
}

/// Checks that the keyspace lets a write wait until `zones` zones store it and, for a Raft group
/// that spans zones, that enough zones are reachable.
pub(crate) fn check_write_level(
    group: &Group,
    node: &NodeContext,
    op_id: OpId,
    zones: u16,
) -> Result<(), Error> {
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
    let missing = group.unreachable_zones();
    let reachable = policy.zones.iter().filter(|zone| !missing.contains(zone));
    let reachable: Vec<ZoneId> = reachable.copied().collect();
    if group.id.spans_zones() && reachable.len() < usize::from(zones) {
        let rejection = Error::ZonesShort {
            zones: reachable,
            need: zones,
        };
        return group.review_rejection(node, op_id, rejection);
    }
    Ok(())
}

/// Returns whether `response` reports a write or transaction that took effect, and may therefore
/// have to wait for other zones.
fn needs_zone_acks(response: &Response) -> bool {
    if let Response::Internal(inner) = response {
        return matches!(**inner, InternalResponse::Voted(_));
    }
    matches!(response, Response::Written(_) | Response::Transacted(_))
}
