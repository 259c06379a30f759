//! The fast path for a group with a single replica, which stores no log and applies each command in
//! the same event loop turn that proposes it.
//!
//! One write batch contains both the command's changes and the applied index. The batch is atomic,
//! so a crash leaves nothing to replay: a lost entry was never acknowledged, and its index and dots
//! are reused. A put thus costs one disk write instead of two, and no log record.
//!
//! This is valid Raft, because the only voter commits an entry as soon as it has persisted it. An
//! entry that is applied in the same batch is therefore committed whenever that batch exists. Once
//! the batch is written, raft-rs is informed in the usual order: persisted, committed, applied. The
//! entry stays in memory until then.
//!
//! The fast path is not used for:
//! * the catalog, which the core and the server adopt while it is applied;
//! * membership changes;
//! * a turn that proposes to install staged pages (`page_install`);
//! * a group with a learner, which needs the log.
//!
//! The command of such an *unlogged* entry is never encoded. It is passed directly from the
//! proposal to the state machine.
//!
//! Invariant: an entry without a stored record is applied in the turn that appends it.

use az::SaturatingAs;
use raft::eraftpb::{Entry, EntryType};

use super::{Group, StateMachine};
use crate::log::command::{Command, Op};
use crate::store::write_workspace::WriteWorkspace;

/// The payload of an entry whose command is kept in memory. No encoded command begins with this
/// byte, and an empty payload would denote one of Raft's internal entries.
const COMMAND_PLACEHOLDER: u8 = 0;

impl Group {
    /// Whether this replica leads a data group and is its only member.
    pub(crate) fn is_only_member(&self) -> bool {
        let is_data = matches!(self.machine, StateMachine::Data(_));
        is_data && self.is_leader() && self.log().is_sole_member(self.replica)
    }

    /// Whether `entries` can be applied immediately, without being stored in the log.
    fn can_apply_unlogged(&self, entries: &[Entry]) -> bool {
        let Some(first) = entries.first() else {
            return false;
        };
        let can_apply = self.can_apply() && !self.must_log;
        let is_next = self.machine.applied().saturating_add(1) == first.index
            && self.log().last_entry_index().saturating_add(1) == first.index;
        let is_normal = |entry: &Entry| entry.get_entry_type() == EntryType::EntryNormal;
        can_apply && is_next && self.is_only_member() && entries.iter().all(is_normal)
    }

    /// Whether an entry that is proposed now can skip the stored log and be applied in the current
    /// event loop turn. This requires that every entry between it and the applied index skips the
    /// log too.
    pub(super) fn can_propose_unlogged(&self) -> bool {
        let last = self.log().last_entry_index();
        let unlogged = self.unlogged_commands.len().saturating_as::<u64>();
        let can_apply = self.can_apply() && !self.must_log;
        can_apply
            && self.is_only_member()
            && self.machine.applied() == last
            && self.raft.raft.raft_log.last_index() == last.saturating_add(unlogged)
    }

    /// Proposes a command without encoding it, because it will be applied in the current event loop
    /// turn and never stored. Returns its operations if Raft rejects it, and an empty list
    /// otherwise.
    pub(super) fn propose_unlogged(&mut self, command: Command) -> Vec<Op> {
        match self.raft.propose(Vec::new(), vec![COMMAND_PLACEHOLDER]) {
            Ok(()) => {
                let index = self.raft.raft.raft_log.last_index();
                self.unlogged_commands.push_back((index, command));
                Vec::new()
            }
            Err(_error) => command.ops,
        }
    }

    /// Removes and returns the command of the entry at `index`, if it was proposed without being
    /// encoded.
    pub(super) fn take_unlogged_command(&mut self, index: u64) -> Option<Command> {
        let is_next = |(at, _): &(u64, Command)| *at == index;
        let next = self.unlogged_commands.front().is_some_and(is_next);
        let next = next.then(|| self.unlogged_commands.pop_front()).flatten();
        next.map(|(_, command)| command)
    }

    /// Appends Raft's new entries to the log. They are stored on disk unless this is the group's
    /// only replica and it can apply them immediately.
    pub(super) fn append_entries(&mut self, entries: Vec<Entry>, work: &mut WriteWorkspace<'_>) {
        if !self.can_apply_unlogged(&entries) {
            assert!(
                self.unlogged_commands.is_empty(),
                "internal error: a Raft entry must be written to the log, but its contents were never serialized"
            );
            self.must_log = false;
            self.raft.mut_store().append(entries, work);
            return;
        }
        self.mark_committed(&entries);
        self.raft.mut_store().append_unlogged(entries, work);
    }

    /// Drops the entries that were applied without being stored from memory. Called once the write
    /// batch is written and Raft has the new applied index.
    pub(super) fn drop_unlogged_entries(&mut self) {
        let last = self.log().last_entry_index();
        if self.log().is_unlogged(last) {
            assert!(
                self.raft.raft.raft_log.applied == last,
                "internal error: a Raft entry was neither written to the log nor applied"
            );
            self.raft.mut_store().drop_unlogged();
        }
    }
}
