//! The handle through which components such as leases and replication queue operations for a Raft
//! group.

use meridian_causal::Incarnation;

use crate::api::write::Effect;
use crate::consensus::conf_change::TargetMembers;
use crate::consensus::recovery::rollback_detection::RollbackDetector;
use crate::consensus::{Group, StateMachine};
use crate::control::ControlCommand;
use crate::ids::{GroupId, RequestId};
use crate::log::command::Op;
use crate::shard::Shard;
use crate::time::op_id_clock::OpIdClockReading;
use crate::tracker::wait_reason::WaitReason;
use crate::tracker::{RequestTracker, RoutedRequest};

/// A handle that can queue operations for a Raft group, and read the group's state.
///
/// A component that holds it cannot step Raft, change the members or apply entries. Queued
/// operations are proposed in the next event loop turn; the caller of the component marks the group
/// as active for that.
pub(crate) struct Proposer<'a> {
    group: &'a mut Group,
}

impl Group {
    /// Returns the handle that components use to queue work for this group.
    pub(crate) const fn proposer(&mut self) -> Proposer<'_> {
        Proposer { group: self }
    }
}

impl Proposer<'_> {
    /// Returns the group, for reading.
    pub(crate) const fn group(&self) -> &Group {
        self.group
    }

    /// Returns the group's id.
    pub(crate) const fn id(&self) -> GroupId {
        self.group.id
    }

    /// Returns the shard, if this is a data group.
    pub(crate) fn shard(&self) -> Option<&Shard> {
        self.group.shard()
    }

    /// Returns the shard for index scans, which cache their position in it. The caller must not
    /// change anything else.
    pub(crate) fn shard_mut(&mut self) -> Option<&mut Shard> {
        match &mut self.group.machine {
            StateMachine::Data(shard) => Some(shard),
            StateMachine::Control(_) | StateMachine::Witness { .. } => None,
        }
    }

    /// Whether this replica is the leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.group.is_leader()
    }

    /// Whether this replica is the leader and has applied an entry of its own term.
    pub(crate) fn has_applied_in_term(&self) -> bool {
        self.group.has_applied_in_term()
    }

    /// Returns the number of operations that are queued and not yet proposed, excluding writes
    /// replicated from other zones.
    pub(crate) fn queued_ops(&self) -> usize {
        self.group.queued_ops()
    }

    /// Queues an operation to be proposed in the next event loop turn.
    pub(crate) fn enqueue(&mut self, op: Op) {
        self.group.queue.push(op);
    }

    /// Queues the installation of the staged pages, unless one is on its way.
    pub(crate) fn install_pages(&mut self) {
        self.group.enqueue_install();
    }

    /// Queues a change to the cluster metadata, to be proposed to the control group in the next
    /// event loop turn.
    pub(crate) fn enqueue_control(&mut self, command: ControlCommand) {
        self.group.control_queue.push(command);
    }

    /// Queues writes that another group made under the id `incarnation`, starting at the sequence
    /// number `first`. They are merged into this shard over the next event loop turns.
    pub(crate) fn enqueue_merge(
        &mut self,
        incarnation: Incarnation,
        first: u64,
        effects: Vec<Effect>,
    ) {
        self.group.merges.push(incarnation, first, effects);
    }

    /// Registers a request and queues it for the group's next read index. Returns its ticket,
    /// unless the request was rejected.
    pub(crate) fn await_read_index(
        &mut self,
        tracker: &mut RequestTracker,
        routed: &RoutedRequest,
        reason: WaitReason,
    ) -> Option<RequestId> {
        let ticket = tracker.register_request(routed, reason)?;
        self.group.reads.waiting.push(ticket);
        Some(ticket)
    }

    /// Queues a log entry which records that the group may have forgotten the op ids of earlier
    /// operations. See [`Group::mark_op_ids_lost`].
    pub(crate) fn mark_op_ids_lost(&mut self, op_id_time: OpIdClockReading) -> bool {
        self.group.mark_op_ids_lost(op_id_time)
    }

    /// Returns whether the group irreversibly has the `target` members. If needed, proposes the
    /// empty log entry that makes the last membership change irreversible. See
    /// [`Group::confirm_members`].
    pub(crate) fn confirm_members(&mut self, target: &TargetMembers) -> bool {
        self.group.confirm_members(target)
    }

    /// Makes the next tick visit this group, even if it appears idle.
    pub(crate) const fn wake(&mut self) {
        self.group.wake();
    }

    /// Returns the record of which writes other zones may have received. It is used to detect an
    /// outdated copy of the store.
    pub(crate) const fn rollback_detector_mut(&mut self) -> &mut RollbackDetector {
        &mut self.group.rollback_detector
    }

    /// Records, for rollback detection, that the writes up to the sequence number `counter` are
    /// being sent to another zone. Has no effect unless `incarnation` is the id under which this
    /// group numbers its own writes.
    pub(crate) fn record_sent(&mut self, incarnation: Incarnation, counter: u64) {
        let own = self.shard().map(|shard| shard.meta().incarnation);
        if own == Some(incarnation) {
            self.group.rollback_detector.record_sent(counter);
        }
    }
}
