//! Fails the requests that wait on a Raft group when this node loses the group's leadership, the
//! group is removed from this node, or the store fails.
//!
//! Invariant: no request keeps waiting for something that no longer exists. Every waiting request
//! is either in the core's table of waiters, with a reason that names its group
//! (`WaitReason::group`), or is returned by the group's `LeaderState`.

use crate::api::request::Response;
use crate::api::request_origin::RequestOrigin;
use crate::consensus::LeadershipChange;
use crate::core::Core;
use crate::error::Error;
use crate::ids::{GroupId, NodeId};
use crate::node_context::NodeContext;
use crate::replica::Replica;
use crate::tracker::wait_reason::WaitReason;
use crate::tracker::waiters::Waiter;

impl Core {
    /// Handles this node gaining or losing the leadership of a group. Requests that depend only on
    /// the local replica keep waiting.
    pub(crate) fn on_role_change(&mut self, id: GroupId, change: LeadershipChange) {
        let Some(replica) = self.groups.get_mut(&id) else {
            return;
        };
        let leader = replica.group.leader();
        for origin in replica.reset_leader_state() {
            let not_leader = Err(Error::NotLeader { leader });
            self.tracker.respond(origin, not_leader);
        }
        if change == LeadershipChange::Gained {
            return;
        }
        replica.group.drop_queued_decisions();
        let reads = replica.group.fail_leader_reads();
        self.drop_coordinations(id, leader);
        for waiter in self.tracker.waiters.take_writes_for_group(id) {
            let error = self.error_for_interrupted_write(&waiter);
            self.complete_waiter(waiter, Err(error));
        }
        for ticket in reads {
            if let Some(waiter) = self.tracker.waiters.take(ticket) {
                let gone = self.node.group_unavailable_error(id, waiter.origin, leader);
                self.tracker.respond(waiter.origin, Err(gone));
            }
        }
    }

    /// Fails all requests that wait on a group that is no longer placed on this node, or whose
    /// keyspace was deleted.
    pub(crate) fn cancel_group_waiters(&mut self, mut replica: Replica) {
        let id = replica.group.id;
        self.drop_coordinations(id, None);
        self.views.drop_group(id);
        for waiter in self.tracker.waiters.take_for_group(id) {
            let error = if waiter.reason.is_write() {
                self.error_for_interrupted_write(&waiter)
            } else {
                self.node.group_unavailable_error(id, waiter.origin, None)
            };
            self.complete_waiter(waiter, Err(error));
        }
        let zone_reads = self.zone_reads.cancel_for_group(id);
        for origin in replica
            .leader_state
            .take_origins()
            .into_iter()
            .chain(zone_reads)
        {
            let unavailable = self.node.group_unavailable_error(id, origin, None);
            self.tracker.respond(origin, Err(unavailable));
        }
    }

    /// Returns the error for a write whose replica no longer leads its group.
    ///
    /// A write that waits for the other zones of a multi-zone group may still reach them through the
    /// next leader. Clients retry `OUTCOME_UNKNOWN` under the same op id, which resumes the wait
    /// there, whereas `LEVEL_NOT_REACHED` would fail the write at every leadership transfer.
    fn error_for_interrupted_write(&mut self, waiter: &Waiter) -> Error {
        if let WaitReason::ZoneAcks(wait) = &waiter.reason
            && let Response::Written(receipt) = &wait.response
            && wait.group.spans_zones()
        {
            return Error::OutcomeUnknown {
                op_id: receipt.op_id,
            };
        }
        self.error_for_unresolved_wait(waiter)
    }

    /// Fails all waiting requests with `Error::Poisoned`, after the store has failed.
    pub(crate) fn cancel_all_waiters(&mut self) {
        let waiters = self.tracker.waiters.take_all().into_iter();
        let mut origins: Vec<RequestOrigin> = waiters.map(|waiter| waiter.origin).collect();
        origins.extend(self.coordinations.take_origins());
        origins.extend(self.level_waits.take_origins());
        origins.extend(self.views.take_origins());
        origins.extend(self.take_unticketed_requests());
        for origin in origins {
            self.tracker.respond(origin, Err(Error::Poisoned));
        }
        self.tracker.take_internal_responses();
        self.get_rounds.cancel_all(&mut self.tracker.out.gets);
    }

    /// Removes and returns the waiting requests that are kept outside the core's table of waiters:
    /// those that wait for a lease, for replication lag to decrease, or for responses from several
    /// zones.
    pub(crate) fn take_unticketed_requests(&mut self) -> Vec<RequestOrigin> {
        let groups = self.groups.all.values_mut();
        let in_groups = groups.flat_map(|replica| replica.leader_state.take_origins());
        self.zone_reads.cancel_all().chain(in_groups).collect()
    }
}

impl NodeContext {
    /// Returns the error for a request that group `id` can no longer serve on this node.
    fn group_unavailable_error(
        &self,
        id: GroupId,
        origin: RequestOrigin,
        leader: Option<NodeId>,
    ) -> Error {
        if id == GroupId::CONTROL || self.catalog.keyspaces.contains_key(&id.keyspace) {
            Self::not_leader_error(id, origin, leader)
        } else {
            Error::KeyspaceNotFound
        }
    }
}
