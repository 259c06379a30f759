//! A group's part in a turn: `collect` before the write, `settle` after it.
//!
//! Merges wait aside (`merges`): each turn proposes some of them, behind what clients have asked for.
//!
//! Order inside `collect`: propose, take Raft's ready, store entries and hard state, apply what is committed and
//! persisted, cut the log, save. raft 0.7.0 hands out only entries up to min(committed, persisted), so applying in the
//! batch that appends later entries is safe (protocol rule 31).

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

/// Entries that are gathered before a log is cut: a cut is one more record in a batch.
const CUT_ENTRIES_MIN: u64 = 128;
/// Bytes of log for which it is cut before: what is deleted while it is in a write buffer never reaches the disk, nor leaves the
/// processor's caches.
const CUT_BYTES_MIN: u64 = 128 << 10;
/// Entries that are gathered even so.
const CUT_LARGE_ENTRIES_MIN: u64 = 8;

/// What a group put into a turn.
#[derive(Debug, Default)]
pub(crate) struct Collected {
    /// It must be on disk before `settle`.
    pub(crate) sync: bool,
    /// The group takes part in this turn.
    pub(crate) active: bool,
    /// Writes that could not be proposed.
    pub(crate) refused: Vec<Waiter>,
    /// The catalog changed.
    pub(crate) catalog_changed: bool,
    /// The events that the components above the group must handle, in order.
    pub(crate) events: Vec<GroupEvent>,
}

/// What `settle` lets go.
#[derive(Debug, Default)]
pub(crate) struct Settled {
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) reads: Vec<RequestId>,
    /// Prepared parts that were resolved.
    pub(crate) resolved: Vec<Resolved>,
    /// The group has more to do in the next turn.
    pub(crate) again: bool,
}

/// What all groups of a turn need.
pub(crate) struct TurnContext<'a, 'w> {
    pub(crate) now: Now,
    /// Most nodes have agreed on the wall clock.
    pub(crate) is_certain: bool,
    pub(crate) bounds: &'a Bounds,
    pub(crate) observe: bool,
    pub(crate) work: &'a mut Workspace<'w>,
    pub(crate) out: &'a mut Outputs,
    /// Bytes of merges that each group may propose, when its clients bring less.
    pub(crate) merge_bytes: usize,
    /// The turn answers what is committed, and proposes nothing.
    pub(crate) only_answers: bool,
}

impl Group {
    /// The group's writes of this turn. `settle` must follow once they are written, before anything else is called.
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
        // A leader that has not committed in its term yet lets reads wait.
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

    /// It leads, and can apply what a majority has on its disks without writing anything to its log.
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

    /// Changes that a watcher may have seen.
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

    /// Queues merges behind what clients and this group itself have asked for.
    fn queue_merges(&mut self, merge_bytes: usize) {
        if !self.leads() {
            // Nothing is merged here any more: the next leader is sent all of it.
            self.merges.clear();
        }
        if self.merges.is_empty() {
            return;
        }
        let asked: usize = self.queue.iter().map(Op::encoded_bytes).sum();
        let bytes_max = merge_bytes.max(asked.saturating_mul(MERGES_PER_WRITE));
        self.queue.extend(self.merges.take(bytes_max));
    }

    /// Proposes one entry, or hands its operations back. Once one is refused, so are those queued behind it: the end of
    /// anti-entropy must not enter the log without its joins. A replica that no longer leads proposes nothing (raft-rs
    /// would pass it on).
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

    /// Takes what Raft has ready; true when the Raft state must be saved.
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

    /// Raft says these are committed and persisted here.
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

    /// Cuts what every member has, or, past the bounds, what lags.
    fn cut_log(&mut self, bounds: &Bounds, work: &mut Workspace<'_>) {
        if self.log().is_unlogged(self.machine.applied()) {
            // All of it counts as cut.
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
            // A follower that keeps as much as its bounds allow can serve as leader without sending snapshots.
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

    /// The turn's batch is written: everything that depended on it may go.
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
        // Right after a Raft snapshot is installed the machine is ahead of what Raft has seen persisted: the next turn tells it.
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

    /// Something would happen in a turn.
    pub(crate) fn has_work(&self) -> bool {
        self.has_applicable()
            || self.queued() > 0
            || !self.merges.is_empty()
            || self.raft.has_ready()
    }

    /// An entry would be applied in a turn.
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
