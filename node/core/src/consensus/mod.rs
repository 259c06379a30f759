//! One replica of a Raft group: the raft-rs node, its log, and the state machine that the log
//! drives.
//!
//! Each turn of the core calls `begin_turn` on the group, which proposes the queued operations,
//! processes Raft's `Ready`, applies the committed entries, and adds all resulting writes to the
//! turn's storage batch. Once the batch is written, the core calls `finish_turn`, which releases
//! messages, outcomes and reads. This module does not write to disk or send messages itself.
//!
//! Invariants:
//! * the state machine has applied every entry up to `machine.applied()`, in order and exactly
//!   once;
//! * `finish_turn` releases an outcome or a read only after the writes that it reflects are written
//!   (invariant 9);
//! * the effective election timeout comes from the core's RNG, never from the RNG inside raft-rs:
//!   it is overridden after every call into Raft.
//!
//! A group does not depend on the components that are built on it (`replication`, `leader`,
//! `replica`). They queue operations through a [`Proposer`], and receive the results of a turn as
//! `group_events`.
//!
//! The main path:
//! * `log`: the Raft log and hard state, as Raft's `Storage`, with `log_records` and `spilled_entries`.
//! * `raft_view`: the read-only view that the group passes to its components.
//! * `access_preconditions`: the checks that reject a request.
//! * `proposals`: the operations that wait to be proposed.
//! * `group_turn`: the group's part of a turn.
//! * `apply`: applies committed entries.
//! * `read_index`: linearizable reads.
//! * `commit_notify`: sends the commit index to followers.
//!
//! Supporting modules:
//! * `leadership`: election timeouts, leadership transfer, and the suspension of heartbeats.
//! * `conf_change`: membership changes, and recovery when one of two voters is lost.
//! * `raft_snapshot`: sends and installs Raft snapshots.
//! * `multi_zone`: groups that span zones.
//! * `fast_path`: follower commit, quorum reads and read leases in those groups.
//! * `witness`: groups with two data zones and a witness.
//! * `recovery`: damaged, lost and rolled-back stores, and lost quorums.
//! * `page_install`: loads the keys of a bulk copy before the entry that installs them.
//! * `fill`: replicas that lack the data of an alter or a restore, with `applied_reports`.
//! * `single_replica`: optimizations for groups with one replica.
//! * `idle`: whether the group needs the next tick.
//! * `catalog_settings`: copies settings from the catalog into the log.
//! * `applied_index_history`: the applied index at earlier times, for op id eviction.

pub(crate) mod access_preconditions;
pub(crate) mod applied_index_history;
mod applied_reports;
mod apply;
mod catalog_settings;
pub(crate) mod commit_notify;
pub(crate) mod conf_change;
mod fast_path;
mod fill;
pub(crate) mod group_events;
mod group_turn;
mod idle;
mod index_progress;
pub(crate) mod index_steps;
mod leadership;
pub(crate) mod log;
pub(crate) mod log_records;
mod log_retention;
mod multi_zone;
mod page_install;
mod proposals;
pub(crate) mod raft_snapshot;
mod raft_view;
mod read_index;
mod recovery;
mod rejected_retries;
mod single_replica;
mod spilled_entries;
mod state_machine;
#[cfg(test)]
mod tests;
mod witness;

use std::collections::VecDeque;
use std::sync::Arc;

use applied_index_history::AppliedIndexHistory;
use applied_reports::AppliedReports;
use az::SaturatingAs;
use commit_notify::NotifiedCommits;
use conf_change::TargetMembers;
use conf_change::barrier::ConfChangeBarrier;
use fast_path::state::FastPathState;
use index_progress::IndexProgress;
use leadership::peer_activity::PeerActivity;
use leadership::raft_clock::RaftClock;
use leadership::role::ObservedRole;
use leadership::suspension::Suspension;
use leadership::transfer::LeaderTransfer;
use log::GroupLog;
use log_retention::LogRetention;
use meridian_causal::Hlc;
use multi_zone::state::MultiZoneState;
use page_install::PageInstall;
use proposals::cache::ProposalCache;
use proposals::merge_queue::MergeQueue;
use raft::eraftpb::{ConfState, Message, MessageType};
use raft::{Config, RawNode, Ready, StateRole};
use raft_snapshot::download::SnapshotDownload;
use raft_view::RaftView;
use rand::rngs::StdRng;
use read_index::ReadIndexQueue;
use recovery::damaged_store::StoreDamageState;
use recovery::lost_entries::StalledCommits;
use recovery::rollback_detection::RollbackDetector;
use recovery::vote_hold::VoteHold;
use witness::WitnessState;

use crate::api::catch_up::GroupBacklogs;
use crate::api::node_condition::UnhealthyNodes;
use crate::api::peer_message::PeerMessage;
use crate::api::request::{GroupStatus, RejectReasons, ShardKeyStats};
use crate::api::request_wait::RequestWait;
use crate::catalog::zone_copies::Fill;
use crate::config::{BugSwitch, CoreConfig};
use crate::control::ControlCommand;
use crate::error::Error;
use crate::ids::{GroupId, NodeId, ReplicaId, RequestId};
use crate::limits::{APPENDS_IN_FLIGHT_MAX, ENTRY_BYTES_MAX};
use crate::log::command::{Command, Op, WriteOp};
use crate::node_context::NodeContext;
use crate::shard::{ResolvedTxnPart, Shard};
use crate::time::op_id_clock::OP_ID_RETENTION_MS_MIN;

pub(crate) use group_events::AppliedOpOutcome;
pub(crate) use group_turn::{PendingTurn, TurnContext};
pub(crate) use leadership::role::LeadershipChange;
pub(crate) use multi_zone::latency_model::RequestPath;
pub(crate) use proposals::cleanup_pacer::{CleanupCredit, CleanupPacer};
pub(crate) use proposals::proposer::Proposer;
pub(crate) use state_machine::StateMachine;

/// Maximum bytes of uncommitted proposals at a leader, which rejects further proposals. This bounds
/// the backlog that a follower must catch up on at one time.
const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;

/// This node's replica of a Raft group.
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct Group {
    pub(crate) id: GroupId,
    pub(crate) replica: ReplicaId,
    pub(crate) machine: StateMachine,
    pub(crate) rollback_detector: RollbackDetector,
    vote_hold: VoteHold,
    /// Whether the catalog marks the group as recreated after a disk loss. See
    /// [`GroupRecord`](crate::catalog::GroupRecord).
    pub(crate) disk_lost: bool,
    /// Whether the catalog marks the group as recovered from the loss of its quorum.
    pub(crate) is_recovered: bool,
    /// The catalog's condition for a complete replica, if the group was filled before it opened.
    pub(crate) fill: Option<Fill>,
    /// The monotonic time at which this process opened the group.
    pub(crate) opened_ns: u64,
    /// Whether the next tick must visit this group, even if it appears idle.
    wants_tick: bool,
    raft: RawNode<GroupLog>,
    /// Operations that wait to be proposed to Raft in the next event loop iteration.
    queue: Vec<Op>,
    /// Writes that are blocked by the locks of prepared transactions.
    blocked_writes: Vec<WriteOp>,
    /// The tickets of the writes that have entered or left `blocked_writes` in this turn.
    lock_waits: Vec<(RequestId, RequestWait)>,
    control_queue: Vec<ControlCommand>,
    /// Writes replicated from other zones, which are proposed to Raft gradually.
    pub(crate) merges: MergeQueue,
    /// In a group with a single replica, the commands that are applied as soon as they are
    /// proposed, without being stored in the log, each with its log index (see `single_replica`).
    unlogged_commands: VecDeque<(u64, Command)>,
    proposal_cache: ProposalCache,
    hlc: Hlc,
    pub(crate) reads: ReadIndexQueue,
    /// The highest log index that the state machine may apply.
    apply_to: u64,
    ready: Option<Ready>,
    /// The outcomes of applied commands, which are held back until the current storage batch is
    /// written.
    outcomes: Vec<AppliedOpOutcome>,
    pub(crate) download: SnapshotDownload,
    page_install: PageInstall,
    /// The term and index of the last `InstallPages` entry that this replica has proposed.
    proposed_install: (u64, u64),
    index_progress: IndexProgress,
    /// Whether the entries of the current turn must be stored, even by a group's only member.
    must_log: bool,
    /// This shard's parts of prepared transactions that the current storage batch commits or
    /// aborts.
    resolved: Vec<ResolvedTxnPart>,
    /// The state of a group that spans zones. `None` in a zone-local group.
    multi_zone: Option<MultiZoneState>,
    pub(crate) witness: WitnessState,
    retention: LogRetention,
    pub(crate) fast_path: FastPathState,
    /// The ticks since the last message from each replica. Meaningful only while this replica
    /// leads.
    activity: PeerActivity,
    suspension: Suspension,
    stalled_commits: StalledCommits,
    applied_reports: AppliedReports,
    /// The nodes that should not lead, each with its condition.
    pub(crate) ineligible_nodes: Arc<UnhealthyNodes>,
    /// Injected bug: learners count toward the commit quorum.
    bug_counts_learners: BugSwitch,
    /// Injected bug: pulses confirm a read index.
    bug_pulse_confirms_read: BugSwitch,
    /// Injected bug: a replica that has lost synced entries keeps its vote.
    bug_votes_after_loss: BugSwitch,
    transfer: LeaderTransfer,
    pub(crate) damage: StoreDamageState,
    notified_commits: NotifiedCommits,
    conf_change_barrier: Option<ConfChangeBarrier>,
    observed_role: ObservedRole,
    clock: RaftClock,
    /// The current election timeout, in the core's ticks.
    election_ticks: usize,
    /// Ticks until a change of the feature level or conflict policy may be proposed again.
    catalog_retry_ticks: usize,
    /// The randomly drawn election timeout, before `effective_timeout` adjusts it.
    timeout_ticks: usize,
    /// Tracks which entries are old enough for their op ids to be evicted. `min_retention` is used
    /// for tombstones and when there are too many op ids, and `max_retention` when op ids are evicted by age.
    pub(crate) min_retention: AppliedIndexHistory,
    pub(crate) max_retention: AppliedIndexHistory,
}

/// Returns the raft-rs configuration for a replica of a group.
fn raft_config(id: GroupId, replica: ReplicaId, applied: u64, config: &CoreConfig) -> Config {
    let factor = config.timing.timeout_factor(id);
    Config {
        id: replica.0,
        election_tick: config.timing.election_ticks.saturating_mul(factor),
        heartbeat_tick: config.timing.heartbeat_ticks.saturating_mul(factor),
        applied,
        max_size_per_msg: ENTRY_BYTES_MAX.saturating_as::<u64>(),
        max_inflight_msgs: APPENDS_IN_FLIGHT_MAX,
        check_quorum: true,
        pre_vote: true,
        max_uncommitted_size: UNCOMMITTED_BYTES_MAX,
        max_committed_size_per_ready: UNCOMMITTED_BYTES_MAX,
        skip_bcast_commit: id != GroupId::CONTROL,
        ..Config::default()
    }
}

fn open_raft(id: GroupId, config: &Config, log: GroupLog) -> Result<RawNode<GroupLog>, Error> {
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    RawNode::new(config, log, &logger).map_err(|error| Error::Corruption {
        detail: format!("group {id}: {error}"),
    })
}

/// Builds the [`RaftView`] of a group. Unlike a method, it borrows only the fields that it names.
macro_rules! view_of {
    ($group:ident) => {
        RaftView {
            id: $group.id,
            replica: $group.replica,
            raft: &$group.raft.raft,
            machine: &$group.machine,
            multi_zone: $group.multi_zone.as_ref(),
            witness_zone: $group.witness.zone(),
            uses_witness: $group.witness.log_usage().is_some(),
            can_apply: $group.can_apply(),
        }
    };
}

/// Makes a state machine and its log agree on their positions. Returns the applied index for Raft.
fn align_with_log(
    machine: &mut StateMachine,
    log: &mut GroupLog,
    replica: ReplicaId,
) -> Result<u64, Error> {
    if !log.is_installing() {
        // An initial member starts with a compacted bootstrap entry, which its state machine
        // may not have applied yet.
        machine.skip_to(log.truncated().index);
        log.restore_unlogged_position(machine.applied(), replica);
    }
    log.compact_damaged(machine.applied())?;

    let applied = machine
        .applied()
        .min(log.hard_state().commit)
        .max(log.truncated().index);
    Ok(applied)
}

impl Group {
    /// Opens a group from a log and a state machine that were just created or loaded.
    pub(crate) fn open(
        id: GroupId,
        replica: ReplicaId,
        mut log: GroupLog,
        mut machine: StateMachine,
        config: &CoreConfig,
    ) -> Result<Self, Error> {
        let clock = RaftClock::new(id, &config.timing);
        let election_ticks = clock.core_election_ticks();
        let applied = align_with_log(&mut machine, &mut log, replica)?;
        let raft_config = raft_config(id, replica, applied, config);
        let rollback_detector = RollbackDetector::new(log.last_entry_index(), &machine);
        // A replica grants leases only after it has stored a leader's term, which is at least 2.
        let may_have_granted = id.spans_zones() && log.hard_state().term > 1;
        let retention = LogRetention::new(log.last_spilled().map(|_| log.truncated().index));
        let raft = open_raft(id, &raft_config, log)?;
        let mut group = Self {
            id,
            replica,
            apply_to: machine.applied(),
            hlc: machine.hlc(),
            machine,
            rollback_detector,
            vote_hold: VoteHold::Released,
            disk_lost: false,
            is_recovered: false,
            fill: None,
            opened_ns: 0,
            wants_tick: false,
            raft,
            queue: Vec::new(),
            control_queue: Vec::new(),
            merges: MergeQueue::default(),
            unlogged_commands: VecDeque::new(),
            blocked_writes: Vec::new(),
            lock_waits: Vec::new(),
            proposal_cache: ProposalCache::default(),
            reads: ReadIndexQueue::default(),
            ready: None,
            outcomes: Vec::new(),
            download: SnapshotDownload::default(),
            page_install: PageInstall::Idle,
            proposed_install: (0, 0),
            index_progress: IndexProgress::default(),
            must_log: false,
            resolved: Vec::new(),
            multi_zone: None,
            witness: WitnessState::default(),
            retention,
            fast_path: FastPathState::new(config.injected_bugs.fast_path, may_have_granted),
            activity: PeerActivity::default(),
            suspension: Suspension::default(),
            stalled_commits: StalledCommits::default(),
            applied_reports: AppliedReports::default(),
            ineligible_nodes: Arc::default(),
            bug_counts_learners: config.injected_bugs.count_learners,
            bug_pulse_confirms_read: config.injected_bugs.rest.pulse_confirms_read,
            bug_votes_after_loss: config.injected_bugs.vote_after_lost_tail,
            transfer: LeaderTransfer::default(),
            damage: StoreDamageState::default(),
            notified_commits: NotifiedCommits::default(),
            conf_change_barrier: None,
            observed_role: ObservedRole::default(),
            clock,
            election_ticks,
            catalog_retry_ticks: 0,
            timeout_ticks: election_ticks,
            min_retention: AppliedIndexHistory::with_window_ms(OP_ID_RETENTION_MS_MIN),
            max_retention: AppliedIndexHistory::with_window_ms(
                config.bounds.op_id_age_ms.max(OP_ID_RETENTION_MS_MIN),
            ),
        };

        if group.is_vote_held() {
            group.mark_rolled_back();
        }
        Ok(group)
    }

    /// Returns the Raft configuration with which `replica` starts: the initial voters and
    /// `learners`.
    ///
    /// The configuration is empty if `replica` is not among them. Such a replica joins an existing
    /// group, and receives the members from the leader.
    pub(crate) fn initial_conf_state(
        replica: ReplicaId,
        initial_voters: &[ReplicaId],
        learners: &[ReplicaId],
    ) -> ConfState {
        if !initial_voters.contains(&replica) && !learners.contains(&replica) {
            return ConfState::default();
        }
        ConfState {
            voters: initial_voters.iter().map(|id| id.0).collect(),
            learners: learners.iter().map(|id| id.0).collect(),
            ..ConfState::default()
        }
    }

    /// Returns the shard, if this is a data group.
    pub(crate) fn shard(&self) -> Option<&Shard> {
        self.machine.shard()
    }

    /// Whether this replica is a witness.
    pub(crate) const fn is_witness(&self) -> bool {
        matches!(self.machine, StateMachine::Witness { .. })
    }

    /// Returns the view that the methods of `fast_path` and `witness` take.
    pub(crate) fn view(&self) -> RaftView<'_> {
        view_of!(self)
    }

    /// Returns the state of the fast paths together with the view that its methods take.
    pub(crate) fn split_fast_path(&mut self) -> (&mut FastPathState, RaftView<'_>) {
        let view = view_of!(self);
        (&mut self.fast_path, view)
    }

    fn split_witness(&mut self) -> (&mut WitnessState, RaftView<'_>) {
        let view = view_of!(self);
        (&mut self.witness, view)
    }

    /// Returns whether this replica has a complete state, which may be stale.
    pub(crate) fn is_complete(&self) -> bool {
        self.log().is_complete() && self.is_filled()
    }

    /// Returns the shard, if this is a data group and this replica has its complete state.
    pub(crate) fn complete_shard(&self) -> Option<&Shard> {
        self.is_complete().then(|| self.shard())?
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raft.raft.state == StateRole::Leader
    }

    /// Returns the leader's node, if this replica knows of a leader.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        match self.raft.raft.leader_id {
            0 => None,
            id => Some(ReplicaId(id).node()),
        }
    }

    pub(crate) fn term(&self) -> u64 {
        self.raft.raft.term
    }

    pub(crate) fn log(&self) -> &GroupLog {
        self.raft.store()
    }

    /// Whether this replica is the only voter, and so forms a quorum by itself.
    pub(crate) fn is_only_voter(&self) -> bool {
        let conf = self.log().conf();
        conf.voters == [self.replica.0] && conf.voters_outgoing.is_empty()
    }

    /// Whether the log lists no members, not even this replica. The replica then waits for a leader
    /// to send it the group's state.
    pub(crate) fn has_no_members(&self) -> bool {
        let conf = self.log().conf();
        !self.log().is_installing() && conf.voters.is_empty() && conf.learners.is_empty()
    }

    /// Whether this replica is the leader and has committed an entry of its own term, so that its
    /// commit index is current.
    pub(crate) fn has_committed_in_term(&self) -> bool {
        self.view().has_committed_in_term()
    }

    /// Whether this replica is the leader and has applied an entry of its own term. Its state then
    /// contains every write that was acknowledged before it was elected.
    pub(crate) fn has_applied_in_term(&self) -> bool {
        let applied = self.machine.applied();
        self.has_committed_in_term()
            && !self.needs_snapshot()
            && self
                .raft
                .raft
                .raft_log
                .term(applied)
                .is_ok_and(|term| term == self.term())
    }

    /// Starts an election immediately. Used when there is no reason to wait for the election
    /// timeout.
    pub(crate) fn campaign(&mut self, rng: &mut StdRng) {
        ignore_raft_error(&self.raft.campaign());
        self.override_election_timeout(rng);
    }

    /// Advances Raft and the group's tick counters by one tick. Returns whether the group needs a
    /// turn even if Raft has no work. `rest_ms` is the interval of heartbeats while pulses replace them.
    pub(crate) fn tick(
        &mut self,
        node: &NodeContext,
        target: &TargetMembers,
        rest_ms: u64,
        rng: &mut StdRng,
    ) -> bool {
        let (now, applied) = (node.now, self.machine.applied());
        self.wants_tick = false;
        self.min_retention.record(now, applied);
        self.max_retention.record(now, applied);
        self.retention.record_applied(now, applied);
        self.activity.tick();
        self.stalled_commits.tick();
        self.tick_vote_hold(target, rng);
        if let Some(multi_zone) = &mut self.multi_zone {
            multi_zone.write_load.tick(1);
        }

        let tick = self.clock.tick(node.group_round_trip_ms(self.id));
        self.election_ticks = self.clock.core_election_ticks();
        if !self.tick_suspension(node, target, rest_ms) {
            if tick.advances {
                self.raft.tick();
            }
            if tick.needs_heartbeat {
                self.raft.ping();
            }
        }

        self.override_election_timeout(rng);
        self.tick_fast_paths(now)
    }

    /// Passes a Raft message from another replica to raft-rs.
    pub(crate) fn receive(&mut self, mut message: Message, rng: &mut StdRng) {
        self.activity.record_message(ReplicaId(message.from));
        if !message.entries.is_empty() && self.is_install_behind() {
            // The leader treats this like a lost message.
            return;
        }

        let last = self.raft.raft.raft_log.last_index();
        if message.get_msg_type() == MessageType::MsgHeartbeat && message.commit > last {
            // The leader expects entries that this log no longer has, so the store is an old copy.
            // raft-rs would panic on this commit index. The replica must not commit anything
            // because of it.
            self.fast_path.lost_through = self.fast_path.lost_through.max(message.commit);
            message.commit = 0;
        }

        self.detect_lost_entries(&message);
        self.applied_reports.record(&message);

        let (fast_path, view) = self.split_fast_path();
        fast_path.limit_ack(view, &mut message);
        self.witness.record_discard_index(&message);
        self.record_retained_position(&message);

        let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
        if is_snapshot {
            self.keep_newer_members(&mut message);
        }
        self.step_within_window(message);
        if is_snapshot {
            self.assign_commit_groups();
        }
        self.release_limited_acks();
        self.override_election_timeout(rng);
    }

    /// Removes and returns the reads that waited for this replica as the leader, after it has lost
    /// leadership.
    pub(crate) fn fail_leader_reads(&mut self) -> Vec<RequestId> {
        let applied = self.id.spans_zones().then(|| self.machine.applied());
        self.reads.fail_reads(applied.unwrap_or(u64::MAX))
    }

    /// Queues an operation to be proposed to Raft in the next event loop iteration.
    fn enqueue(&mut self, op: Op) {
        self.queue.push(op);
    }

    /// Returns the number of operations that are queued and not yet proposed, excluding writes
    /// replicated from other zones.
    pub(crate) fn queued_ops(&self) -> usize {
        self.queue.len().saturating_add(self.control_queue.len())
    }

    /// Returns the index of the last proposal, unless some are still queued.
    pub(crate) fn last_proposed_index(&self) -> Option<u64> {
        (self.queued_ops() == 0).then(|| self.raft.raft.raft_log.last_index())
    }

    /// Returns the number of queued operations, the number of queued reads, and whether the queue
    /// of writes from other zones is empty. Callers compare two results to detect new work.
    pub(crate) fn pending_work(&self) -> (usize, usize, bool) {
        let reads = self.reads.waiting.len();
        (self.queued_ops(), reads, self.merges.is_empty())
    }

    /// Returns the group's status report.
    pub(crate) fn status(&self) -> GroupStatus {
        let meta = self.shard().map(Shard::meta);
        GroupStatus {
            group: self.id,
            leader: self.leader(),
            is_leader: self.is_leader(),
            term: self.term(),
            commit: self.raft.raft.raft_log.committed,
            applied: self.machine.applied(),
            log_entries: self.log().len(),
            log_bytes: self.log().bytes(),
            outbox_bytes: meta.map_or(0, |meta| meta.outbox_bytes),
            op_ids: meta.map_or(0, |meta| meta.op_count),
            in_anti_entropy: meta.is_some_and(|meta| meta.anti_entropy.is_some()),
            disk_lost: self.disk_lost,
            degraded: self.degraded_zones(),
            breach_ms: None,
            backup_ms: meta.map_or(0, |meta| meta.deletion_log.backup_ms),
            counts: meta.map_or_else(ShardKeyStats::default, |meta| ShardKeyStats {
                keys: meta.keys,
                conflicts: meta.conflicts,
                written: meta.received.get(meta.incarnation),
                live_bytes: meta.live_bytes.total,
                hidden_bytes: meta.hidden_bytes(),
                is_size_complete: meta.live_bytes.is_complete,
            }),
            rejections: RejectReasons::default(),
            lease_grace_until_ms: None,
            is_witness: self.is_witness(),
            rested_ms: None,
            witness_log: self.witness.log_usage(),
            indexes: self.index_progress.status(self.shard(), self.is_leader()),
            backlogs: GroupBacklogs {
                has_erased_copy: self.download.has_erased_early,
                tombstones: meta.map_or(0, |meta| meta.tombstones),
                ..GroupBacklogs::default()
            },
        }
    }
}

/// Discards the result of a call into Raft. Raft returns errors for stale and unknown messages,
/// which are expected because links may duplicate and reorder messages.
const fn ignore_raft_error(_result: &raft::Result<()>) {}

/// Wraps a Raft message in a `PeerMessage`, and returns it with its destination node.
fn to_peer_message(group: GroupId, message: Message) -> (NodeId, PeerMessage) {
    (
        ReplicaId(message.to).node(),
        PeerMessage::Raft {
            group,
            message: Box::new(message),
        },
    )
}
