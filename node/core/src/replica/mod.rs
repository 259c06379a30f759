//! One replica of a group on this core: the Raft group, and the components that are built on it.
//!
//! Each component owns its state and its methods. It reads the group through `&Group`, and queues
//! operations through a [`Proposer`](crate::consensus::Proposer). [`Replica`] implements only the
//! steps that involve several components. All other methods are called on the component itself.

mod alter_progress;
pub(crate) mod alter_report;
pub(crate) mod catch_up_space;
mod copy_progress;
pub(crate) mod groups;
pub(crate) mod mirror_progress;
pub(crate) mod rest;
pub(crate) mod staleness;
mod tick_schedule;
mod waiting_reads;

use alter_progress::AlterProgress;
use alter_report::LastAlterReport;
use copy_progress::CopyProgress;
use mirror_progress::MirrorProgress;
use rest::RestState;
use staleness::StalenessTracker;
use waiting_reads::WaitingReads;

use meridian_causal::OpId;

use crate::api::request::{GroupStatus, RejectReasons};
use crate::api::request_origin::RequestOrigin;
use crate::consensus::access_preconditions::AccessKind;
use crate::consensus::group_events::GroupEvent;
use crate::consensus::{Group, PendingTurn, TurnContext};
use crate::error::Error;
use crate::leader::LeaderState;
use crate::leader::zone_progress::ZoneReplicationProgress;
use crate::node_context::NodeContext;
use crate::replication::Replicator;
use crate::time::Now;
use crate::tracker::RequestTracker;
use crate::tracker::waiters::Waiter;

/// A Raft group with the components that this core keeps for it.
pub(crate) struct Replica {
    /// Raft, the log and the state machine.
    pub(crate) group: Group,
    /// Replication to and from other zones.
    pub(crate) replication: Replicator,
    /// Leader-only state: leases, barriers for opening consistent snapshots, transaction decisions,
    /// write throttling, and writes that wait for other zones.
    pub(crate) leader_state: LeaderState,
    /// Measures how stale the local data may be.
    pub(crate) staleness: StalenessTracker,
    /// Reads that wait for the local data to catch up.
    pub(crate) waiting_reads: WaitingReads,
    /// The log positions that the mirror zones have reached.
    pub(crate) mirror_progress: MirrorProgress,
    /// The group's progress in an alter (an online change of its keyspace's mode or zones).
    pub(crate) alter: AlterProgress,
    /// The progress of the group's other copies after an alter or a restore.
    pub(crate) copies: CopyProgress,
    /// The last progress report that this group sent to the control group, kept to limit how often
    /// it is repeated.
    pub(crate) last_alter_report: LastAlterReport,
    pub(crate) rest: RestState,
}

impl Replica {
    /// Creates the components for a group that was just opened. All of them are volatile, and start
    /// empty.
    pub(crate) fn new(group: Group) -> Self {
        Self {
            group,
            replication: Replicator::default(),
            leader_state: LeaderState::default(),
            staleness: StalenessTracker::default(),
            waiting_reads: WaitingReads::default(),
            mirror_progress: MirrorProgress::default(),
            alter: AlterProgress::default(),
            copies: CopyProgress::default(),
            last_alter_report: LastAlterReport::default(),
            rest: RestState::default(),
        }
    }

    /// Starts the group's part of a turn ([`Group::begin_turn`]), and passes its events to the
    /// replica's other components.
    pub(crate) fn begin_turn(
        &mut self,
        context: &mut TurnContext<'_, '_>,
    ) -> Result<PendingTurn, Error> {
        let mut turn = self.group.begin_turn(context)?;
        for event in turn.events.drain(..) {
            self.handle_event(event, context.now);
        }
        Ok(turn)
    }

    fn handle_event(&mut self, event: GroupEvent, now: Now) {
        match event {
            GroupEvent::ProposalsLost => self.replication.handle_lost_proposals(),
            GroupEvent::Applied(mut applied) => {
                if applied.is_leader {
                    for change in applied.lease_changes.drain(..) {
                        self.leader_state
                            .leases
                            .record_change(change, applied.is_own_term, now);
                    }
                }
                self.replication.record_applied(applied);
            }
            GroupEvent::Stalled => self.replication = Replicator::default(),
        }
    }

    /// Resets the leader's state after this replica gained or lost the leadership. Returns the
    /// requests that waited for a lease.
    pub(crate) fn reset_leader_state(&mut self) -> Vec<RequestOrigin> {
        self.replication.reset();
        self.leader_state.reset()
    }

    /// Responds to `request` once `zones` zones have all that the transaction `op_id` has written here.
    pub(crate) fn await_zones(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        request: &Waiter,
        op_id: OpId,
        zones: u16,
    ) {
        let progress = ZoneReplicationProgress::new(node, &self.group, &self.replication);
        self.leader_state
            .zone_acks
            .await_shard_writes(&progress, tracker, request, op_id, zones);
    }

    /// Responds to the pending writes that enough zones have stored.
    pub(crate) fn respond_to_zone_waiters(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
    ) {
        let progress = ZoneReplicationProgress::new(node, &self.group, &self.replication);
        self.leader_state
            .zone_acks
            .respond_to_zone_waiters(&progress, tracker);
    }

    /// Returns the progress of the other zones in receiving this group's writes.
    pub(crate) const fn zone_progress<'a>(
        &'a self,
        node: &'a NodeContext,
    ) -> ZoneReplicationProgress<'a> {
        ZoneReplicationProgress::new(node, &self.group, &self.replication)
    }

    /// Returns the staleness of the local data in milliseconds, if it is known.
    pub(crate) fn age_ms(&self, node: &NodeContext) -> Option<u64> {
        self.staleness.age_ms(&self.group, node)
    }

    /// Returns the status of the group and its components.
    pub(crate) fn status(&self, node: &NodeContext) -> GroupStatus {
        let mut status = self.group.status();
        if status.is_leader {
            let backlogs = &mut status.backlogs;
            backlogs.catch_ups = self.group.lagging_members(node.now);
            let zones = node.ok_or_report(self.zone_progress(node).catch_ups());
            backlogs.catch_ups.extend(zones.into_iter().flatten());
            backlogs
                .catch_ups
                .extend(self.mirror_progress.catch_ups(node.now));
            backlogs.is_cleanup_behind =
                self.leader_state.has_expiry_backlog() || self.replication.has_garbage_backlog();
        }

        GroupStatus {
            breach_ms: self.leader_state.backpressure.breach_ms,
            rejections: self.current_rejections(node),
            rested_ms: self.rest.rested_ms(node.now),
            lease_grace_until_ms: self
                .leader_state
                .leases
                .grace_period
                .ends_at_ms(&self.group, node),
            ..status
        }
    }

    /// Returns the reasons for which this group would currently reject reads and writes from this
    /// node's clients, as far as the node knows.
    fn current_rejections(&self, node: &NodeContext) -> RejectReasons {
        if self.group.leader().is_none() || self.staleness.is_leader_unresponsive(&self.group) {
            return RejectReasons::both(&Error::NoQuorum);
        }

        let reason = |checked: Result<(), Error>| checked.err().map(|error| error.reason());
        RejectReasons {
            writes: reason(self.check_writable(node)),
            reads: reason(
                self.group
                    .check_preconditions(node, AccessKind::LinearizableRead),
            ),
        }
    }

    /// Returns the error with which this replica would reject a put.
    pub(crate) fn check_writable(&self, node: &NodeContext) -> Result<(), Error> {
        let throttled = self.leader_state.backpressure.is_blocking_writes(node.now);
        self.group
            .check_preconditions(node, AccessKind::StatusProbe { throttled })
    }
}
