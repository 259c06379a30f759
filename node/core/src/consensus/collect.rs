//! A group's part of a turn: `begin_turn` runs before the batch is written, and `finish_turn` after
//! it.
//!
//! Merges wait in a separate queue (`proposals::merge_queue`). Each turn proposes some of them,
//! after the clients' operations.
//!
//! `begin_turn` performs these steps in order: propose, take Raft's `Ready`, store the entries and
//! the hard state, apply the entries that are committed and persisted, compact the log, and save.
//! raft 0.7.0 releases only entries up to min(committed, persisted), so it is safe to apply them in
//! the same batch that appends later entries (protocol rule 31).

use meridian_causal::Hlc;
use raft::eraftpb::Entry;

use super::events::GroupEvent;
use super::{Group, Machine, Outcome};
use crate::api::output::Outputs;
use crate::api::write::Waiter;
use crate::catalog::level::Level;
use crate::config::Bounds;
use crate::error::Error;
use crate::ids::RequestId;
use crate::limits::{ENTRY_BYTES_MAX, ENTRY_OPS_MAX, MERGES_PER_WRITE};
use crate::log::command::{Command, Op};
use crate::shard::{Resolved, Shard};
use crate::store::workspace::Workspace;
use crate::time::Now;

/// Minimum number of entries that one log compaction removes. Each compaction adds a record to the
/// batch.
const CUT_ENTRIES_MIN: u64 = 128;
/// Log size in bytes from which the log is compacted earlier. Entries that are deleted while they
/// are still in a write buffer never reach the disk, and never leave the CPU caches.
const CUT_BYTES_MIN: u64 = 128 << 10;
/// Minimum number of entries that an early compaction removes.
const CUT_LARGE_ENTRIES_MIN: u64 = 8;

/// The result of `begin_turn`: a summary of the group's part of a turn that is not written yet.
#[derive(Debug, Default)]
pub(crate) struct Collected {
    /// Whether the batch must be synced to disk before `finish_turn`.
    pub(crate) sync: bool,
    /// Whether the group takes part in this turn.
    pub(crate) active: bool,
    /// The waiters of the operations that could not be proposed.
    pub(crate) refused: Vec<Waiter>,
    /// Whether a catalog command was applied.
    pub(crate) catalog_changed: bool,
    /// The events that the components above the group must handle, in order.
    pub(crate) events: Vec<GroupEvent>,
}

/// The results that `finish_turn` releases once the batch is written.
#[derive(Debug, Default)]
pub(crate) struct Settled {
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) reads: Vec<RequestId>,
    /// The prepared transaction parts that were resolved.
    pub(crate) resolved: Vec<Resolved>,
    /// Whether the group needs another turn.
    pub(crate) again: bool,
}

/// The inputs and outputs that all groups of a turn share.
pub(crate) struct TurnContext<'a, 'w> {
    pub(crate) now: Now,
    /// Whether a majority of the nodes has agreed on the wall-clock time.
    pub(crate) is_certain: bool,
    pub(crate) bounds: &'a Bounds,
    pub(crate) observe: bool,
    pub(crate) work: &'a mut Workspace<'w>,
    pub(crate) out: &'a mut Outputs,
    /// Bytes of merges that each group may propose. A group with many client writes may propose
    /// more.
    pub(crate) merge_bytes: usize,
    /// Whether this turn only responds to committed operations, and proposes nothing.
    pub(crate) only_answers: bool,
}

impl Group {
    /// Adds the group's writes to the turn's batch. Once the batch is written, `finish_turn` must
    /// be called before any other method.
    pub(crate) fn collect(
        &mut self,
        context: &mut TurnContext<'_, '_>,
    ) -> Result<Collected, Error> {
        let mut collected = Collected::default();
        if !context.only_answers {
            self.queue_merges(context.merge_bytes);
            let agreed_ms = context.is_certain.then_some(context.now.wall_ms);
            self.propose_queue(context.now, agreed_ms, &mut collected);
        }
        // Reads stay queued until the leader has committed an entry of its own term.
        if !self.reads.waiting.is_empty() && self.established() {
            let is_alone = self.alone();
            self.reads.ask_read_index(&mut self.raft, is_alone);
        }
        let mut save = false;
        if self.raft.has_ready() {
            collected.active = true;
            save |= self.take_ready(context, &mut collected);
        }
        let before = self.machine.applied();
        let seen = self.changes();
        self.apply_or_stall(context, &mut collected)?;
        if self.changes() != seen {
            context.out.changed.push(self.id);
        }
        if self.machine.applied() != before {
            self.raft.mut_store().raise_commit(self.machine.applied());
            self.cut_log(context.bounds, context.work);
            self.save_machine(context.work);
            save = true;
        }
        if save {
            self.raft.mut_store().save(context.work);
            collected.active = true;
        }
        collected.active |= self.reads.has_confirmed_reads();
        Ok(collected)
    }

    /// Whether this replica is the leader and can apply committed entries without writing to its
    /// log, so that it can respond without an fsync.
    pub(crate) fn may_answer(&self) -> bool {
        let log = &self.raft.raft.raft_log;
        let next = self.machine.applied().saturating_add(1);
        self.leads()
            && !self.alone()
            && self.may_apply()
            && log.unstable_entries().is_empty()
            && next <= log.committed.min(log.persisted)
            && self.log().entry(next).is_some()
    }

    /// Returns the shard's count of changes that are visible to watchers.
    fn changes(&self) -> u64 {
        self.shard().map_or(0, |shard| shard.meta().changes)
    }

    fn propose_queue(&mut self, now: Now, agreed_ms: Option<u64>, collected: &mut Collected) {
        if self.queue.is_empty() && self.control_queue.is_empty() {
            return;
        }
        let commands = std::mem::take(&mut self.control_queue);
        let leads = self.leads();
        for command in commands {
            if !leads || self.raft.propose(Vec::new(), command.encode()).is_err() {
                collected.refused.push(command.waiter);
            }
        }
        let mut ops = std::mem::take(&mut self.queue).into_iter().peekable();
        let mut accepted = true;
        while ops.peek().is_some() {
            let mut entry = Vec::new();
            let mut bytes = 0_usize;
            while let Some(op) = ops.next_if(|op| {
                let fits = bytes.saturating_add(op.encoded_bytes()) <= ENTRY_BYTES_MAX;
                entry.is_empty() || (entry.len() < ENTRY_OPS_MAX && fits)
            }) {
                bytes = bytes.saturating_add(op.encoded_bytes());
                entry.push(op);
            }
            let refused = if accepted {
                self.propose(now, agreed_ms, entry)
            } else {
                entry
            };
            if !refused.is_empty() {
                accepted = false;
                self.merges.clear();
                collected.events.push(GroupEvent::ProposalsLost);
                collected
                    .refused
                    .extend(refused.iter().filter_map(waiter_of));
            }
        }
    }

    /// Moves some merges to the proposal queue, behind the operations of clients and of the group
    /// itself.
    fn queue_merges(&mut self, merge_bytes: usize) {
        if !self.leads() {
            // Only a leader merges. The other zones will send these effects to the next leader.
            self.merges.clear();
        }
        if self.merges.is_empty() {
            return;
        }
        let asked: usize = self.queue.iter().map(Op::encoded_bytes).sum();
        let bytes_max = merge_bytes.max(asked.saturating_mul(MERGES_PER_WRITE));
        self.queue.extend(self.merges.take(bytes_max));
    }

    /// Proposes `ops` as one entry. Returns the operations if they were rejected, and an empty list
    /// otherwise.
    ///
    /// After a rejection, the caller must also reject all later operations in the queue: the end of
    /// an anti-entropy round must not enter the log without its joins. A replica that is no longer
    /// the leader proposes nothing, because raft-rs would forward the proposal.
    fn propose(&mut self, now: Now, agreed_ms: Option<u64>, ops: Vec<Op>) -> Vec<Op> {
        if !self.leads() {
            return ops;
        }
        let meta = self.shard().map(Shard::meta);
        let applied = meta.map_or(Hlc::default(), |meta| meta.hlc);
        let bears_time = meta.is_some_and(|meta| meta.level >= Level::AGREED_TIME);
        self.hlc = self.hlc.max(applied).tick(now.wall_ms);
        let command = Command {
            hlc: self.hlc,
            agreed_ms: agreed_ms.filter(|_| bears_time),
            ops,
        };
        if self.proposes_at_once() {
            return self.propose_unwritten(command);
        }
        let entry = command.encode();
        let bytes = entry.len();
        match self.raft.propose(Vec::new(), entry) {
            Ok(()) => {
                self.proposed.add(
                    self.raft.raft.raft_log.last_index(),
                    self.term(),
                    bytes,
                    command,
                );
                Vec::new()
            }
            Err(_refusal) => command.ops,
        }
    }

    /// Processes Raft's `Ready`. Returns true if the Raft state must be saved.
    fn take_ready(&mut self, context: &mut TurnContext<'_, '_>, collected: &mut Collected) -> bool {
        let mut ready = self.raft.ready();
        self.telling
            .post(self.id, ready.take_messages(), context.out);
        self.reads.take_read_states(ready.take_read_states());
        collected.sync |= ready.must_sync();
        let mut save = false;
        if !ready.snapshot().is_empty() {
            let snapshot = ready.snapshot().clone();
            self.raft.mut_store().reset_to(&snapshot, context.work);
            self.apply_to = self.apply_to.max(snapshot.get_metadata().index);
            save = true;
        }
        let entries = ready.take_entries();
        if !entries.is_empty() {
            if context.observe
                && let Some(spanning) = &mut self.spanning
            {
                spanning.note_entries(&entries);
            }
            self.take_entries(entries, context.work);
            save = true;
        }
        if let Some(hard) = ready.hs() {
            let hard = hard.clone();
            self.raft.mut_store().set_hard(hard);
            save = true;
        }
        self.hand_out(&ready.take_committed_entries());
        self.ready = Some(ready);
        save
    }

    /// Allows the state machine to apply `entries`, which Raft reports as committed and locally
    /// persisted.
    pub(super) fn hand_out(&mut self, entries: &[Entry]) {
        if let Some(last) = entries.last() {
            self.apply_to = self.apply_to.max(last.index);
        }
    }

    fn save_machine(&mut self, work: &mut Workspace<'_>) {
        match &mut self.machine {
            Machine::Data(shard) => shard.save(work),
            Machine::Control(control) => control.save(work),
        }
    }

    /// Removes the applied entries that every member has. If the log exceeds its bounds, also
    /// removes entries that lagging members still need.
    fn cut_log(&mut self, bounds: &Bounds, work: &mut Workspace<'_>) {
        if self.log().is_unlogged(self.machine.applied()) {
            // Unlogged entries already count as compacted.
            return;
        }
        let applied = self.machine.applied();
        let log = self.log();
        let first = log.truncated().index;
        let everyone = if self.leads() {
            let matched = self
                .raft
                .raft
                .prs()
                .iter()
                .map(|(_, progress)| progress.matched);
            matched.min().unwrap_or(applied).min(applied)
        } else if self.alone() {
            applied
        } else {
            // A follower keeps as many entries as the bounds allow, so that it can become leader
            // without having to send snapshots.
            first
        };
        let over = log.len() > bounds.log_entries_max || log.bytes() > bounds.log_bytes_max;
        let cut = if over {
            applied
                .saturating_sub(bounds.log_entries_max / 4)
                .max(everyone)
        } else {
            everyone
        };
        let cut = cut.min(applied);
        let entries_min = if log.bytes() < CUT_BYTES_MIN {
            CUT_ENTRIES_MIN
        } else {
            CUT_LARGE_ENTRIES_MIN
        };
        let entries_min = entries_min.min(bounds.log_entries_max / 2).max(1);
        if cut >= first.saturating_add(entries_min) || (over && cut > first) {
            self.raft.mut_store().cut(cut, work);
        }
    }

    /// Releases the messages, outcomes and reads that depended on the turn's batch. Must be called
    /// once the batch is written.
    pub(crate) fn settle(&mut self, out: &mut Outputs) -> Settled {
        if let Some(mut ready) = self.ready.take() {
            self.telling
                .post(self.id, ready.take_persisted_messages(), out);
            let mut light = self.raft.advance_append(ready);
            self.telling.post(self.id, light.take_messages(), out);
            self.hand_out(&light.take_committed_entries());
            self.commit_alone();
            self.commit_by_learners();
        }
        if let Some(spanning) = &mut self.spanning {
            spanning.tell_durable(self.id, out);
        }
        // Right after a Raft snapshot is installed, the state machine is ahead of Raft's persisted
        // index. The next turn reports the rest to Raft.
        let log = &self.raft.raft.raft_log;
        let applied = self.machine.applied().min(log.committed).min(log.persisted);
        if applied > self.raft.raft.raft_log.applied {
            self.raft.advance_apply_to(applied);
        }
        self.forget_unlogged();
        Settled {
            outcomes: std::mem::take(&mut self.outcomes),
            reads: self.reads.release_reads(self.machine.applied()),
            resolved: self.take_resolved(),
            again: self.has_work(),
        }
    }

    /// Whether the group has anything to do in a turn.
    pub(crate) fn has_work(&self) -> bool {
        self.has_applicable()
            || self.queued() > 0
            || !self.merges.is_empty()
            || self.raft.has_ready()
    }

    /// Whether the next turn would apply an entry.
    pub(crate) fn has_applicable(&self) -> bool {
        let next = self.machine.applied().saturating_add(1);
        !self.needs_snapshot()
            && self.machine.applied() < self.apply_to
            && self.log().entry(next).is_some()
    }
}

fn waiter_of(op: &Op) -> Option<Waiter> {
    match op {
        Op::Write(write) | Op::LeasedWrite { write, .. } => Some(write.waiter),
        Op::LeaseAcquire(acquire) => Some(acquire.waiter),
        Op::LeaseEnd { waiter, .. } => *waiter,
        Op::Merge { .. }
        | Op::CompareBegin { .. }
        | Op::CompareJoin { .. }
        | Op::CompareJoinAt(_)
        | Op::CompareEnd { .. }
        | Op::CompareRemember { .. }
        | Op::Trim { .. }
        | Op::DropTombstones { .. }
        | Op::EvictOpIds { .. }
        | Op::Quarantine { .. }
        | Op::TakeIncarnation { .. }
        | Op::LeaseGone { .. }
        | Op::Expire { .. }
        | Op::Degrade { .. }
        | Op::Seal { .. }
        | Op::Unseal { .. }
        | Op::Found { .. }
        | Op::Rise { .. }
        | Op::Backup(_)
        | Op::Conflicts(_)
        | Op::DropLost { .. }
        | Op::Lost { .. }
        | Op::Forgot { .. }
        | Op::Fence { .. }
        | Op::SealKeepingLeases { .. }
        | Op::Adopt(_)
        | Op::Forget { .. } => None,
        Op::Transact(op) => Some(op.waiter),
        Op::Prepare(op) => Some(op.waiter),
        Op::Decide(op) => Some(op.waiter),
        Op::Resolve(op) => Some(op.waiter),
    }
}
