//! Applies committed entries to the state machine, and adds the resulting writes to the turn's
//! batch.
//!
//! Entries are applied in log order, each exactly once. Their results (outcomes, effects and
//! resolved transaction parts) are held back until `finish_turn`, when the batch has been written.

use bytes::Bytes;
use meridian_causal::{Dot, key_of};
use raft::eraftpb::{ConfChangeV2, EntryType};

use super::collect::{Collected, TurnContext};
use super::events::{AppliedCommand, GroupEvent};
use super::history::History;
use super::{Group, Machine, Outcome, members};
use crate::api::output::{Observation, Outputs, Stage};
use crate::api::request::Response;
use crate::api::transaction::ActionResult;
use crate::api::write::Effect;
use crate::control::ControlCommand;
use crate::error::Error;
use crate::ids::GroupId;
use crate::log::command::{Command, Op};
use crate::shard;
use crate::shard::versions;
use crate::shard::whole::Whole;
use crate::store::keys::{Kind, VersionKey};
use crate::store::workspace::Workspace;

/// The decoded content of a log entry.
enum Content {
    /// An entry without a command, such as the one that Raft appends after an election.
    Nothing,
    Data(Command),
    Control(ControlCommand),
    /// A membership change, and the catalog revision on which it is based.
    Members(ConfChangeV2, u64),
}

impl Group {
    /// Whether entries can be applied: no Raft snapshot is needed or being installed, so the stored
    /// state is the state that the next entry follows. A replica may be the leader even while this
    /// is false.
    pub(super) fn may_apply(&self) -> bool {
        !self.needs_snapshot() && !self.download.installed()
    }

    /// Applies entries in log order, up to the last one that Raft has released as committed.
    pub(super) fn apply_committed(
        &mut self,
        context: &mut TurnContext<'_, '_>,
        collected: &mut Collected,
    ) -> Result<(), Error> {
        if !self.may_apply() {
            return Ok(());
        }
        while self.machine.applied() < self.apply_to {
            let index = self.machine.applied().saturating_add(1);
            let Some(content) = self.read_entry(index)? else {
                // The state machine is behind the start of the log. A Raft snapshot will bring it
                // up to date.
                break;
            };
            if context.observe {
                context.work.begin_entry();
            }
            self.apply_entry(context, index, content, collected)?;
            self.history.applied(&self.machine);
            if context.observe {
                let writes_hash = context.work.entry_hash();
                context.out.observations.push(Observation::Applied {
                    group: self.id,
                    index,
                    writes_hash,
                });
            }
        }
        Ok(())
    }

    /// Returns the decoded entry at `index`, or `None` if the log does not contain it.
    fn read_entry(&mut self, index: u64) -> Result<Option<Content>, Error> {
        let unwritten = self.take_unwritten(index);
        let Some(entry) = self.raft.raft.raft_log.store.entry(index) else {
            return Ok(None);
        };
        if let Some(command) = unwritten.or_else(|| self.proposed.take(entry)) {
            return Ok(Some(Content::Data(command)));
        }
        let content = match entry.get_entry_type() {
            EntryType::EntryNormal if entry.data.is_empty() => Content::Nothing,
            EntryType::EntryNormal => match self.machine {
                Machine::Data(_) => Content::Data(Command::decode(&entry.data)?),
                Machine::Control(_) => Content::Control(ControlCommand::decode(&entry.data)?),
            },
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                let change = members::decode(&entry.context);
                let (change, revision) = change.map_err(|error| self.bad_entry(index, &error))?;
                Content::Members(change, revision)
            }
        };
        Ok(Some(content))
    }

    fn apply_entry(
        &mut self,
        context: &mut TurnContext<'_, '_>,
        index: u64,
        content: Content,
        collected: &mut Collected,
    ) -> Result<(), Error> {
        match content {
            Content::Nothing => self.apply_nothing(index),
            Content::Data(command) => {
                let applied = self.apply_command(context, index, command)?;
                collected.events.push(GroupEvent::Applied(applied));
            }
            Content::Control(command) => {
                self.apply_control(index, command)?;
                collected.catalog_changed = true;
            }
            Content::Members(change, revision) => {
                self.apply_members(index, &change, revision)?;
            }
        }
        assert!(
            self.machine.applied() == index,
            "internal error: a Raft log entry was applied twice or out of order"
        );
        Ok(())
    }

    fn apply_members(
        &mut self,
        index: u64,
        change: &ConfChangeV2,
        revision: u64,
    ) -> Result<(), Error> {
        let was_alone = self.alone();
        let conf = self
            .raft
            .apply_conf_change(change)
            .map_err(|error| self.bad_entry(index, &error))?;
        let is_voter = [&conf.voters, &conf.voters_outgoing]
            .iter()
            .any(|voters| voters.contains(&self.replica.0));
        self.raft.mut_store().set_conf(conf);
        if self.leads() && !is_voter {
            // This replica was elected during joint consensus, after the previous leader had
            // already logged the end of it. raft-rs would let it remain leader although it is no
            // longer a voter. Its pending leader messages are dropped, which Raft tolerates.
            // raft-rs would panic if it found them in a follower's `Ready`.
            let term = self.term();
            self.raft.raft.msgs.clear();
            self.raft.raft.become_follower(term, raft::INVALID_ID);
        }
        self.assign_commit_groups();
        self.apply_nothing(index);
        if let Machine::Data(shard) = &mut self.machine {
            shard.members_changed(revision);
        }
        if self.alone() && !was_alone {
            // Until now other replicas may have been leader, and may have sent every write in this
            // log to other zones.
            self.history = History::begin(index, &self.machine);
        }
        Ok(())
    }

    fn apply_control(&mut self, index: u64, command: ControlCommand) -> Result<(), Error> {
        let Machine::Control(control) = &mut self.machine else {
            unreachable!("a catalog command was applied outside the control group");
        };
        let (waiter, result) = control.apply(index, command)?;
        self.outcomes.push(Outcome::Control(waiter, result));
        Ok(())
    }

    fn apply_nothing(&mut self, index: u64) {
        match &mut self.machine {
            Machine::Data(shard) => shard.apply_empty(index),
            Machine::Control(control) => control.apply_empty(index),
        }
    }

    fn apply_command(
        &mut self,
        context: &mut TurnContext<'_, '_>,
        index: u64,
        command: Command,
    ) -> Result<AppliedCommand, Error> {
        let Machine::Data(shard) = &mut self.machine else {
            unreachable!("a shard command was applied outside a shard");
        };
        let before = shard.meta().incarnation;
        let observed = context.observe.then(|| command.clone());
        let applied = shard.apply(index, command, context.work)?;
        let own = shard.meta().incarnation;
        if let Some(command) = observed {
            observe_effects(self.id, index, &applied.effects, context.out);
            let ended = applied.ended.iter().copied();
            let ended = ended.map(|op_id| Observation::Ended { op_id });
            context.out.observations.extend(ended);
            observe_stored(self.id, index, context.work, context.out)?;
            observe_judged(self.id, &command, &applied, context)?;
            observe_stages(&command, context.out);
            observe_commits(self.id, &applied, context.out);
        }
        let writes = applied.outcomes.into_iter();
        self.outcomes
            .extend(writes.map(|(waiter, op_id, outcome)| Outcome::Write(waiter, op_id, outcome)));
        let transactions = applied.transactions.into_iter();
        self.outcomes
            .extend(transactions.map(|(waiter, result)| Outcome::Control(waiter, result)));
        let leases = applied.leases.into_iter();
        self.outcomes
            .extend(leases.map(|(waiter, outcome)| Outcome::Lease(waiter, outcome)));
        self.resolved.extend(applied.resolved);
        self.park(applied.locked);
        let left = applied.reincarnated.then_some(before);
        if left.is_some() {
            self.history = History::anew();
        }
        Ok(AppliedCommand {
            effects: applied.effects,
            rewind: applied.rewind,
            lease_changes: applied.lease_changes,
            own,
            left,
            is_leader: self.leads(),
            is_own_term: self.is_current(),
        })
    }

    fn bad_entry(&self, index: u64, detail: &dyn std::fmt::Display) -> Error {
        Error::Corruption {
            detail: format!("Raft log entry {index} of group {}: {detail}", self.id),
        }
    }
}

/// Reports an entry's effects to the checkers.
fn observe_effects(group: GroupId, index: u64, effects: &[(Dot, Effect)], out: &mut Outputs) {
    out.observations
        .extend(effects.iter().map(|(dot, effect)| Observation::Effect {
            group,
            index,
            dot: *dot,
            key: effect.key.slice_ref(key_of(&effect.key)),
            op_id: effect.op_id,
        }));
}

/// Reports to the checkers a digest of each key whose version record the entry wrote.
fn observe_stored(
    group: GroupId,
    index: u64,
    work: &Workspace<'_>,
    out: &mut Outputs,
) -> Result<(), Error> {
    for stored in work.entry_keys() {
        if stored.first() != Some(&Kind::Version.number()) {
            continue;
        }
        let key = VersionKey::user_key(&stored)?;
        if key_of(key) != key {
            continue;
        }
        let set = match Whole::logged(work, group.into()).load(key) {
            // The digest needs the values. The intact replicas report it.
            Err(Error::Corruption { .. }) if work.has_read_damage() => continue,
            set => set?,
        };
        out.observations.push(Observation::Stored {
            group,
            index,
            key: Bytes::copy_from_slice(key),
            live: set.digest(key),
        });
    }
    Ok(())
}

/// Reports to the checkers the earliest expiry time among the live versions that each client write
/// found on its key.
fn observe_judged(
    group: GroupId,
    command: &Command,
    applied: &shard::Applied,
    context: &mut TurnContext<'_, '_>,
) -> Result<(), Error> {
    let Some(agreed_ms) = command.agreed_ms else {
        return Ok(());
    };
    for op in &command.ops {
        let Op::Write(write) = op else { continue };
        let mut outcomes = applied.outcomes.iter();
        let outcome = outcomes.find(|(_, op_id, _)| *op_id == write.op_id);
        let is_judged = outcome.is_some_and(|(_, _, outcome)| outcome.is_judged());
        if !is_judged {
            continue;
        }
        let set = versions::load_tolerant(context.work, group.into(), &write.key)?;
        let is_new = |dot: Dot| applied.effects.iter().any(|(new, _)| *new == dot);
        let found = set
            .siblings()
            .iter()
            .filter(|one| one.is_live() && !is_new(one.dot));
        context.out.observations.push(Observation::Judged {
            key: write.key.clone(),
            agreed_ms,
            ends_ms: found.filter_map(|one| one.expires_at_ms).min(),
        });
    }
    Ok(())
}

/// Reports the transactions that an entry committed to the checkers.
fn observe_commits(group: GroupId, applied: &shard::Applied, out: &mut Outputs) {
    for (_, result) in &applied.transactions {
        let Ok(Response::Transacted(done)) = result else {
            continue;
        };
        let is_write = |result: &ActionResult| matches!(result, ActionResult::Written(_));
        if done.parts > 1 || done.results.iter().any(is_write) {
            let op_id = done.op_id;
            out.observations
                .push(Observation::Committed { group, op_id });
        }
    }
}

/// Reports to the checkers the two-phase commit stages that an entry contains.
fn observe_stages(command: &Command, out: &mut Outputs) {
    for op in &command.ops {
        let (id, stage) = match op {
            Op::Prepare(op) => (op.id, Stage::Prepared),
            Op::Decide(op) => (op.id, Stage::Decided),
            Op::Resolve(op) => (op.id, Stage::Resolved),
            Op::Forget { ids } => (ids.first().copied().unwrap_or_default(), Stage::Forgotten),
            Op::Write(_)
            | Op::Merge { .. }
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
            | Op::Transact(_)
            | Op::LeaseAcquire(_)
            | Op::LeaseEnd { .. }
            | Op::LeasedWrite { .. }
            | Op::LeaseGone { .. }
            | Op::Expire { .. }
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
            | Op::Degrade { .. } => continue,
        };
        out.observations.push(Observation::Stage { id, stage });
    }
}
