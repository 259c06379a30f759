//! The core: many groups.
//!
//! This file holds the loop of the crate's header and the parts that a core is made of; where a request goes is in `calls`, what happens
//! with time in `timers`, what is written in `turn`.

use std::cell::Cell;
use std::sync::Arc;

use meridian_storage::{Engine, Read};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::api::message::{PeerMessage, Replication};
use crate::api::origin::{Origin, Requester};
use crate::api::output::{Input, Outputs};
use crate::catalog::Catalog;
use crate::catalog::users::Users;
use crate::config::CoreConfig;
use crate::consensus::snapshots::Snapshots;
use crate::consensus::telling::Untold;
use crate::consensus::{Group, Proposer};
use crate::desk::Desk;
use crate::error::{Error, OpenError};
use crate::ids::{GroupId, NodeId, ShardId, Side};
use crate::limits::VIEWS_MAX;
use crate::membership::Members;
use crate::membership::admission::Admission;
use crate::membership::fitness::{is_merged, is_stored};
use crate::mirror::Mirrors;
use crate::node::Node;
use crate::reads::levels::ZoneReads;
use crate::replica::Replica;
use crate::replica::groups::Groups;
use crate::replication::rhythm::Rhythm;
use crate::replication::{Arrived, ReplicationContext, Replicator};
use crate::store::record_cache::RecordCache;
use crate::time::Now;
use crate::time::clocks::TimeTold;
use crate::transactions::attempts::Coordinations;
use crate::transactions::views::Views;

/// A node's state machine, or one of several of a node, each with shards of its own.
pub struct Core {
    pub(crate) node: Node,
    pub(crate) desk: Desk,
    pub(crate) groups: Groups,
    /// Views that it opens, or holds a part of.
    pub(crate) views: Views,
    /// Cuts of keyspaces, and generations of them that are mirrored here.
    pub(crate) mirrors: Mirrors,
    pub(crate) members: Members,
    pub(crate) coordinations: Coordinations,
    pub(crate) zone_reads: ZoneReads,
    /// Raft snapshots that followers take.
    pub(crate) snapshots: Snapshots,
    /// When groups send to other zones.
    pub(crate) rhythm: Rhythm,
    pub(crate) untold: Untold,
    pub(crate) records: RecordCache,
    pub(crate) rng: StdRng,
    /// Groups of the turn being written.
    pub(crate) writing: Vec<GroupId>,
    /// How much of what has ended may still be cleared away in this tick.
    pub(crate) clears_left: usize,
    /// Ranges of groups that are gone.
    pub(crate) dropped: Vec<(Vec<u8>, Vec<u8>)>,
    /// A write failed: nothing is served any more.
    pub(crate) poisoned: bool,
}

impl Core {
    /// Opens a core over what its engine holds.
    ///
    /// # Errors
    /// The store belongs to another node, does not read, or the configuration makes no sense.
    pub fn open(config: CoreConfig, engine: Arc<dyn Engine>, now: Now) -> Result<Self, OpenError> {
        if config.core_index >= config.core_count {
            let message = format!(
                "core index {} is out of range for {} core threads",
                config.core_index, config.core_count
            );
            return Err(OpenError::Config { message });
        }
        let mut rng = StdRng::from_seed(config.entropy);
        let boot = rng.random();
        let admission = match config.core_index {
            0 => Some(Admission::open(
                &*engine as &dyn Read,
                engine.synced_to(),
                &config,
                &mut rng,
            )?),
            _ => None,
        };
        let records = RecordCache::of_bytes(config.bounds.record_cache_bytes);
        let mut core = Self {
            node: Node {
                config,
                engine,
                boot,
                catalog: Arc::new(Catalog::default()),
                users: Arc::default(),
                now,
                time_told: TimeTold::default(),
                read_error: Cell::default(),
            },
            desk: Desk::of_start(boot),
            rng,
            groups: Groups::default(),
            zone_reads: ZoneReads::default(),
            rhythm: Rhythm::default(),
            untold: Untold::default(),
            records,
            writing: Vec::new(),
            clears_left: 0,
            snapshots: Snapshots::default(),
            dropped: Vec::new(),
            poisoned: false,
            mirrors: Mirrors::default(),
            coordinations: Coordinations::default(),
            views: Views::default(),
            members: Members::of(admission),
        };
        core.open_groups()?;
        core.members.begin_clearance(&core.node)?;
        core.members.begin_upgrade(&core.node);
        // Nobody is connected yet; what matters is said again with the first ticks.
        core.desk.out = Outputs::default();
        core.desk.take_inner();
        Ok(core)
    }

    /// The catalog as this core knows it; revision 0 until it knows one.
    pub fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.node.catalog)
    }

    /// Users and roles as core 0 found them on the disk, or has told since.
    pub fn users(&self) -> Arc<Users> {
        Arc::clone(&self.node.users)
    }

    /// See `time::stamps`.
    pub fn stamp_ms(&self) -> u64 {
        self.node.stamp_ms()
    }

    /// Takes one input.
    pub fn step(&mut self, now: Now, input: Input, out: &mut Outputs) {
        self.saying(now, out, |core| core.take_input(input));
    }

    /// Lends the core what is to leave.
    pub(crate) fn saying<T>(
        &mut self,
        now: Now,
        out: &mut Outputs,
        act: impl FnOnce(&mut Self) -> T,
    ) -> T {
        self.node.now = now;
        std::mem::swap(&mut self.desk.out, out);
        let done = act(self);
        if let Some(error) = self.node.read_error.take() {
            self.desk.out.unreadable(&error);
        }
        std::mem::swap(&mut self.desk.out, out);
        done
    }

    fn take_input(&mut self, input: Input) {
        match input {
            // What was applied and could not be written is not to be told.
            Input::Tick if self.poisoned => {}
            Input::Tick => self.tick(),
            Input::Peer { from, message } => self.peer(from, message),
            Input::Request {
                id,
                deadline_ns,
                request,
            } => {
                let origin = Origin::Driver(id);
                if self.poisoned {
                    self.desk.out.replies.push((id, Err(Error::Poisoned)));
                } else {
                    self.request(
                        Requester {
                            origin,
                            deadline_ns,
                        },
                        request,
                    );
                }
            }
            Input::ReadFailed { read, error } if self.poisoned => {
                self.desk.out.replies.push((read.id, Err(error)));
            }
            Input::ReadFailed { read, error } => {
                self.read_failed(Origin::Driver(read.id), *read, error);
            }
            Input::Catalog(catalog) => self.adopt(catalog),
            Input::Clearance(clearance) => self.learn_clearance(clearance),
            Input::OldCopy => {
                self.members
                    .distrust_store(&self.node, &mut self.desk, &mut self.groups);
            }
            Input::Announced { node, said } => self.members.announced(node, said),
            Input::Fitness { node, fitness } => {
                self.members.learn_fitness(node, fitness);
                self.members.share_fitness(&self.node, &mut self.groups);
            }
            Input::Detours(detours) => self.members.detours = detours,
        }
        self.take_inner();
        self.members.take_detours(&self.node, &mut self.desk);
    }

    pub(crate) fn peer(&mut self, from: NodeId, message: PeerMessage) {
        if self.poisoned || (self.members.is_full(&self.node) && is_stored(&message)) {
            return;
        }
        match message {
            PeerMessage::Raft { group, message } => self.raft_message(group, *message),
            PeerMessage::Forward {
                id,
                deadline_ms,
                request,
            } => {
                if !self.desk.is_new(from, id) {
                    return;
                }
                let origin = Origin::Peer(from, id);
                self.request(
                    Requester {
                        origin,
                        deadline_ns: self.node.now.after_ms(deadline_ms),
                    },
                    *request,
                );
            }
            PeerMessage::Forwarded { id, result } => {
                if let Some((waiter, result)) = self.desk.forwarded(&self.node, id, *result) {
                    self.conclude(waiter, result);
                }
            }
            PeerMessage::Replication {
                shard,
                from,
                to,
                reply_to,
                passed,
                body,
            } => {
                let arrived = Arrived {
                    from,
                    reply_to,
                    body,
                };
                self.replicated(shard, to, passed, arrived);
            }
            PeerMessage::RaftSnapshot { group, body } => {
                let (node, desk, local) =
                    (&self.node, &mut self.desk, self.groups.group_mut(group));
                if self.snapshots.take(node, desk, local, from, group, body) {
                    self.groups.active.insert(group);
                }
            }
            PeerMessage::Admission(message) => self.admission_message(from, message),
            PeerMessage::Detour(detour) => {
                if let Some((from, message)) =
                    self.members
                        .detoured(&self.node, &mut self.desk, from, detour)
                {
                    self.peer(from, message);
                }
            }
        }
    }

    /// A message between the groups of a shard in two zones: for the leader here, or on its way to the one elsewhere, once.
    fn replicated(&mut self, shard: ShardId, to: Side, passed: bool, arrived: Arrived) {
        let Some(record) = self.node.catalog.group_of(to.keyspace, shard, to.zone) else {
            self.mirrors
                .seed_asked(&self.node, &mut self.desk, shard, to, passed, arrived);
            return;
        };
        let group = record.id;
        if self.groups.group(group).is_some_and(Group::established) {
            if !(self.members.is_full(&self.node) && is_merged(&arrived.body)) {
                self.replication_arrived(group, arrived);
            }
            return;
        }
        let leader = self.desk.leader_elsewhere(&self.node, group);
        if let Some(leader) = leader.filter(|_| !passed) {
            let message = PeerMessage::Replication {
                shard,
                from: arrived.from,
                to,
                reply_to: arrived.reply_to,
                passed: true,
                body: arrived.body,
            };
            self.desk.out.messages.push((leader, message));
        }
    }

    fn raft_message(&mut self, id: GroupId, message: raft::eraftpb::Message) {
        let Some(group) = self.groups.group_mut(id) else {
            return;
        };
        if message.to != group.replica.0 {
            return;
        }
        let snapshot = message.msg_type == i32::from(raft::eraftpb::MessageType::MsgSnapshot);
        if snapshot && !group.is_past(&message) {
            self.desk
                .out
                .messages
                .extend(group.begin_install(message, self.node.now));
        } else {
            group.receive(message, &mut self.rng);
        }
        self.after_raft(id);
    }

    /// What must follow every call into a group's Raft.
    pub(crate) fn after_raft(&mut self, id: GroupId) {
        let Some(replica) = self.groups.all.get_mut(&id) else {
            return;
        };
        let group = &mut replica.group;
        if group.has_work() || group.download.has_pages() {
            self.groups.active.insert(id);
        }
        self.snapshots.note(group);
        let change = group.note_role(self.node.config.observe, &mut self.desk);
        replica.say_held(&self.node, &mut self.desk);
        if let Some(change) = change {
            self.lead_changed(id, change);
        }
    }

    fn replication_arrived(&mut self, id: GroupId, arrived: Arrived) {
        let views_left = self.views_left_for(&arrived.body);
        self.with_replication(id, |replication, proposer, context| {
            context.views_left = views_left;
            replication.replication_receive(proposer, arrived, context);
        });
        self.in_group(id, Replica::say_held);
    }

    /// Views that may still be opened, where one is asked for: all groups are counted for that.
    fn views_left_for(&self, asked: &Replication) -> usize {
        if !matches!(asked, Replication::CompareOpen { .. }) {
            return 0;
        }
        let open = self
            .groups
            .values()
            .map(|replica| replica.replication.views());
        let open = open.sum::<usize>().saturating_add(self.snapshots.len());
        VIEWS_MAX.saturating_sub(open)
    }

    /// Runs something of a group's replication.
    pub(crate) fn with_replication(
        &mut self,
        id: GroupId,
        act: impl FnOnce(&mut Replicator, &mut Proposer<'_>, &mut ReplicationContext<'_>),
    ) {
        let Some(replica) = self.groups.all.get_mut(&id) else {
            return;
        };
        let group = &mut replica.group;
        let mut context = ReplicationContext {
            now: self.node.now,
            is_certain: self.node.time_told.is_certain,
            stamped: self.node.stamped(),
            tombstones_through: replica.mirrored.mirrors_passed(group, &self.node.catalog),
            config: &self.node.config,
            catalog: &self.node.catalog,
            engine: &*self.node.engine,
            rng: &mut self.rng,
            out: &mut self.desk.out,
            views_left: 0,
            clears_left: self.clears_left,
        };
        act(
            &mut replica.replication,
            &mut group.proposer(),
            &mut context,
        );
        self.clears_left = context.clears_left;
        if group.queued() > 0 || !group.merges.is_empty() {
            self.groups.active.insert(id);
        }
    }

    /// A write failed: it may or may not be on disk, so nothing more is said or served (the store is poisoned).
    pub fn failed(&mut self, now: Now, out: &mut Outputs) {
        self.saying(now, out, Self::poison);
    }

    /// Whether the core has stopped for good, after a failed write or an entry that it could not apply. The driver must end the process.
    pub const fn is_poisoned(&self) -> bool {
        self.poisoned
    }

    pub(crate) fn poison(&mut self) {
        self.poisoned = true;
        self.writing.clear();
        self.store_ended();
    }

    /// Whether most nodes have agreed on the wall clock that this core is told; they have until this is called. While they have not,
    /// no version expires here.
    pub const fn clock_is_certain(&mut self, is_certain: bool) {
        self.node.time_told.is_certain = is_certain;
    }

    /// What new op ids are stamped with; told before each tick. Without that it is the wall clock.
    pub const fn stamps_are(&mut self, stamp_ms: u64) {
        self.node.time_told.issued_ms = stamp_ms;
    }
}
