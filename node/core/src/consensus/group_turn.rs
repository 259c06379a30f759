//! A Raft group's work in one *turn* (iteration) of the core's event loop. All groups of a turn
//! share one write batch: `begin_turn` runs before the batch is written, and `finish_turn` after
//! it.
//!
//! Writes that were replicated from other zones wait in a separate queue
//! (`proposals::merge_queue`). Each turn proposes some of them as merge operations, after the
//! clients' operations.
//!
//! `begin_turn` performs these steps in order: propose, take Raft's `Ready`, store the entries and
//! the hard state, apply the entries that are committed and persisted, compact the log, and save.
//! raft 0.7.0 releases only entries up to min(committed, persisted), so it is safe to apply them in
//! the same batch that appends later entries (protocol rule 31).

use meridian_causal::Hlc;
use raft::eraftpb::Entry;

use super::applied_reports::AppliedReports;
use super::group_events::GroupEvent;
use super::index_progress;
use super::{AppliedOpOutcome, Group, StateMachine};
use crate::api::inputs_outputs::Outputs;
use crate::api::request_wait::RequestWait;
use crate::api::write::ProposalWaiter;
use crate::catalog::feature_level::FeatureLevel;
use crate::config::ConfigurableLimits;
use crate::consensus::witness::is_parked;
use crate::error::Error;
use crate::ids::{ReplicaId, RequestId};
use crate::limits::{ENTRY_BYTES_MAX, ENTRY_OPS_MAX, MERGE_BYTES_PER_WRITE_BYTE};
use crate::log::command::{Command, Op};
use crate::shard::{ResolvedTxnPart, Shard};
use crate::store::keys::WitnessIndexKey;
use crate::store::write_workspace::WriteWorkspace;
use crate::time::Now;

/// Minimum number of entries that one log compaction removes, because each compaction adds a record
/// to the write batch.
const COMPACT_ENTRIES_MIN: u64 = 128;
/// Log size in bytes from which the log is compacted without waiting for `COMPACT_ENTRIES_MIN`
/// removable entries. Entries that are deleted while they are still in a write buffer never reach
/// the disk, and never leave the CPU caches.
const COMPACT_EARLY_BYTES: u64 = 128 << 10;
/// Minimum number of entries that one log compaction removes once the log has reached
/// `COMPACT_EARLY_BYTES`.
const COMPACT_EARLY_ENTRIES_MIN: u64 = 8;
/// The multiple of `log_bytes_max` that a leader keeps for a follower that still needs the entries.
/// With large values, a healthy follower trails the quorum by all the writes in flight, and must not
/// be sent a Raft snapshot for that.
const LEADER_LOG_FACTOR: u64 = 8;
/// The bytes of applied entries that a replica may keep under any limit, so that a follower that
/// lacks a single value of the maximum size needs no Raft snapshot.
const RETAINED_LOG_BYTES_MIN: u64 = 2 << 20;

/// The result of `begin_turn`: what a group did in the current event loop turn, whose write batch
/// is not written yet.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct PendingTurn {
    /// Whether the write batch must be synced to disk before `finish_turn`.
    pub(crate) needs_sync: bool,
    /// Whether the group had Raft output to process, state to save or reads to serve in this event
    /// loop turn.
    pub(crate) active: bool,
    /// The requests whose operations could not be proposed to Raft.
    pub(crate) rejected: Vec<ProposalWaiter>,
    /// Whether a catalog command was applied.
    pub(crate) catalog_changed: bool,
    /// Whether the barrier of an erasure was applied.
    pub(super) has_barrier: bool,
    /// The events that the group produced for the rest of the core to handle, in order.
    pub(crate) events: Vec<GroupEvent>,
}

/// The write outcomes, reads and transaction results that a group may report once the write batch
/// of an event loop turn is written.
#[derive(Debug, Default)]
pub(crate) struct FinishedTurn {
    pub(crate) outcomes: Vec<AppliedOpOutcome>,
    pub(crate) reads: Vec<RequestId>,
    /// This shard's parts of two-phase transactions that were committed or aborted in this turn.
    pub(crate) resolved: Vec<ResolvedTxnPart>,
    /// The tickets of the writes that have begun or ceased to wait for a lock.
    pub(crate) lock_waits: Vec<(RequestId, RequestWait)>,
    /// Whether the group has work left for the next event loop turn.
    pub(crate) has_more_work: bool,
}

/// The inputs and outputs that all groups share during one turn of the core's event loop.
pub(crate) struct TurnContext<'a, 'w> {
    pub(crate) now: Now,
    /// Whether a majority of the nodes has agreed on the wall-clock time.
    pub(crate) is_clock_agreed: bool,
    /// The cluster's feature level.
    pub(crate) level: FeatureLevel,
    pub(crate) bounds: &'a ConfigurableLimits,
    pub(crate) observe: bool,
    pub(crate) work: &'a mut WriteWorkspace<'w>,
    pub(crate) out: &'a mut Outputs,
    /// How many bytes of writes replicated from other zones each group may propose in this turn. A
    /// group with many client writes may propose more.
    pub(crate) merge_bytes: usize,
    /// Whether this event loop turn only responds to committed operations, and proposes nothing.
    pub(crate) respond_only: bool,
}

impl Group {
    /// Runs the group's proposals, log appends and state machine for one event loop turn, and adds
    /// the resulting writes to the shared write batch. Once the batch is written, `finish_turn`
    /// must be called before any other method.
    pub(crate) fn begin_turn(
        &mut self,
        context: &mut TurnContext<'_, '_>,
    ) -> Result<PendingTurn, Error> {
        let mut turn = PendingTurn::default();
        if !context.respond_only {
            self.queue_merges(context.merge_bytes);
            self.raise_level_before_queue(context.level);
            let agreed_ms = context.is_clock_agreed.then_some(context.now.wall_ms);
            self.propose_queue(context.now, agreed_ms, context.level, &mut turn);
        }
        // Reads stay queued until the leader has committed an entry of its own term.
        if !self.reads.waiting.is_empty() && self.has_committed_in_term() {
            let is_only_voter = self.is_only_voter()
                || (self.bug_pulse_confirms_read.is_on() && self.suspension.is_clock_stopped());
            let announced = if self.fast_path.bugs.read_index_at_commit.is_on() {
                0
            } else {
                self.fast_path.announced_index(self.view())
            };
            self.reads
                .request_read_index(&mut self.raft, is_only_voter, announced);
        }
        let mut needs_save = self.log().has_unsaved_hold();
        turn.needs_sync |= needs_save;
        if self.raft.has_ready() {
            turn.active = true;
            needs_save |= self.process_ready(context, &mut turn);
        }
        let applied_before = self.machine.applied();
        let changes_before = self.change_count();
        self.apply_or_stall(context, &mut turn)?;
        if self.change_count() != changes_before {
            context.out.changed.push(self.id);
        }
        if self.machine.applied() != applied_before {
            self.download.restart_reason = None;
            self.raft.mut_store().raise_commit(self.machine.applied());
            self.compact_log(context.bounds, turn.has_barrier, context.work);
            self.save_machine(context.work);
            needs_save = true;
        }
        needs_save |= self.compact_spilled(context);
        if needs_save {
            self.raft.mut_store().save(context.work);
            turn.active = true;
        }
        turn.active |= self.reads.has_confirmed_reads();
        Ok(turn)
    }

    /// Whether this replica serves clients and can apply committed entries without writing to its
    /// log, so that it can respond without an fsync.
    pub(crate) fn can_respond_without_sync(&self) -> bool {
        let log = &self.raft.raft.raft_log;
        let next = self.machine.applied().saturating_add(1);
        (self.is_leader() || self.fast_path.has_waiting_clients())
            && !self.is_only_voter()
            && self.can_apply()
            && log.unstable_entries().is_empty()
            && next <= log.committed.min(log.persisted)
            && self.log().entry(next).is_some()
    }

    /// Returns the shard's count of changes that are visible to watchers.
    fn change_count(&self) -> u64 {
        self.shard().map_or(0, |shard| shard.meta().changes)
    }

    fn propose_queue(
        &mut self,
        now: Now,
        agreed_ms: Option<u64>,
        level: FeatureLevel,
        turn: &mut PendingTurn,
    ) {
        if self.queue.is_empty() && self.control_queue.is_empty() {
            return;
        }
        let commands = std::mem::take(&mut self.control_queue);
        let leads = self.is_leader();
        for command in commands {
            if !leads || self.raft.propose(Vec::new(), command.encode()).is_err() {
                turn.rejected.push(command.waiter);
            }
        }
        self.must_log |= self.queue.contains(&Op::InstallPages);
        let mut ops = std::mem::take(&mut self.queue).into_iter().peekable();
        // An entry would keep the node from returning to the release that the cluster runs.
        let mut accepted = level >= FeatureLevel::FLOOR;
        while ops.peek().is_some() {
            let mut entry = Vec::new();
            let mut bytes = 0_usize;
            while let Some(op) = ops.next_if(|op| {
                let fits = bytes.saturating_add(op.encoded_bytes()) <= ENTRY_BYTES_MAX;
                let is_alone = [Some(op), entry.first()].contains(&Some(&Op::InstallPages));
                entry.is_empty() || (entry.len() < ENTRY_OPS_MAX && fits && !is_alone)
            }) {
                bytes = bytes.saturating_add(op.encoded_bytes());
                entry.push(op);
            }
            let rejected = if accepted {
                self.propose(now, agreed_ms, entry)
            } else {
                entry
            };
            if !rejected.is_empty() {
                accepted = false;
                self.merges.clear();
                turn.events.push(GroupEvent::ProposalsLost);
                turn.rejected.extend(rejected.iter().filter_map(op_waiter));
            }
        }
    }

    /// Moves some of the writes received from other zones to the proposal queue, behind the
    /// operations of clients and of the group itself.
    fn queue_merges(&mut self, merge_bytes: usize) {
        if !self.is_leader() {
            // Only a leader merges. The other zones will send these effects to the next leader.
            self.merges.clear();
        }
        if self.merges.is_empty() {
            return;
        }
        let queued_bytes: usize = self.queue.iter().map(Op::encoded_bytes).sum();
        let bytes_max = merge_bytes.max(queued_bytes.saturating_mul(MERGE_BYTES_PER_WRITE_BYTE));
        self.queue.extend(self.merges.take(bytes_max));
    }

    /// Proposes `ops` as one entry. Returns the operations if they were rejected, and an empty list
    /// otherwise.
    ///
    /// After a rejection, the caller must also reject all later operations in the queue: the
    /// operation that ends an anti-entropy round must not enter the log without those that carry
    /// its data. A replica that is no longer the leader proposes nothing, because raft-rs would
    /// forward the proposal.
    fn propose(&mut self, now: Now, agreed_ms: Option<u64>, ops: Vec<Op>) -> Vec<Op> {
        if !self.is_leader() {
            return ops;
        }
        let meta = self.shard().map(Shard::meta);
        let applied = meta.map_or(Hlc::default(), |meta| meta.hlc);

        self.hlc = self.hlc.max(applied).tick(now.wall_ms);
        let command = Command {
            hlc: self.hlc,
            agreed_ms,
            ops,
        };
        if self.can_propose_unlogged() {
            return self.propose_unlogged(command);
        }
        let entry = command.encode();
        let bytes = entry.len();
        match self.raft.propose(Vec::new(), entry) {
            Ok(()) => {
                if command.ops == [Op::InstallPages] {
                    self.proposed_install = (self.term(), self.raft.raft.raft_log.last_index());
                }
                if command.ops.iter().any(index_progress::is_step) {
                    self.index_progress.proposed =
                        (self.term(), self.raft.raft.raft_log.last_index());
                }
                let (fast_path, view) = self.split_fast_path();
                fast_path.record_proposed_writes(view, &command.ops);
                self.proposal_cache.add(
                    self.raft.raft.raft_log.last_index(),
                    self.term(),
                    bytes,
                    command,
                );
                Vec::new()
            }
            Err(_error) => command.ops,
        }
    }

    /// Processes Raft's `Ready`. Returns true if the Raft state must be saved.
    fn process_ready(&mut self, context: &mut TurnContext<'_, '_>, turn: &mut PendingTurn) -> bool {
        let mut ready = self.raft.ready();
        // A replica that has just become leader may still have acknowledgments to send.
        let mut messages = ready.take_messages();
        self.witness.attach_discard_index(&mut messages);
        self.attach_retained_position(&mut messages);
        self.suspension.attach_mark(&mut messages);
        self.fast_path.attach_lease_holders(&mut messages);
        self.notified_commits
            .send_messages(self.id, messages, context.out);
        self.reads.record_read_states(ready.take_read_states());
        turn.needs_sync |= ready.must_sync();
        let mut needs_save = false;
        if !ready.snapshot().is_empty() {
            let snapshot = ready.snapshot().clone();
            self.raft.mut_store().reset_to(&snapshot, context.work);
            self.install_empty_snapshot(context);
            self.apply_to = self.apply_to.max(snapshot.get_metadata().index);
            needs_save = true;
        }
        let entries = ready.take_entries();
        if !entries.is_empty() {
            if context.observe
                && let Some(multi_zone) = &mut self.multi_zone
            {
                multi_zone.record_entries(&entries);
            }
            self.append_entries(entries, context.work);
            needs_save = true;
        }
        if let Some(hard) = ready.hs() {
            let hard = hard.clone();
            self.raft.mut_store().set_hard_state(hard);
            needs_save = true;
        }
        self.mark_committed(&ready.take_committed_entries());
        self.ready = Some(ready);
        needs_save
    }

    /// Allows the state machine to apply `entries`, which Raft reports as committed and locally
    /// persisted.
    pub(super) fn mark_committed(&mut self, entries: &[Entry]) {
        if let Some(last) = entries.last() {
            self.apply_to = self.apply_to.max(last.index);
        }
    }

    pub(super) fn save_machine(&mut self, work: &mut WriteWorkspace<'_>) {
        match &mut self.machine {
            StateMachine::Witness { applied } => {
                work.put(
                    WitnessIndexKey::encode(self.id),
                    WitnessIndexKey::encode_record(*applied),
                );
            }
            StateMachine::Data(shard) => shard.save(work),
            StateMachine::Control(control) => control.save(work),
        }
    }

    /// Returns how many bytes of applied entries this replica may keep for lagging members.
    fn retained_bytes_max(&self, bounds: &ConfigurableLimits) -> u64 {
        let factor = if self.is_leader() {
            LEADER_LOG_FACTOR
        } else {
            1
        };
        let bytes = bounds.log_bytes_max.saturating_mul(factor);
        bytes.max(RETAINED_LOG_BYTES_MIN)
    }

    /// Removes the applied entries that every member has. If the log exceeds its bounds, the
    /// entries that lagging members still need are spilled if they are retained, and removed otherwise.
    /// After a barrier, no entry is kept merely because that is cheaper.
    fn compact_log(
        &mut self,
        bounds: &ConfigurableLimits,
        has_barrier: bool,
        work: &mut WriteWorkspace<'_>,
    ) {
        if self.log().is_unlogged(self.machine.applied()) || self.is_witness() {
            // Unlogged entries already count as compacted, and a witness spills its entries.
            return;
        }
        let applied = self.machine.applied();
        let log = self.log();
        let first = log.truncated().index;
        let replicated = if self.is_leader() {
            let matched = self
                .raft
                .raft
                .prs()
                .iter()
                .filter(|(id, _)| !is_parked(self.view(), ReplicaId(**id)))
                .map(|(_, progress)| progress.matched);
            matched.min().unwrap_or(applied).min(applied)
        } else if self.is_only_voter() || has_barrier {
            applied
        } else {
            // A follower keeps as many entries as the bounds allow, so that it can become leader
            // without having to send snapshots.
            first
        };
        let over_limit = log.len() > bounds.log_entries_max || log.bytes() > bounds.log_bytes_max;
        let compact_to = if over_limit {
            applied
                .saturating_sub(bounds.log_entries_max / 4)
                .max(replicated)
                .max(log.last_index_beyond(self.retained_bytes_max(bounds), applied))
        } else {
            replicated
        };
        let unneeded = compact_to.min(applied);
        let compact_to = unneeded.min(self.discardable_index());
        let entries_min = if log.bytes() < COMPACT_EARLY_BYTES {
            COMPACT_ENTRIES_MIN
        } else {
            COMPACT_EARLY_ENTRIES_MIN
        };
        let entries_min = entries_min.min(bounds.log_entries_max / 2).max(1);
        if compact_to >= first.saturating_add(entries_min)
            || ((over_limit || has_barrier) && compact_to > first)
        {
            self.keep_lag_times(compact_to);
            self.raft.mut_store().compact(compact_to, work);
        }
        if over_limit && !self.log().defers_spill(unneeded) {
            self.raft.mut_store().spill(unneeded);
        }
    }

    /// Completes the group's event loop turn: releases the Raft messages, write outcomes and reads
    /// that had to wait for the write batch. Must be called once the batch is written.
    pub(crate) fn finish_turn(&mut self, out: &mut Outputs) -> FinishedTurn {
        if let Some(mut ready) = self.ready.take() {
            let mut messages = ready.take_persisted_messages();
            AppliedReports::attach(&self.machine, &mut messages);
            self.suspension.attach_mark(&mut messages);
            self.fast_path.attach_lease_holders(&mut messages);
            self.notified_commits.send_messages(self.id, messages, out);
            self.commit_as_follower(self.log().last_entry_index());
            let mut light = self.raft.advance_append(ready);
            self.notified_commits
                .send_messages(self.id, light.take_messages(), out);
            self.mark_committed(&light.take_committed_entries());
            self.inject_local_commit();
            self.inject_learner_commit();
        }
        if let Some(multi_zone) = &mut self.multi_zone {
            multi_zone.report_durable(self.id, out);
        }
        // Right after a Raft snapshot is installed, the state machine is ahead of Raft's persisted
        // index. The next turn reports the rest to Raft.
        let log = &self.raft.raft.raft_log;
        let applied = self.machine.applied().min(log.committed).min(log.persisted);
        if applied > self.raft.raft.raft_log.applied {
            self.raft.advance_apply_to(applied);
        }
        self.drop_unlogged_entries();
        FinishedTurn {
            outcomes: std::mem::take(&mut self.outcomes),
            reads: self.reads.release_reads(self.machine.applied()),
            resolved: self.take_resolved(),
            lock_waits: std::mem::take(&mut self.lock_waits),
            has_more_work: self.has_work(),
        }
    }

    /// Whether the group has anything to propose, store, send or apply in the next event loop turn.
    pub(crate) fn has_work(&self) -> bool {
        self.has_entry_to_apply()
            || self.queued_ops() > 0
            || !self.merges.is_empty()
            || self.raft.has_ready()
            || self.log().has_unsaved_hold()
    }

    /// Whether a committed log entry is ready to be applied.
    pub(crate) fn has_entry_to_apply(&self) -> bool {
        let next = self.machine.applied().saturating_add(1);
        !self.needs_snapshot()
            && !self.page_install.is_waiting()
            && self.machine.applied() < self.apply_to
            && self.log().entry(next).is_some()
    }
}

fn op_waiter(op: &Op) -> Option<ProposalWaiter> {
    match op {
        Op::Write(write) | Op::LeasedWrite { write, .. } => Some(write.waiter),
        Op::LeaseAcquire(acquire) => Some(acquire.waiter),
        Op::LeaseEnd { waiter, .. } => *waiter,
        Op::Erase(_, waiter) => Some(*waiter),
        Op::Merge { .. }
        | Op::AntiEntropyBegin { .. }
        | Op::AntiEntropyJoin { .. }
        | Op::AntiEntropyJoinAt(_)
        | Op::AntiEntropyCopy(_)
        | Op::StagePage(_)
        | Op::InstallPages
        | Op::AntiEntropyEnd { .. }
        | Op::AntiEntropyOpIds { .. }
        | Op::TrimOutbox { .. }
        | Op::TrimOutboxKeepingTimes(_)
        | Op::DropTombstones { .. }
        | Op::EvictOpIds { .. }
        | Op::Quarantine { .. }
        | Op::TakeIncarnation { .. }
        | Op::RemoteLeaseEnded { .. }
        | Op::Expire { .. }
        | Op::Degrade { .. }
        | Op::Seal { .. }
        | Op::Unseal { .. }
        | Op::SetPromotionBase { .. }
        | Op::RaiseLevel { .. }
        | Op::Backup(_)
        | Op::SetConflictPolicy(_)
        | Op::RemoveStrandedTombstones { .. }
        | Op::DropLwwLosers { .. }
        | Op::MarkLwwLosers { .. }
        | Op::MarkOpIdsLost { .. }
        | Op::CountLiveBytes
        | Op::SetIndexes { .. }
        | Op::BuildIndex { .. }
        | Op::Fence { .. }
        | Op::SealKeepingLeases { .. }
        | Op::Adopt(_)
        | Op::Inherit(_)
        | Op::DropInheritance
        | Op::ForgetDecisions { .. } => None,
        Op::Transact(op) => Some(op.waiter),
        Op::Prepare(op) | Op::PrepareBranches(op, _) => Some(op.waiter),
        Op::Decide(op) | Op::DecideWithReads(op, ..) => Some(op.waiter),
        Op::Resolve(op) => Some(op.waiter),
    }
}
