//! A replica's part in a recovery from the loss of a quorum: it stops changing its log, reports the
//! log's position, and may then be made the only voter of its group.

use meridian_causal::Dot;
use raft::eraftpb::{ConfState, EntryType};

use crate::api::fast_path::LogPosition;
use crate::api::quorum_recovery::{RecoveryDecision, ReplicaSurvey};
use crate::catalog::GroupReport;
use crate::catalog::quorum_recovery::first_term;
use crate::consensus::group_turn::{PendingTurn, TurnContext};
use crate::consensus::log::{EntryPosition, GroupLog};
use crate::consensus::{Group, StateMachine};
use crate::error::Error;
use crate::ids::ReplicaId;
use crate::log::command::{Command, Op};
use crate::node_context::NodeContext;
use crate::shard::Shard;

/// The number of indexes that the control group's log skips. Every other replica is then behind the
/// start of the log, and receives the recovered catalog and voters atomically, in a Raft snapshot.
const CONTROL_INDEX_STEP: u64 = 1_000_000;

/// Returns whether an entry after the index `applied` installs staged pages.
fn installs_pages_after(log: &GroupLog, applied: u64) -> bool {
    let entries = (applied + 1..).map_while(|index| log.entry(index));
    entries
        .filter(|entry| entry.get_entry_type() == EntryType::EntryNormal)
        .any(|entry| {
            Command::decode(&entry.data).is_ok_and(|command| command.ops == [Op::InstallPages])
        })
}

impl Group {
    /// Makes this replica a follower without a leader, and abandons its snapshot download.
    pub(crate) fn freeze(&mut self) {
        let term = self.term();
        // raft-rs would panic if it found a leader's messages in a follower's `Ready`.
        self.raft.raft.msgs.clear();
        self.raft.raft.become_follower(term, raft::INVALID_ID);
        self.download.cancel();
    }

    /// Returns the replica's stored Raft state. `complete_at_ms` is a time by which it is known to
    /// have had all acknowledged writes.
    pub(crate) fn survey(&self, complete_at_ms: u64) -> ReplicaSurvey {
        let log = self.log();
        let index = log.hard_state().commit.max(self.machine.applied());
        let term = log.term_at(index).filter(|_| self.is_tail_valid());
        let mut tail: Vec<LogPosition> = Vec::new();
        let later = (index..=log.last_entry_index()).skip(1);
        for entry in later
            .filter(|_| self.is_tail_valid())
            .filter_map(|index| log.entry(index))
        {
            tail.pop_if(|last| last.term == entry.term);
            tail.push(LogPosition {
                term: entry.term,
                index: entry.index,
            });
        }
        let sets = [&log.conf().voters, &log.conf().voters_outgoing].into_iter();
        let sets = sets.filter(|voters| !voters.is_empty());
        ReplicaSurvey {
            group: self.id,
            replica: self.replica,
            has_data: log.is_complete() && !self.is_witness(),
            is_leader: self.has_committed_in_term(),
            voter_sets: sets
                .map(|voters| voters.iter().copied().map(ReplicaId).collect())
                .collect(),
            compacted: log.truncated().index,
            committed: LogPosition {
                term: term.unwrap_or(0),
                index,
            },
            tail,
            last_applied: self
                .shard()
                .filter(|_| log.is_complete())
                .map(Shard::meta)
                .map(|meta| Dot::new(meta.incarnation, meta.received.get(meta.incarnation))),
            complete_at_ms,
        }
    }

    /// Whether the log continues the state machine. It may not if the node crashed right after it
    /// had written the last page of a Raft snapshot.
    fn is_tail_valid(&self) -> bool {
        self.log().hard_state().commit >= self.machine.applied()
    }

    /// Applies the whole log, and then `decision`, with this replica as the control group's only
    /// voter. The group must be opened again once the batch is written.
    pub(crate) fn force_control_group(
        &mut self,
        node: &NodeContext,
        context: &mut TurnContext<'_, '_>,
        decision: &RecoveryDecision,
        nonce: u64,
    ) -> Result<(), Error> {
        let index = self
            .apply_tail(node, context)?
            .saturating_add(CONTROL_INDEX_STEP);
        if let StateMachine::Control(control) = &mut self.machine {
            control.recover(index, decision, self.replica, nonce);
        }
        self.restart_log(context, decision.fence.round);
        Ok(())
    }

    /// Applies the whole log, and continues under the catalog's new incarnation with this replica as
    /// the only voter. The group must be opened again once the batch is written.
    ///
    /// Returns false if ordinary turns must first apply the log, because an entry needs a load.
    pub(crate) fn force_data_group(
        &mut self,
        node: &NodeContext,
        context: &mut TurnContext<'_, '_>,
        round: u64,
    ) -> Result<bool, Error> {
        let (log, applied) = (self.log(), self.machine.applied());
        if self.is_tail_valid() && !self.needs_snapshot() && installs_pages_after(log, applied) {
            let last = log.last_entry_index();
            self.raft.raft.raft_log.commit_to(last);
            self.wake();
            return Ok(false);
        }

        let index = self.apply_tail(node, context)?.saturating_add(1);
        if let (StateMachine::Data(shard), Some(record)) =
            (&mut self.machine, node.group_record(self.id))
        {
            let meta = shard.meta();
            let (old, new) = (meta.incarnation, record.incarnation);
            // A retried transaction must not apply its surviving parts a second time.
            let before_ms = node.op_id_time().stamp_ms;
            let mut ops = vec![
                Op::RaiseLevel {
                    level: node.catalog.level,
                },
                Op::MarkOpIdsLost { before_ms },
            ];
            if meta.can_become(new) {
                let resume = meta.received.get(old);
                ops.push(Op::Quarantine {
                    incarnation: old,
                    resume,
                });
                ops.push(Op::TakeIncarnation { old, new });
            }
            let command = Command {
                hlc: meta.hlc.tick(node.now.wall_ms),
                agreed_ms: None,
                ops,
            };
            shard.apply(index, command, context.work)?;
        }
        self.restart_log(context, round);
        Ok(true)
    }

    /// Applies every entry of the log, because one that is not known to be committed may have been
    /// acknowledged. Returns the last index in use.
    fn apply_tail(
        &mut self,
        node: &NodeContext,
        context: &mut TurnContext<'_, '_>,
    ) -> Result<u64, Error> {
        let last = self.log().last_entry_index();
        if self.is_tail_valid() {
            let drops_tail = node.config.injected_bugs.recovery.drops_tail.is_on();
            self.apply_to = if drops_tail {
                self.log().hard_state().commit
            } else {
                last
            };
            self.damage.end_stall();
            self.apply_or_stall(context, &mut PendingTurn::default())?;
        }
        Ok(last.max(self.machine.applied()))
    }

    /// Stores the state machine with an empty log, in the first term of a recovery's `round`.
    fn restart_log(&mut self, context: &mut TurnContext<'_, '_>, round: u64) {
        let conf = ConfState {
            voters: vec![self.replica.0],
            ..ConfState::default()
        };
        let start = EntryPosition {
            index: self.machine.applied(),
            term: first_term(round),
        };
        GroupLog::replace_stored(self.id, conf, start, context.work);
        self.save_machine(context.work);
    }

    /// Returns the report that this group has resumed in a recovery's `round`, once its last
    /// transactions are resolved.
    pub(crate) fn recovery_report(&self, round: u64) -> Option<GroupReport> {
        let has_resumed = self.term() >= first_term(round) && self.has_applied_in_term();
        let is_settled = has_resumed && self.shard()?.locks().is_empty();
        is_settled.then_some(GroupReport::Recovered { round })
    }
}
