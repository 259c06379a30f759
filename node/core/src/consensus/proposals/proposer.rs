//! The handle through which the components that are built on a group queue work for it.

use meridian_causal::Incarnation;

use crate::api::write::Effect;
use crate::consensus::conf_change::TargetMembers;
use crate::consensus::recovery::rollback_detection::RollbackDetector;
use crate::consensus::{Group, StateMachine};
use crate::control::ControlCommand;
use crate::ids::GroupId;
use crate::log::command::Op;
use crate::shard::Shard;
use crate::time::op_id_clock::StampTime;
use crate::tracker::wait_reason::WaitReason;
use crate::tracker::{RequestTracker, Routed};

/// Write access to a group's queues, and read access to its state.
///
/// A component that holds it cannot step Raft, change the members or apply entries. Queued
/// operations are proposed in the next turn; the caller of the component marks the group as active
/// for that.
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
            StateMachine::Control(_) => None,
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

    /// Returns the number of operations that are queued and not yet proposed, excluding merges.
    pub(crate) fn queued_ops(&self) -> usize {
        self.group.queued_ops()
    }

    /// Queues an operation for the next turn.
    pub(crate) fn enqueue(&mut self, op: Op) {
        self.group.queue.push(op);
    }

    /// Queues a command of the control group for the next turn.
    pub(crate) fn enqueue_control(&mut self, command: ControlCommand) {
        self.group.control_queue.push(command);
    }

    /// Queues effects of another incarnation, starting at the counter `first`, to be merged over
    /// the next turns.
    pub(crate) fn enqueue_merge(
        &mut self,
        incarnation: Incarnation,
        first: u64,
        effects: Vec<Effect>,
    ) {
        self.group.merges.push(incarnation, first, effects);
    }

    /// Registers a request and queues it for the group's next read index.
    pub(crate) fn await_read_index(
        &mut self,
        tracker: &mut RequestTracker,
        routed: &Routed,
        reason: WaitReason,
    ) {
        if let Some(ticket) = tracker.register_request(routed, reason) {
            self.group.reads.waiting.push(ticket);
        }
    }

    /// Queues the entry that marks older op ids as possibly lost. See [`Group::mark_op_ids_lost`].
    pub(crate) fn mark_op_ids_lost(&mut self, op_id_time: StampTime) -> bool {
        self.group.mark_op_ids_lost(op_id_time)
    }

    /// Returns whether the group is confirmed to have the `target` members, and proposes the
    /// barrier entry if needed. See [`Group::confirm_members`].
    pub(crate) fn confirm_members(&mut self, target: &TargetMembers) -> bool {
        self.group.confirm_members(target)
    }

    /// Ends the group's quiescence, so that the next tick visits it.
    pub(crate) fn wake(&mut self) {
        self.group.wake();
    }

    /// Returns the record of which writes other zones may have received. It is used to detect an
    /// outdated copy of the store.
    pub(crate) const fn rollback_detector_mut(&mut self) -> &mut RollbackDetector {
        &mut self.group.rollback_detector
    }

    /// Records that the writes of `incarnation` up to `counter` are being sent to another zone. Has
    /// no effect unless it is the group's own incarnation.
    pub(crate) fn record_sent(&mut self, incarnation: Incarnation, counter: u64) {
        let own = self.shard().map(|shard| shard.meta().incarnation);
        if own == Some(incarnation) {
            self.group.rollback_detector.record_sent(counter);
        }
    }
}
