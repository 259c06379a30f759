//! Applies committed Raft entries to the state machine, and adds the resulting writes to the
//! storage batch of the current event loop iteration.
//!
//! Entries are applied in log order, each exactly once. Their results (operation outcomes, writes
//! to replicate and resolved transaction parts) are held back until `finish_turn`, when the batch
//! has been written.

use bytes::Bytes;
use meridian_causal::SiblingSet;
use meridian_causal::{Dot, parent_key};
use raft::eraftpb::{ConfChangeV2, EntryType};

use super::group_events::{AppliedCommand, GroupEvent};
use super::group_turn::{PendingTurn, TurnContext};
use super::recovery::rollback_detection::RollbackDetector;
use super::{AppliedOpOutcome, Group, StateMachine, conf_change};
use crate::api::inputs_outputs::{Observation, Outputs};
use crate::api::live_versions::LiveVersions;
use crate::api::request::Response;
use crate::api::transaction::ActionResult;
use crate::api::write::Effect;
use crate::control::ControlCommand;
use crate::error::Error;
use crate::ids::GroupId;
use crate::log::command::{Command, Op, WriteOutcome};
use crate::marks::Mark;
use crate::shard;
use crate::shard::records::key_reader::LogicalKeyReader;
use crate::shard::records::versions;
use crate::store::keys::{RecordKind, VersionKey};
use crate::store::record::RecordHeader;
use crate::store::write_workspace::WriteWorkspace;

/// The decoded content of a log entry.
enum EntryContent {
    /// An entry without a command, such as the one that Raft appends after an election.
    Empty,
    Data(Command),
    Control(ControlCommand),
    /// A membership change, and the catalog revision on which it is based.
    ConfChange(ConfChangeV2, u64),
}

impl Group {
    /// Whether entries can be applied: no Raft snapshot is needed or being installed, so the stored
    /// state is the state that the next entry follows. A replica may be the leader even while this
    /// is false.
    pub(super) fn can_apply(&self) -> bool {
        !self.needs_snapshot()
            && !self.download.is_last_page_written()
            && !self.page_install.is_waiting()
    }

    /// Applies entries in log order, up to the last one that Raft has released as committed.
    pub(super) fn apply_committed(
        &mut self,
        context: &mut TurnContext<'_, '_>,
        turn: &mut PendingTurn,
    ) -> Result<(), Error> {
        if !self.can_apply() {
            return Ok(());
        }
        let first = self.machine.applied().saturating_add(1);
        while self.machine.applied() < self.apply_to {
            let index = self.machine.applied().saturating_add(1);
            let Some(content) = self.read_entry(index)? else {
                // The state machine is behind the start of the log. A Raft snapshot will bring it
                // up to date.
                break;
            };
            if let EntryContent::Data(Command { hlc, ops, .. }) = &content
                && ops[..] == [Op::InstallPages]
                && !self.prepare_install(
                    RecordHeader { index, hlc: *hlc },
                    index == first,
                    context,
                )?
            {
                break;
            }
            if context.observe {
                context.work.begin_entry();
            }
            self.apply_entry(context, index, content, turn)?;
            self.rollback_detector.record_applied(&self.machine);
            if context.observe && !self.is_witness() {
                let writes_hash = context.work.entry_hash() ^ self.members_hash();
                context.out.observations.push(Observation::Applied {
                    group: self.id,
                    index,
                    writes_hash,
                });
            }
        }
        Ok(())
    }

    /// Returns a hash of the members, on which all replicas must agree after the same entry. A zone-local group has none,
    /// because it can remove a lost voter without an entry.
    fn members_hash(&self) -> u64 {
        if !self.id.spans_zones() {
            return 0;
        }
        let conf = self.log().conf();
        let roles = (1..).zip([&conf.voters, &conf.voters_outgoing, &conf.learners]);
        let members =
            roles.flat_map(|(role, ids)| ids.iter().map(move |id| id.rotate_left(role * 8)));
        members.fold(0, u64::wrapping_add)
    }

    /// Returns the decoded entry at `index`, or `None` if the log does not contain it.
    fn read_entry(&mut self, index: u64) -> Result<Option<EntryContent>, Error> {
        let unlogged = self.take_unlogged_command(index);
        let Some(entry) = self.raft.raft.raft_log.store.entry(index) else {
            return Ok(None);
        };
        if let Some(command) = unlogged.or_else(|| self.proposal_cache.take(entry)) {
            return Ok(Some(EntryContent::Data(command)));
        }
        let content = match entry.get_entry_type() {
            EntryType::EntryNormal if entry.data.is_empty() => EntryContent::Empty,
            EntryType::EntryNormal => match self.machine {
                StateMachine::Data(_) => EntryContent::Data(Command::decode(&entry.data)?),
                StateMachine::Witness { .. } => EntryContent::Empty,
                StateMachine::Control(_) => {
                    EntryContent::Control(ControlCommand::decode(&entry.data)?)
                }
            },
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                let change = conf_change::decode(&entry.context);
                let (change, revision) =
                    change.map_err(|error| self.corrupt_entry_error(index, &error))?;
                EntryContent::ConfChange(change, revision)
            }
        };
        Ok(Some(content))
    }

    fn apply_entry(
        &mut self,
        context: &mut TurnContext<'_, '_>,
        index: u64,
        content: EntryContent,
        turn: &mut PendingTurn,
    ) -> Result<(), Error> {
        match content {
            EntryContent::Empty => self.machine.skip_to(index),
            EntryContent::Data(command) => {
                turn.has_barrier |= command.ops.iter().any(Op::is_barrier);
                let applied = self.apply_command(context, index, command)?;
                turn.events.push(GroupEvent::Applied(applied));
            }
            EntryContent::Control(command) => {
                self.apply_control(index, command)?;
                turn.catalog_changed = true;
            }
            EntryContent::ConfChange(change, revision) => {
                self.apply_conf_change(index, &change, revision)?;
            }
        }
        assert!(
            self.machine.applied() == index,
            "internal error: a Raft log entry was applied twice or out of order"
        );
        Ok(())
    }

    fn apply_conf_change(
        &mut self,
        index: u64,
        change: &ConfChangeV2,
        revision: u64,
    ) -> Result<(), Error> {
        Mark::MembersChanged.reach();
        let was_only_voter = self.is_only_voter();
        let conf = self
            .raft
            .apply_conf_change(change)
            .map_err(|error| self.corrupt_entry_error(index, &error))?;
        let is_voter = [&conf.voters, &conf.voters_outgoing]
            .iter()
            .any(|voters| voters.contains(&self.replica.0));
        self.raft.mut_store().set_conf(conf);
        if self.is_leader() && !is_voter {
            // This replica was elected during joint consensus, after the previous leader had
            // already logged the end of it. raft-rs would let it remain leader although it is no
            // longer a voter. Its pending leader messages are dropped, which Raft tolerates.
            // raft-rs would panic if it found them in a follower's `Ready`.
            let term = self.term();
            self.raft.raft.msgs.clear();
            self.raft.raft.become_follower(term, raft::INVALID_ID);
        }
        self.assign_commit_groups();
        self.fast_path.reset_reads();
        self.machine.skip_to(index);
        if let StateMachine::Data(shard) = &mut self.machine {
            shard.record_membership_change(revision);
        }
        if self.is_only_voter() && !was_only_voter {
            // Until now other replicas may have been leader, and may have sent every write in this
            // log to other zones.
            self.rollback_detector = RollbackDetector::new(index, &self.machine);
        }
        Ok(())
    }

    fn apply_control(&mut self, index: u64, command: ControlCommand) -> Result<(), Error> {
        let StateMachine::Control(control) = &mut self.machine else {
            unreachable!("a catalog command was applied outside the control group");
        };
        let (waiter, result) = control.apply(index, command)?;
        self.outcomes
            .push(AppliedOpOutcome::Control(waiter, result));
        Ok(())
    }

    fn apply_command(
        &mut self,
        context: &mut TurnContext<'_, '_>,
        index: u64,
        command: Command,
    ) -> Result<AppliedCommand, Error> {
        let StateMachine::Data(shard) = &mut self.machine else {
            unreachable!("a shard command was applied outside a shard");
        };
        let old_incarnation = shard.meta().incarnation;
        let observed = context.observe.then(|| command.clone());
        let anti_entropy_ops = command.ops.iter().filter(|op| op.is_paced()).count();
        let applied = shard.apply(index, command, context.work)?;
        let own = shard.meta().incarnation;
        if let Some(command) = observed {
            observe_effects(self.id, index, &applied.effects, context.out);
            let ended = applied.expired_op_ids.iter().copied();
            let ended = ended.map(|op_id| Observation::VersionExpired { op_id });
            context.out.observations.extend(ended);
            observe_stored(
                self.id,
                index,
                &applied.loaded_keys,
                context.work,
                context.out,
            )?;
            observe_expiry_checks(self.id, &command, &applied, context)?;
            mark_steps(&command);
            observe_commits(self.id, &applied, context.out);
            observe_results(self.id, &applied, context.out);
        }
        let writes = applied.outcomes.into_iter();
        self.outcomes.extend(
            writes.map(|(waiter, op_id, outcome)| AppliedOpOutcome::Write(waiter, op_id, outcome)),
        );
        let transactions = applied.transactions.into_iter();
        self.outcomes
            .extend(transactions.map(|(waiter, result)| AppliedOpOutcome::Control(waiter, result)));
        let leases = applied.leases.into_iter();
        self.outcomes
            .extend(leases.map(|(waiter, outcome)| AppliedOpOutcome::Lease(waiter, outcome)));
        self.resolved.extend(applied.resolved_parts);
        self.park_blocked_writes(applied.blocked_writes);
        let previous = applied.reincarnated.then_some(old_incarnation);
        if previous.is_some() {
            self.rollback_detector = RollbackDetector::for_new_incarnation();
        }
        Ok(AppliedCommand {
            effects: applied.effects,
            rewind: applied.rewind_incarnations,
            anti_entropy_ops,
            lease_changes: applied.lease_changes,
            incarnation: own,
            previous_incarnation: previous,
            is_leader: self.is_leader(),
            is_own_term: self.has_applied_in_term(),
        })
    }

    fn corrupt_entry_error(&self, index: u64, detail: &dyn std::fmt::Display) -> Error {
        Error::Corruption {
            detail: format!("Raft log entry {index} of group {}: {detail}", self.id),
        }
    }
}

/// Reports the writes that took effect in a log entry to the simulator's checkers.
fn observe_effects(group: GroupId, index: u64, effects: &[(Dot, Effect)], out: &mut Outputs) {
    out.observations
        .extend(effects.iter().map(|(dot, effect)| Observation::Effect {
            group,
            index,
            dot: *dot,
            key: effect.key.slice_ref(parent_key(&effect.key)),
            op_id: effect.op_id,
        }));
}

fn summarize(
    mut reader: LogicalKeyReader<'_>,
    key: &[u8],
    set: &SiblingSet,
) -> Result<Option<LiveVersions>, Error> {
    let live = LiveVersions::new(key, set);
    let maps = set
        .siblings()
        .iter()
        .filter(|one| one.content.map().is_some());
    let Some(at_ms) = maps.filter_map(|map| map.expires_at_ms).min() else {
        return Ok(live);
    };

    reader.expire_at_ms = Some(at_ms);
    let remainder = reader.load(key)?;
    Ok(live.map(|live| live.with_remainder(key, at_ms, &remainder)))
}

/// Reports to the simulator's checkers the live versions of each key whose version record the log
/// entry wrote.
fn observe_stored(
    group: GroupId,
    index: u64,
    loaded_keys: &[Bytes],
    work: &WriteWorkspace<'_>,
    out: &mut Outputs,
) -> Result<(), Error> {
    for stored_key in loaded_keys.iter().cloned().chain(work.entry_keys()) {
        if stored_key.first() != Some(&RecordKind::Version.number()) {
            continue;
        }
        let key = VersionKey::user_key(&stored_key)?;
        if parent_key(key) != key {
            continue;
        }
        let reader = LogicalKeyReader::as_logged(work, group.into());
        let live = match reader.load(key) {
            // No intact replica may ever apply this entry, because it can install a snapshot instead.
            Err(Error::Corruption { .. }) if work.has_read_damage() => {
                LiveVersions::without_values(&reader.load_stamped_without_values(key, None)?.1)
            }
            set => summarize(reader, key, &set?)?,
        };
        out.observations.push(Observation::Stored {
            group,
            index,
            key: Bytes::copy_from_slice(key),
            live,
        });
    }
    Ok(())
}

/// Reports to the simulator's checkers the earliest expiry time among the live versions that each
/// client write found on its key.
fn observe_expiry_checks(
    group: GroupId,
    command: &Command,
    applied: &shard::EntryResults,
    context: &mut TurnContext<'_, '_>,
) -> Result<(), Error> {
    let Some(agreed_ms) = command.agreed_ms else {
        return Ok(());
    };
    // This reads the state after the entry, which shows what a write found unless versions arrived later.
    let is_arrival = |op: &Op| op.is_paced() || matches!(op, Op::Merge { .. });
    for op in command.ops.iter().rev().take_while(|op| !is_arrival(op)) {
        let Op::Write(write) = op else { continue };
        let mut outcomes = applied.outcomes.iter();
        let outcome = outcomes.find(|(_, op_id, _)| *op_id == write.op_id);
        let was_evaluated =
            outcome.is_some_and(|(_, _, outcome)| outcome.is_decided_by_key_state());
        if !was_evaluated {
            continue;
        }
        let set = versions::load_tolerant(context.work, group.into(), &write.key)?;
        let is_new = |dot: Dot| applied.effects.iter().any(|(new, _)| *new == dot);
        // A TTL change keeps the version's dot, and may set an expiry time that has already passed.
        let found = set.siblings().iter().filter(|sibling| {
            let change = sibling.ttl_change.as_deref();
            sibling.is_live() && !is_new(change.map_or(sibling.dot, |change| change.dot))
        });
        context.out.observations.push(Observation::WriteChecked {
            key: write.key.clone(),
            agreed_ms,
            earliest_expiry_ms: found.filter_map(|sibling| sibling.expires_at_ms).min(),
        });
    }
    Ok(())
}

/// Reports to the simulator's checkers the transactions that a log entry committed.
fn observe_commits(group: GroupId, applied: &shard::EntryResults, out: &mut Outputs) {
    for (_, result) in &applied.transactions {
        let Ok(Response::Transacted(response)) = result else {
            continue;
        };
        let is_write = |result: &ActionResult| matches!(result, ActionResult::Written(_));
        if !response.repeated && (response.parts > 1 || response.results.iter().any(is_write)) {
            let op_id = response.op_id;
            out.observations
                .push(Observation::Committed { group, op_id });
        }
    }
}

/// Reports to the simulator's checkers the results of the writes that a log entry executed.
fn observe_results(group: GroupId, applied: &shard::EntryResults, out: &mut Outputs) {
    for (_, op_id, outcome) in &applied.outcomes {
        if let WriteOutcome::Written {
            repeated: false,
            number,
            results,
            ..
        } = outcome
            && (number.is_some() || !results.is_empty())
        {
            out.observations.push(Observation::WriteResult {
                group,
                op_id: *op_id,
                number: *number,
                results: results.clone(),
            });
        }
    }
}

/// Marks the steps of protocols that a log entry contains.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "most operations are no such step"
)]
fn mark_steps(command: &Command) {
    for op in &command.ops {
        let mark = match op {
            Op::Prepare(_) | Op::PrepareBranches(..) => Mark::TxnPrepared,
            Op::Decide(_) | Op::DecideWithReads(..) => Mark::TxnDecided,
            Op::Resolve(_) => Mark::TxnResolved,
            Op::ForgetDecisions { .. } => Mark::TxnDecisionDeleted,
            Op::AntiEntropyBegin { .. } => Mark::AntiEntropyBegan,
            Op::StagePage(_) => Mark::PageStaged,
            Op::AntiEntropyEnd { .. } => Mark::AntiEntropyEnded,
            Op::DropTombstones { .. } => Mark::TombstonesDropped,
            Op::RemoveStrandedTombstones { .. } => Mark::StrandedTombstonesRemoved,
            Op::MarkOpIdsLost { .. } => Mark::OpIdsLost,
            Op::Degrade { .. } => Mark::ZonesDegraded,
            Op::Seal { .. } | Op::SealKeepingLeases { .. } => Mark::ShardSealed,
            Op::Unseal { .. } => Mark::ShardUnsealed,
            Op::Adopt(_) | Op::Inherit(_) => Mark::HandoverAdopted,
            Op::SetPromotionBase { .. } => Mark::PromotionBaseSet,
            Op::Fence { .. } => Mark::ZoneFenced,
            _ => continue,
        };
        mark.reach();
    }
}
