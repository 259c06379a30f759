//! One Raft group as this node holds it: consensus by raft-rs, a log, and the state machine it drives.
//!
//! A turn of the core takes a group through `collect` (propose what waits, take what Raft has ready, apply what is
//! committed, put it all into the turn's writes) and, once these are written, `settle` (release messages, outcomes and
//! reads). Nothing here writes or sends.
//!
//! Invariants:
//! * the machine has applied every entry up to `machine.applied()`, in order, each once;
//! * an outcome or a read leaves `settle` only after the writes it tells of (invariant 9);
//! * the election timeout in force was drawn from the core's generator, never from raft-rs's own: it is imposed again
//!   after every call into Raft.
//!
//! A group knows nothing of the components that are built on it (`replication`, `lead`, `replica`). They queue operations through a
//! [`Proposer`], and learn what a turn did from its `events`.
//!
//! Read `log` (what Raft sees of the disk), `collect` (the turn), `apply`, `merges` (what came from other zones), `gate` (what is refused),
//! `reads` (read index), `install` and `snapshots` (Raft snapshots), `members`, `confirming`, `handover`, `survivor` (one of two replicas is
//! left), `history` and `forgotten` (is this store an old copy), `locked`; `unlogged` and `rest` for groups of one replica; `spanning`,
//! `acks`, `demand`, `behind`, `apart` for groups that span zones.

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

/// Bytes of proposals a leader holds uncommitted before it refuses more: what its followers must catch up at once.
const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;

/// What a group's log drives.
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

    /// The time of its last entry; the catalog has none.
    fn hlc(&self) -> Hlc {
        match self {
            Self::Data(shard) => shard.meta().hlc,
            Self::Control(_) => Hlc::default(),
        }
    }

    /// Everything up to `index` counts as applied.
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

/// A group on this node.
pub(crate) struct Group {
    pub(crate) id: GroupId,
    pub(crate) replica: ReplicaId,
    pub(crate) machine: Machine,
    pub(crate) history: History,
    /// As the catalog says; see [`GroupRecord`](crate::catalog::GroupRecord).
    pub(crate) disk_lost: bool,
    /// Then, whether the log is to say what that means for operations (`forgotten`).
    pub(crate) marks_loss: bool,
    /// When it was opened in this process, by the monotonic clock.
    pub(crate) opened_ns: u64,
    /// Until then ticks pass it by (`rest`).
    rests_until_ns: u64,
    raft: RawNode<GroupLog>,
    /// Operations that the next turn proposes.
    queue: Vec<Op>,
    /// Writes that wait for prepared transactions.
    locked: Vec<WriteOp>,
    control_queue: Vec<ControlCommand>,
    /// What came from other zones and is let into the log little by little.
    pub(crate) merges: Merges,
    /// Of entries that are applied in the turn that proposes them.
    unwritten: VecDeque<(u64, Command)>,
    proposed: Proposed,
    hlc: Hlc,
    pub(crate) reads: Reads,
    /// The machine may apply up to this index.
    apply_to: u64,
    ready: Option<Ready>,
    /// Outcomes of writes in the batch being written.
    outcomes: Vec<Outcome>,
    pub(crate) download: SnapshotDownload,
    /// Prepared parts resolved in the batch being written.
    resolved: Vec<Resolved>,
    /// `None` in a group whose walls are a zone.
    spanning: Option<Spanning>,
    /// Ticks since each replica was last heard, as long as this one leads.
    activity: PeerActivity,
    /// Who should not lead.
    pub(crate) unfit: Arc<Unfit>,
    /// The planted bug: learners count in a majority.
    counts_learners: BugSwitch,
    handover: Handover,
    pub(crate) damage: Damage,
    telling: Telling,
    confirming: Option<Confirming>,
    seen: Role,
    election_ticks: usize,
    /// Ticks until a rise of the log may be proposed again.
    rise_pause: usize,
    /// As drawn; see `timeout_of`.
    timeout_ticks: usize,
    /// What was applied long enough ago to forget its op ids: for their number, and for their age.
    pub(crate) settled: Past,
    pub(crate) aged: Past,
}

/// What was last seen of the group's consensus.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Role {
    term: u64,
    leads: bool,
    state: u8,
    leader: u64,
}

/// How a replica of a group takes part in Raft.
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
    /// A group over a log and machine just created or loaded.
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
            // Of a founder that has applied nothing yet: what was cut is the founding.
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

    /// Members a group starts with: the founders as voters, `learners` beside them; none of both for a replica that
    /// joins a group which is already there and learns its members from the leader.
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

    /// The shard, if this is a data group.
    pub(crate) fn shard(&self) -> Option<&Shard> {
        match &self.machine {
            Machine::Data(shard) => Some(shard),
            Machine::Control(_) => None,
        }
    }

    /// The shard, if all of it is here.
    pub(crate) fn whole(&self) -> Option<&Shard> {
        self.log().is_whole().then(|| self.shard())?
    }

    pub(crate) fn leads(&self) -> bool {
        self.raft.raft.state == StateRole::Leader
    }

    /// The node that leads, as far as this one knows.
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

    /// The only voter is this replica: it needs nobody's answer.
    pub(crate) fn alone(&self) -> bool {
        let conf = self.log().conf();
        conf.voters == [self.replica.0] && conf.voters_outgoing.is_empty()
    }

    /// Its log has no members, this replica included: it waits for a leader to fill it.
    pub(crate) fn is_empty(&self) -> bool {
        let conf = self.log().conf();
        !self.log().installing() && conf.voters.is_empty() && conf.learners.is_empty()
    }

    /// The leader has committed an entry of its own term, so its commit index and its applied state are current.
    pub(crate) fn established(&self) -> bool {
        self.leads() && self.raft.raft.commit_to_current_term()
    }

    /// The leader has applied an entry of its own term: whatever was acknowledged before it led is in its state.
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

    /// Asks for an election at once, where waiting for the timeout would serve nobody.
    pub(crate) fn campaign(&mut self, rng: &mut StdRng) {
        ignore_refusal(&self.raft.campaign());
        self.impose_timeout(rng);
    }

    /// One Raft tick.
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

    /// A message of consensus.
    pub(crate) fn receive(&mut self, mut message: Message, rng: &mut StdRng) {
        self.activity.record_message(ReplicaId(message.from));
        let last = self.raft.raft.raft_log.last_index();
        if message.get_msg_type() == MessageType::MsgHeartbeat && message.commit > last {
            // The leader counts on entries that this log no longer has: its store is an older copy. raft-rs would
            // panic; such a replica commits nothing on the strength of it.
            message.commit = 0;
        }
        ignore_refusal(&self.raft.step(message));
        self.impose_timeout(rng);
    }

    /// raft-rs draws its timeout from a generator of its own after each change of term or role; what it drew is
    /// replaced before it can matter, so that a seed replays.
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

    /// Tells whether leadership changed since this was last called.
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

    /// Operations queued and not yet proposed, but for merges.
    pub(crate) fn queued(&self) -> usize {
        self.queue.len().saturating_add(self.control_queue.len())
    }

    /// How much waits for the next turn: operations, reads, merges.
    pub(crate) fn awaits_turn(&self) -> (usize, usize, bool) {
        let reads = self.reads.waiting.len();
        (self.queued(), reads, self.merges.is_empty())
    }

    /// What the group tells of itself.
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

/// Raft refuses stale and unknown messages with errors. Links may repeat and reorder, so that is no fault.
const fn ignore_refusal(_result: &raft::Result<()>) {}

/// A change of this replica's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoleChange {
    Gained,
    Lost,
}

/// A consensus message as it goes to a node.
fn addressed(group: GroupId, message: Message) -> (NodeId, PeerMessage) {
    (
        ReplicaId(message.to).node(),
        PeerMessage::Raft {
            group,
            message: Box::new(message),
        },
    )
}
