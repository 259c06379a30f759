//! One replica of a Raft group: the raft-rs node, its log, and the state machine that the log
//! drives.
//!
//! A turn of the core calls `begin_turn` on the group, which proposes the queued operations,
//! processes Raft's `Ready`, applies the committed entries, and adds all resulting writes to the
//! turn's batch. Once the batch is written, the core calls `finish_turn`, which releases messages,
//! outcomes and reads. This module does not write to disk or send messages itself.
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
//! `events`.
//!
//! The main path:
//! * `log`: the Raft log and hard state, as Raft's `Storage`.
//! * `preconditions`: the checks that reject a request.
//! * `proposals`: the operations that wait to be proposed.
//! * `ready`: the group's part of a turn.
//! * `apply`: applies committed entries.
//! * `read_index`: linearizable reads.
//! * `commit_notify`: sends the commit index to followers.
//!
//! Supporting modules:
//! * `leadership`: election timeouts and leadership transfer.
//! * `conf_change`: membership changes, and recovery when one of two voters is lost.
//! * `raft_snapshot`: sends and installs Raft snapshots.
//! * `multi_zone`: groups that span zones.
//! * `recovery`: damaged, lost and rolled-back stores.
//! * `single_replica` and `quiescence`: optimizations for groups with one replica.
//! * `feature_level`: copies settings from the catalog into the log.
//! * `applied_timeline`: the applied index at earlier times, for op id eviction.

pub(crate) mod acks;
mod apart;
mod apply;
mod behind;
mod collect;
mod confirming;
mod damage;
mod demand;
pub(crate) mod events;
pub(crate) mod forgotten;
pub(crate) mod gate;
mod handover;
mod history;
mod install;
mod level;
mod locked;
pub(crate) mod log;
pub(crate) mod members;
mod merges;
pub(crate) mod past;
mod peer_activity;
mod proposed;
mod proposer;
mod reads;
mod rest;
pub(crate) mod snapshots;
mod spanning;
mod survivor;
pub(crate) mod telling;
#[cfg(test)]
mod tests;
mod unlogged;

use std::collections::VecDeque;
use std::sync::Arc;

use confirming::Confirming;
use damage::Damage;
use handover::Handover;
use history::History;
use install::SnapshotDownload;
use log::GroupLog;
use merges::Merges;
use meridian_causal::Hlc;
use past::Past;
use peer_activity::PeerActivity;
use proposed::Proposed;
use raft::eraftpb::{ConfState, Message, MessageType};
use raft::{Config, RawNode, Ready, StateRole};
use rand::Rng;
use rand::rngs::StdRng;
use reads::Reads;
use spanning::Spanning;
use telling::Telling;

use crate::api::fitness::Unfit;
use crate::api::message::PeerMessage;
use crate::api::output::{Notice, Observation};
use crate::api::request::{GroupStatus, Refused, ShardCounts};
use crate::config::{BugSwitch, CoreConfig};
use crate::control::{Control, ControlCommand};
use crate::desk::Desk;
use crate::error::Error;
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::limits::ENTRY_BYTES_MAX;
use crate::log::command::{Command, Op, WriteOp};
use crate::shard::{Resolved, Shard};
use crate::time::Now;
use crate::time::stamps::SETTLED_MS;

pub(crate) use collect::{Collected, TurnContext};
pub(crate) use events::Outcome;
pub(crate) use proposer::Proposer;

/// Maximum bytes of uncommitted proposals at a leader, which rejects further proposals. This bounds
/// the backlog that a follower must catch up on at one time.
const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;

/// The state machine to which a group applies its log.
pub(crate) enum Machine {
    /// A shard of a keyspace.
    Data(Box<Shard>),
    /// The catalog.
    Control(Box<Control>),
}

impl Machine {
    pub(crate) fn applied(&self) -> u64 {
        match self {
            Self::Data(shard) => shard.meta().applied,
            Self::Control(control) => control.applied(),
        }
    }

    /// Returns the hybrid timestamp of the last applied entry. The catalog has none, and returns
    /// the default.
    fn hlc(&self) -> Hlc {
        match self {
            Self::Data(shard) => shard.meta().hlc,
            Self::Control(_) => Hlc::default(),
        }
    }

    /// Advances the applied index to `index` without applying any entry. Never moves it backwards.
    fn skip_to(&mut self, index: u64) {
        if index <= self.applied() {
            return;
        }
        match self {
            Self::Data(shard) => shard.apply_empty(index),
            Self::Control(control) => control.apply_empty(index),
        }
    }
}

/// This node's replica of a Raft group.
pub(crate) struct Group {
    pub(crate) id: GroupId,
    pub(crate) replica: ReplicaId,
    pub(crate) machine: Machine,
    pub(crate) history: History,
    /// Whether the catalog marks the group as recreated after a disk loss. See
    /// [`GroupRecord`](crate::catalog::GroupRecord).
    pub(crate) disk_lost: bool,
    /// Whether the disk loss must be recorded in the log, so that old op ids are treated as unknown
    /// (`recovery::lost_op_ids`).
    pub(crate) marks_loss: bool,
    /// The monotonic time at which this process opened the group.
    pub(crate) opened_ns: u64,
    /// Ticks skip the group until this monotonic time (`quiescence`).
    rests_until_ns: u64,
    raft: RawNode<GroupLog>,
    /// Operations that the next turn proposes.
    queue: Vec<Op>,
    /// Writes that are blocked by the locks of prepared transactions.
    locked: Vec<WriteOp>,
    control_queue: Vec<ControlCommand>,
    /// Effects received from other zones, which are proposed gradually.
    pub(crate) merges: Merges,
    /// The commands, with their log indexes, that are applied in the turn that proposes them
    /// (`single_replica`).
    unwritten: VecDeque<(u64, Command)>,
    proposed: Proposed,
    hlc: Hlc,
    pub(crate) reads: Reads,
    /// The highest log index that the state machine may apply.
    apply_to: u64,
    ready: Option<Ready>,
    /// The outcomes of the commands in the batch that is being written.
    outcomes: Vec<Outcome>,
    pub(crate) download: SnapshotDownload,
    /// The prepared transaction parts that are resolved in the batch that is being written.
    resolved: Vec<Resolved>,
    /// The state of a group that spans zones. `None` in a zone-local group.
    spanning: Option<Spanning>,
    /// The ticks since the last message from each replica. Meaningful only while this replica
    /// leads.
    activity: PeerActivity,
    /// The nodes that should not lead, each with its condition.
    pub(crate) unfit: Arc<Unfit>,
    /// Injected bug: learners count toward the commit quorum.
    counts_learners: BugSwitch,
    handover: Handover,
    pub(crate) damage: Damage,
    telling: Telling,
    confirming: Option<Confirming>,
    seen: Role,
    election_ticks: usize,
    /// Ticks until a change of the feature level or conflict policy may be proposed again.
    rise_pause: usize,
    /// The randomly drawn election timeout, before `effective_timeout` adjusts it.
    timeout_ticks: usize,
    /// Tracks which entries are old enough for their op ids to be evicted. `min_retention` is used
    /// when there are too many op ids, and `max_retention` when op ids are evicted by age.
    pub(crate) settled: Past,
    pub(crate) aged: Past,
}

/// The Raft term, role and leader that were last observed, for detecting changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Role {
    term: u64,
    leads: bool,
    state: u8,
    leader: u64,
}

/// Returns the raft-rs configuration for a replica of a group.
fn raft_config(id: GroupId, replica: ReplicaId, applied: u64, config: &CoreConfig) -> Config {
    let factor = config.timing.factor_of(id);
    Config {
        id: replica.0,
        election_tick: config.timing.election_ticks.saturating_mul(factor),
        heartbeat_tick: config.timing.heartbeat_ticks.saturating_mul(factor),
        applied,
        max_size_per_msg: u64::try_from(ENTRY_BYTES_MAX).unwrap_or(u64::MAX),
        max_inflight_msgs: 64,
        check_quorum: true,
        pre_vote: true,
        max_uncommitted_size: UNCOMMITTED_BYTES_MAX,
        max_committed_size_per_ready: UNCOMMITTED_BYTES_MAX,
        skip_bcast_commit: id != GroupId::CONTROL,
        ..Config::default()
    }
}

impl Group {
    /// Opens a group from a log and a state machine that were just created or loaded.
    pub(crate) fn open(
        id: GroupId,
        replica: ReplicaId,
        mut log: GroupLog,
        mut machine: Machine,
        config: &CoreConfig,
    ) -> Result<Self, Error> {
        let factor = config.timing.factor_of(id);
        let election_ticks = config.timing.election_ticks.saturating_mul(factor);
        if !log.installing() {
            // An initial member starts with a compacted bootstrap entry, which its state machine
            // may not have applied yet.
            machine.skip_to(log.truncated().index);
            log.adopt(machine.applied(), replica);
        }
        log.cut_damaged(machine.applied())?;
        let applied = machine
            .applied()
            .min(log.hard().commit)
            .max(log.truncated().index);
        let raft_config = raft_config(id, replica, applied, config);
        let history = History::begin(log.last(), &machine);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raft = RawNode::new(&raft_config, log, &logger).map_err(|error| Error::Corruption {
            detail: format!("group {id}: {error}"),
        })?;
        Ok(Self {
            id,
            replica,
            apply_to: machine.applied(),
            hlc: machine.hlc(),
            machine,
            history,
            disk_lost: false,
            marks_loss: false,
            opened_ns: 0,
            rests_until_ns: 0,
            raft,
            queue: Vec::new(),
            control_queue: Vec::new(),
            merges: Merges::default(),
            unwritten: VecDeque::new(),
            locked: Vec::new(),
            proposed: Proposed::default(),
            reads: Reads::default(),
            ready: None,
            outcomes: Vec::new(),
            download: SnapshotDownload::default(),
            resolved: Vec::new(),
            spanning: None,
            activity: PeerActivity::default(),
            unfit: Arc::default(),
            counts_learners: config.planted.count_learners,
            handover: Handover::default(),
            damage: Damage::default(),
            telling: Telling::default(),
            confirming: None,
            seen: Role::default(),
            election_ticks,
            rise_pause: 0,
            timeout_ticks: election_ticks,
            settled: Past::of_ms(SETTLED_MS),
            aged: Past::of_ms(config.bounds.op_id_age_ms.max(SETTLED_MS)),
        })
    }

    /// Returns the Raft configuration with which `replica` starts: the initial voters and
    /// `learners`.
    ///
    /// The configuration is empty if `replica` is not among them. Such a replica joins an existing
    /// group, and receives the members from the leader.
    pub(crate) fn first_members(
        replica: ReplicaId,
        founders: &[ReplicaId],
        learners: &[ReplicaId],
    ) -> ConfState {
        if !founders.contains(&replica) && !learners.contains(&replica) {
            return ConfState::default();
        }
        ConfState {
            voters: founders.iter().map(|id| id.0).collect(),
            learners: learners.iter().map(|id| id.0).collect(),
            ..ConfState::default()
        }
    }

    /// Returns the shard, if this is a data group.
    pub(crate) fn shard(&self) -> Option<&Shard> {
        match &self.machine {
            Machine::Data(shard) => Some(shard),
            Machine::Control(_) => None,
        }
    }

    /// Returns the shard, if this is a data group and this replica has its complete state.
    pub(crate) fn whole(&self) -> Option<&Shard> {
        self.log().is_whole().then(|| self.shard())?
    }

    pub(crate) fn leads(&self) -> bool {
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
    pub(crate) fn alone(&self) -> bool {
        let conf = self.log().conf();
        conf.voters == [self.replica.0] && conf.voters_outgoing.is_empty()
    }

    /// Whether the log lists no members, not even this replica. The replica then waits for a leader
    /// to send it the group's state.
    pub(crate) fn is_empty(&self) -> bool {
        let conf = self.log().conf();
        !self.log().installing() && conf.voters.is_empty() && conf.learners.is_empty()
    }

    /// Whether this replica is the leader and has committed an entry of its own term, so that its
    /// commit index is current.
    pub(crate) fn established(&self) -> bool {
        self.leads() && self.raft.raft.commit_to_current_term()
    }

    /// Whether this replica is the leader and has applied an entry of its own term. Its state then
    /// contains every write that was acknowledged before it was elected.
    pub(crate) fn is_current(&self) -> bool {
        let applied = self.machine.applied();
        self.established()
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
        ignore_refusal(&self.raft.campaign());
        self.impose_timeout(rng);
    }

    /// Advances Raft and the group's tick counters by one tick.
    pub(crate) fn tick(&mut self, now: Now, rng: &mut StdRng) {
        let applied = self.machine.applied();
        self.settled.note(now, applied);
        self.aged.note(now, applied);
        self.activity.tick();
        if let Some(spanning) = &mut self.spanning {
            spanning.demand.tick();
        }
        self.raft.tick();
        self.impose_timeout(rng);
    }

    /// Passes a Raft message from another replica to raft-rs.
    pub(crate) fn receive(&mut self, mut message: Message, rng: &mut StdRng) {
        self.activity.record_message(ReplicaId(message.from));
        let last = self.raft.raft.raft_log.last_index();
        if message.get_msg_type() == MessageType::MsgHeartbeat && message.commit > last {
            // The leader expects entries that this log no longer has, so the store is an old copy.
            // raft-rs would panic on this commit index. The replica must not commit anything
            // because of it.
            message.commit = 0;
        }
        ignore_refusal(&self.raft.step(message));
        self.impose_timeout(rng);
    }

    /// Replaces raft-rs's randomized election timeout with one derived from `rng`.
    ///
    /// raft-rs draws a timeout from its own RNG after each change of term or role. That timeout is
    /// replaced before it can take effect, so that a run is reproducible from its seed.
    pub(crate) fn impose_timeout(&mut self, rng: &mut StdRng) {
        let raft = &self.raft.raft;
        let role = Role {
            term: raft.term,
            leads: raft.state == StateRole::Leader,
            state: match raft.state {
                StateRole::Follower => 0,
                StateRole::Candidate => 1,
                StateRole::Leader => 2,
                StateRole::PreCandidate => 3,
            },
            leader: raft.leader_id,
        };
        if (role.term, role.state) != (self.seen.term, self.seen.state)
            || self.seen == Role::default()
        {
            self.timeout_ticks =
                rng.random_range(self.election_ticks..self.election_ticks.saturating_mul(2));
        }
        let timeout = self.timeout_of(self.timeout_ticks);
        self.raft.raft.set_randomized_election_timeout(timeout);
        self.seen.state = role.state;
        self.seen.term = role.term;
    }

    /// Handles any change of leader since the last call. Returns a `RoleChange` if this replica
    /// gained or lost leadership.
    pub(crate) fn note_role(&mut self, observe: bool, desk: &mut Desk) -> Option<RoleChange> {
        let (leads, leader) = (self.leads(), self.raft.raft.leader_id);
        if leads == self.seen.leads && leader == self.seen.leader {
            return None;
        }
        if leader != self.seen.leader {
            desk.is_led_by(self.id, self.leader());
            desk.out.notices.push(Notice::Leader {
                group: self.id,
                leader: self.leader(),
                term: self.term(),
            });
        }
        let change = match (self.seen.leads, leads) {
            (false, true) => Some(RoleChange::Gained),
            (true, false) => Some(RoleChange::Lost),
            (true, true) | (false, false) => None,
        };
        if change.is_some() {
            self.activity = PeerActivity::new(self.voters());
            self.telling.forget();
            self.locked.clear();
            self.spanning_role();
        }
        if observe && change == Some(RoleChange::Gained) {
            desk.out.observations.push(Observation::Leads {
                group: self.id,
                term: self.term(),
            });
        }
        self.seen.leads = leads;
        self.seen.leader = leader;
        change
    }

    /// Queues an operation for the next turn.
    fn enqueue(&mut self, op: Op) {
        self.queue.push(op);
    }

    /// Returns the number of operations that are queued and not yet proposed, excluding merges.
    pub(crate) fn queued(&self) -> usize {
        self.queue.len().saturating_add(self.control_queue.len())
    }

    /// Returns the number of queued operations, the number of queued reads, and whether the merge
    /// queue is empty. Callers compare two results to detect new work.
    pub(crate) fn awaits_turn(&self) -> (usize, usize, bool) {
        let reads = self.reads.waiting.len();
        (self.queued(), reads, self.merges.is_empty())
    }

    /// Returns the group's status report.
    pub(crate) fn status(&self) -> GroupStatus {
        let meta = self.shard().map(Shard::meta);
        GroupStatus {
            group: self.id,
            leader: self.leader(),
            leads: self.leads(),
            term: self.term(),
            commit: self.raft.raft.raft_log.committed,
            applied: self.machine.applied(),
            log_entries: self.log().len(),
            log_bytes: self.log().bytes(),
            outbox_bytes: meta.map_or(0, |meta| meta.outbox_bytes),
            op_ids: meta.map_or(0, |meta| meta.op_count),
            comparing: meta.is_some_and(|meta| meta.compare.is_some()),
            disk_lost: self.disk_lost,
            degraded: self.degraded(),
            breach_ms: None,
            backup_ms: meta.map_or(0, |meta| meta.gone.backup_ms),
            holds: meta.map_or_else(ShardCounts::default, |meta| ShardCounts {
                keys: meta.keys,
                conflicts: meta.conflicts,
                written: meta.received.get(meta.incarnation),
            }),
            refused: Refused::default(),
            leases_from_ms: None,
        }
    }
}

/// Discards the result of a call into Raft. Raft returns errors for stale and unknown messages,
/// which are expected because links may duplicate and reorder messages.
const fn ignore_refusal(_result: &raft::Result<()>) {}

/// A change of this replica's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoleChange {
    Gained,
    Lost,
}

/// Wraps a Raft message in a `PeerMessage`, and returns it with its destination node.
fn addressed(group: GroupId, message: Message) -> (NodeId, PeerMessage) {
    (
        ReplicaId(message.to).node(),
        PeerMessage::Raft {
            group,
            message: Box::new(message),
        },
    )
}
