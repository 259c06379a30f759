//! The [`Core`] type: its components, and the entry points through which the driver passes inputs.
//!
//! Request routing is in `requests`, periodic work is in `timers`, and the batch that a turn writes
//! is built in `turn`.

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

/// The state machine of a node. A node may run several cores, each of which owns different shards.
pub struct Core {
    pub(crate) node: Node,
    pub(crate) desk: Desk,
    pub(crate) groups: Groups,
    /// The views that this core is opening, or for which it has pinned a shard.
    pub(crate) views: Views,
    /// The cuts of `snapshot` keyspaces, and the generations that this core mirrors.
    pub(crate) mirrors: Mirrors,
    pub(crate) members: Members,
    pub(crate) coordinations: Coordinations,
    pub(crate) zone_reads: ZoneReads,
    /// The Raft snapshots that followers are fetching from this core.
    pub(crate) snapshots: Snapshots,
    /// Schedules when groups send their effects to other zones.
    pub(crate) rhythm: Rhythm,
    pub(crate) untold: Untold,
    pub(crate) records: RecordCache,
    pub(crate) rng: StdRng,
    /// The groups that take part in the turn whose batch is being written.
    pub(crate) writing: Vec<GroupId>,
    /// The number of expired versions and tombstones that may still be cleaned up in this tick.
    pub(crate) clears_left: usize,
    /// The key ranges of removed groups, which the next turn deletes.
    pub(crate) dropped: Vec<(Vec<u8>, Vec<u8>)>,
    /// Whether the core has stopped serving permanently, for example because a write failed.
    pub(crate) poisoned: bool,
}

impl Core {
    /// Opens a core on the state that is stored in `engine`.
    ///
    /// # Errors
    /// Fails if the store belongs to another node or cannot be read, or if the configuration is
    /// invalid.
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
        // No peer is connected yet, so discard the outputs. The first ticks resend the ones that
        // matter.
        core.desk.out = Outputs::default();
        core.desk.take_inner();
        Ok(core)
    }

    /// Returns this core's copy of the catalog. Its revision is 0 until the core has learned a
    /// catalog.
    pub fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.node.catalog)
    }

    /// Returns the users and roles that core 0 loaded from disk or has published since.
    pub fn users(&self) -> Arc<Users> {
        Arc::clone(&self.node.users)
    }

    /// Returns the largest op id stamp that this core's shards have applied or use as their floor.
    /// See `time::op_id_clock`.
    pub fn stamp_ms(&self) -> u64 {
        self.node.stamp_ms()
    }

    /// Processes one input.
    pub fn step(&mut self, now: Now, input: Input, out: &mut Outputs) {
        self.saying(now, out, |core| core.take_input(input));
    }

    /// Runs `action` with `out` installed as the core's output buffer, then reports any read error
    /// that was recorded meanwhile.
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
            // A tick could send state that was applied but could not be written.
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

    /// Routes a replication message from a shard's group in another zone. The message is delivered
    /// if this core leads the receiving group. Otherwise it is forwarded to the leader, at most
    /// once.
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

    /// Processes the work and role changes that Raft has produced. Must follow every call into a
    /// group's Raft node.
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

    /// Returns how many more views this core may open. Counting visits all groups, so the result is
    /// 0 unless `message` requests a view.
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

    /// Runs `action` on the replicator of group `id`, and activates the group if that queued work.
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

    /// Poisons the core after a turn's batch could not be written. The batch may or may not be on
    /// disk, so the core sends and serves nothing more.
    pub fn failed(&mut self, now: Now, out: &mut Outputs) {
        self.saying(now, out, Self::poison);
    }

    /// Returns whether the core has stopped permanently, after a failed write or an entry that it
    /// could not apply. The driver must then end the process.
    pub const fn is_poisoned(&self) -> bool {
        self.poisoned
    }

    pub(crate) fn poison(&mut self) {
        self.poisoned = true;
        self.writing.clear();
        self.store_ended();
    }

    /// Sets whether a majority of nodes agrees on the wall clock time that is passed to this core.
    /// The initial value is `true`. While it is `false`, no version expires on this core.
    pub const fn clock_is_certain(&mut self, is_certain: bool) {
        self.node.time_told.is_certain = is_certain;
    }

    /// Sets the current stamp for new op ids. The driver calls this before each tick. If it does
    /// not, the wall clock is used.
    pub const fn stamps_are(&mut self, stamp_ms: u64) {
        self.node.time_told.issued_ms = stamp_ms;
    }
}
