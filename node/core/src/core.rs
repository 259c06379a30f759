//! The [`Core`] type, a node's deterministic state machine: its components, and the entry points
//! through which the server or simulator passes it inputs.
//!
//! Request routing is in `requests`, periodic work is in `timers`, and the batch of disk writes for
//! each iteration of the event loop is built in `turn`.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_storage::{Engine, Read};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::api::fast_path::FastPathMessage;
use crate::api::inputs_outputs::{Input, OperatorNotice, Outputs};
use crate::api::link_delays::LinkDelays;
use crate::api::node_condition::UnhealthyNodes;
use crate::api::peer_message::{PeerMessage, ReplicationMessage};
use crate::api::request_origin::{RequestOrigin, Requester};
use crate::api::store_validity::StoreValidity;
use crate::catalog::Catalog;
use crate::catalog::users::Users;
use crate::config::CoreConfig;
use crate::consensus::Proposer;
use crate::consensus::commit_notify::PendingCommitNotices;
use crate::consensus::raft_snapshot::send::SnapshotSenders;
use crate::error::{Error, OpenError};
use crate::ids::{GroupId, KeyspaceId, NodeId, ReplicationEndpoint};
use crate::limits::VIEWS_MAX;
use crate::membership::bootstrap::StoreBootstrap;
use crate::membership::node_condition::{is_logged_by_leader, lacks_space_for};
use crate::membership::{Membership, floor};
use crate::mirror::Mirrors;
use crate::node_context::NodeContext;
use crate::pulses::PulseTable;
use crate::quorum_recovery::participant::RecoveryParticipant;
use crate::reads::get_rounds::GetRounds;
use crate::reads::levels::MultiZoneReads;
use crate::replica::Replica;
use crate::replica::groups::Groups;
use crate::replication::send_batching::SendBatcher;
use crate::replication::work_share::WorkShare;
use crate::replication::{InboundMessage, ReplicationContext, Replicator};
use crate::requests::reservations::Reservations;
use crate::store::record_cache::RecordCache;
use crate::time::Now;
use crate::time::cluster_clock::ClockBounds;
use crate::time::cluster_clock::DriverClockState;
use crate::tracker::RequestTracker;
use crate::transactions::attempts::CoordinatedAttempts;
use crate::transactions::views::ViewTable;
use crate::transactions::write_level::LevelWaits;

/// The deterministic state machine of a node. A node may run several cores, each of which owns
/// different shards.
pub struct Core {
    pub(crate) node: NodeContext,
    pub(crate) tracker: RequestTracker,
    pub(crate) groups: Groups,
    /// The views that this core is opening, or for which it holds a snapshot of one of its shards.
    pub(crate) views: ViewTable,
    /// The replication state of `snapshot` keyspaces: the cuts taken in the home zone, and the
    /// copies of them that this core keeps in other zones.
    pub(crate) mirrors: Mirrors,
    pub(crate) members: Membership,
    pub(crate) recovery: RecoveryParticipant,
    pub(crate) coordinations: CoordinatedAttempts,
    pub(crate) level_waits: LevelWaits,
    /// The queues of the clients that contend for a key.
    pub(crate) reservations: Reservations,
    pub(crate) zone_reads: MultiZoneReads,
    pub(crate) get_rounds: GetRounds,
    /// The Raft snapshots that followers are fetching from this core.
    pub(crate) snapshots: SnapshotSenders,
    /// The groups that wait for a background read or load.
    pub(crate) awaiting_background: BTreeSet<GroupId>,
    /// Schedules when Raft groups send their committed writes to other zones.
    pub(crate) send_batcher: SendBatcher,
    pub(crate) commit_notices: PendingCommitNotices,
    pub(crate) record_cache: RecordCache,
    pub(crate) rng: StdRng,
    /// The Raft groups that contributed to the batch of disk writes that is currently being
    /// written.
    pub(crate) groups_in_turn: Vec<GroupId>,
    /// The number of expired versions and tombstones that may still be cleaned up in this tick.
    pub(crate) cleanup_budget: usize,
    /// The number of keys that may still be added to unfinished indexes in this tick.
    pub(crate) index_budget: usize,
    /// The disk space that each group may use in this tick for members and zones that are behind.
    pub(crate) catch_up_bytes: u64,
    /// The work that each anti-entropy round may do at a time in this tick.
    pub(crate) anti_entropy_share: WorkShare,
    /// The storage key ranges of Raft groups that were removed from this node. The next batch of
    /// disk writes deletes them.
    pub(crate) ranges_to_delete: Vec<(Vec<u8>, Vec<u8>)>,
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
        // In a heartbeat, 0 stands for no boot id.
        let boot = rng.random::<u64>().max(1);
        let bootstrap = match config.core_index {
            0 => Some(StoreBootstrap::open(
                &*engine as &dyn Read,
                engine.synced_to(),
                &config,
                &mut rng,
            )?),
            _ => None,
        };
        let recovery = RecoveryParticipant::load(&*engine)?;
        let record_cache = RecordCache::with_capacity(config.bounds.record_cache_bytes);
        let mut core = Self {
            node: NodeContext {
                pulses: PulseTable::new(&config),
                config,
                engine,
                boot_id: boot,
                catalog: Arc::new(Catalog::default()),
                users: Arc::default(),
                routes: Arc::default(),
                link_delays: LinkDelays::default(),
                keyspace_bytes: Arc::default(),
                disk_conditions: UnhealthyNodes::new(),
                relayed_shortages: BTreeMap::new(),
                now,
                clock_state: DriverClockState::default(),
                read_error: Cell::default(),
            },
            tracker: RequestTracker::new(boot),
            rng,
            groups: Groups::default(),
            zone_reads: MultiZoneReads::default(),
            get_rounds: GetRounds::default(),
            send_batcher: SendBatcher::default(),
            commit_notices: PendingCommitNotices::default(),
            record_cache,
            groups_in_turn: Vec::new(),
            cleanup_budget: 0,
            anti_entropy_share: WorkShare::default(),
            index_budget: 0,
            catch_up_bytes: 0,
            snapshots: SnapshotSenders::default(),
            awaiting_background: BTreeSet::new(),
            ranges_to_delete: Vec::new(),
            poisoned: false,
            mirrors: Mirrors::default(),
            coordinations: CoordinatedAttempts::default(),
            level_waits: LevelWaits::default(),
            reservations: Reservations::default(),
            views: ViewTable::default(),
            members: Membership::new(bootstrap),
            recovery,
        };
        core.open_groups()?;
        core.members.init_store_validity(&core.node)?;
        core.members.init_upgrade_tracker(&core.node);
        // No peer is connected yet, so discard the outputs. The first ticks resend the ones that matter, except the
        // elections that sole voters have just won. The first call into the core reports those.
        let notices = std::mem::take(&mut core.tracker.out).notices.into_iter();
        let leaders = notices.filter(|notice| matches!(notice, OperatorNotice::Leader { .. }));
        core.tracker.out.notices = leaders.collect();
        core.tracker.take_internal_responses();
        Ok(core)
    }

    /// Returns this core's copy of the catalog. Its revision is 0 until the core has learned a
    /// catalog.
    pub fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.node.catalog)
    }

    /// Returns the users and roles for access control, as last loaded from disk or updated by core
    /// 0, which manages the cluster's metadata.
    pub fn users(&self) -> Arc<Users> {
        Arc::clone(&self.node.users)
    }

    /// Returns the largest op id timestamp that this core's shards have applied, or below which
    /// they reject op ids as too old. New op ids must get a later timestamp; see
    /// `time::op_id_clock`.
    pub fn max_op_id_stamp_ms(&self) -> u64 {
        self.node.max_op_id_stamp_ms()
    }

    /// Processes one input, such as a client request, a peer message or a timer tick.
    pub fn step(&mut self, now: Now, input: Input, out: &mut Outputs) {
        self.with_outputs(now, out, |core| core.handle_input(input));
    }

    /// Runs `action` with `out` installed as the core's output buffer, then reports any storage
    /// read error that occurred meanwhile.
    pub(crate) fn with_outputs<T>(
        &mut self,
        now: Now,
        out: &mut Outputs,
        action: impl FnOnce(&mut Self) -> T,
    ) -> T {
        self.node.now = now;
        out.notices.append(&mut self.tracker.out.notices);
        std::mem::swap(&mut self.tracker.out, out);
        let result = action(self);
        if let Some(error) = self.node.read_error.take() {
            self.tracker.out.report_read_error(&error);
        }
        std::mem::swap(&mut self.tracker.out, out);
        result
    }

    fn handle_input(&mut self, input: Input) {
        match input {
            // A tick could send state that was applied but could not be written.
            Input::Tick if self.poisoned => {}
            Input::Tick => self.tick(),
            Input::Peer { from, message } => self.handle_peer_message(from, message),
            Input::Request {
                id,
                deadline_ns,
                request,
            } => {
                let origin = RequestOrigin::Driver(id);
                if self.poisoned {
                    self.tracker.out.replies.push((id, Err(Error::Poisoned)));
                } else {
                    self.handle_request(
                        Requester {
                            origin,
                            deadline_ns,
                        },
                        request,
                    );
                }
            }
            Input::Gets { id, keyspace, gets } => self.queue_gets(id, keyspace, gets),
            Input::ReadFinished { read, result } => self.finish_read(*read, *result),
            Input::Catalog(catalog) => self.adopt_catalog(catalog),
            Input::StoreValidity(validity) => self.update_store_validity(validity),
            Input::StoreRolledBack => {
                self.members.mark_store_rolled_back(
                    &self.node,
                    &mut self.tracker,
                    &mut self.groups,
                );
            }
            Input::VersionAnnounced { node, announcement } => {
                let is_connected =
                    self.members
                        .record_announcement(self.node.now, node, announcement);
                self.members
                    .record_connection(node, is_connected, self.node.now);
                self.members
                    .update_peer_routes(&mut self.node, &mut self.tracker);
            }
            Input::NodeCondition { node, condition } => {
                self.node.record_disk_condition(node, condition);
                self.members.record_condition(node, condition);
                self.tracker.record_condition(node, condition);
                self.members.share_conditions(&self.node, &mut self.groups);
            }
            Input::PeerRoutes(routes) => self.tracker.set_routes(&mut self.node, routes),
        }
        self.drain_internal_responses();
        self.members.relay_outgoing(&self.node, &mut self.tracker);
    }

    pub(crate) fn handle_peer_message(&mut self, from: NodeId, message: PeerMessage) {
        if self.poisoned
            || self
                .recovery
                .is_fenced_off(&self.node, &self.groups, from, &message)
            || lacks_space_for(&self.node, &message)
            || (self.node.is_below_floor() && !floor::handles(&message))
        {
            return;
        }
        match message {
            PeerMessage::Raft { group, message } => self.handle_raft_message(group, *message),
            PeerMessage::Forward {
                id,
                deadline_ms,
                request,
            } => self.handle_forwarded(from, id, deadline_ms, *request),
            PeerMessage::ForwardResponse { id, result } => {
                if let Some((waiter, result)) =
                    self.tracker.on_forward_response(&self.node, id, *result)
                {
                    self.complete_waiter(waiter, result);
                }
            }
            PeerMessage::Replication {
                from,
                to,
                reply_to,
                forwarded: was_forwarded,
                body,
            } => {
                let incoming = InboundMessage {
                    from,
                    reply_to,
                    body,
                };
                self.route_replication(to, was_forwarded, incoming);
            }
            PeerMessage::RaftSnapshot { group, body } => {
                let (node, tracker, local) =
                    (&self.node, &mut self.tracker, self.groups.group_mut(group));
                if self
                    .snapshots
                    .handle_message(node, tracker, local, from, group, body)
                {
                    self.groups.active.insert(group);
                }
            }
            PeerMessage::FastPath { group, message } => self.handle_fast_path(group, *message),
            PeerMessage::Pulse(pulse) => self.tracker.on_pulse(&mut self.node, from, pulse),
            PeerMessage::Admission(message) => self.handle_bootstrap_message(from, message),
            PeerMessage::Relayed(relayed) => {
                if let Some((from, message)) =
                    self.members
                        .receive_relayed(&mut self.node, &mut self.tracker, from, relayed)
                {
                    self.handle_peer_message(from, message);
                }
            }
        }
    }

    /// Routes a replication message from a shard's group in another zone. The message is delivered
    /// if this core leads the receiving group, or has the view that it asks for. Otherwise it is
    /// forwarded to the leader, at most once.
    fn route_replication(
        &mut self,
        to: ReplicationEndpoint,
        was_forwarded: bool,
        incoming: InboundMessage,
    ) {
        let Some(record) = self.node.catalog.group_of(to.keyspace, to.shard, to.zone) else {
            self.mirrors.handle_seed_request(
                &self.node,
                &mut self.tracker,
                to,
                was_forwarded,
                incoming,
            );
            return;
        };
        let group = record.id;
        if self.groups.get(&group).is_some_and(|replica| {
            replica.group.has_committed_in_term()
                || replica.replication.has_view_for(&incoming.body)
        }) {
            let is_full = self.node.is_disk_full()
                || self
                    .groups
                    .group(group)
                    .is_some_and(|group| group.witness.blocks_writes(group.view()));
            // A paused group acts as if it were partitioned from its peers.
            let is_dropped = self.node.is_filling_paused(group)
                || (is_full && is_logged_by_leader(&incoming.body));
            if !is_dropped {
                self.deliver_replication(group, incoming);
            }
            return;
        }
        let leader = self.tracker.remote_leader(&self.node, group);
        if let Some(leader) = leader.filter(|_| !was_forwarded) {
            let message = PeerMessage::Replication {
                from: incoming.from,
                to,
                reply_to: incoming.reply_to,
                forwarded: true,
                body: incoming.body,
            };
            self.tracker.out.messages.push((leader, message));
        }
    }

    fn handle_fast_path(&mut self, id: GroupId, message: FastPathMessage) {
        let group = self.groups.group_mut(id);
        if group.is_some_and(|group| {
            group.receive_fast_path(&self.node, message, &mut self.tracker.out)
        }) {
            self.groups.active.insert(id);
        }
    }

    fn handle_raft_message(&mut self, id: GroupId, mut message: raft::eraftpb::Message) {
        let is_store_unchecked = self.store_validity() == StoreValidity::Checking;
        let Some(group) = self.groups.group_mut(id) else {
            return;
        };
        if message.to != group.replica.0 {
            return;
        }
        if !group.admit_message(&mut message, is_store_unchecked) {
            return self.after_raft(id);
        }
        group.record_for_suspension(&message, &self.node);
        let is_snapshot = message.msg_type == i32::from(raft::eraftpb::MessageType::MsgSnapshot);
        if is_snapshot && !group.is_witness() && !group.is_snapshot_obsolete(&message) {
            self.tracker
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
        self.groups.schedule.touch(replica);
        let group = &mut replica.group;
        if group.has_work() || (group.download.has_pages() && self.node.can_store_snapshot(id)) {
            self.groups.active.insert(id);
        }
        self.snapshots.record_request(group);
        if group.awaits_background() {
            self.awaiting_background.insert(id);
        }
        let change = group.detect_role_change(self.node.config.observe, &mut self.tracker);
        replica.respond_to_zone_waiters(&self.node, &mut self.tracker);
        if let Some(change) = change {
            self.on_role_change(id, change);
        }
    }

    fn deliver_replication(&mut self, id: GroupId, incoming: InboundMessage) {
        let views_left = self.view_budget_for(&incoming.body);
        self.with_replication(id, |replication, proposer, context| {
            context.views_left = views_left;
            replication.receive(proposer, incoming, context);
        });
        self.with_group(id, Replica::respond_to_zone_waiters);
    }

    /// Returns how many more storage views this core may open for anti-entropy. Counting the open
    /// ones visits all groups, so the result is 0 unless `message` asks to open one.
    fn view_budget_for(&self, message: &ReplicationMessage) -> usize {
        if !matches!(message, ReplicationMessage::AntiEntropyOpen { .. }) {
            return 0;
        }
        let open = self
            .groups
            .values()
            .map(|replica| replica.replication.open_view_count());
        let open = open.sum::<usize>().saturating_add(self.snapshots.len());
        VIEWS_MAX.saturating_sub(open)
    }

    /// Runs `action` on the cross-zone replication state of group `id`. If that queued work,
    /// schedules the group for the next iteration of the event loop.
    pub(crate) fn with_replication(
        &mut self,
        id: GroupId,
        action: impl FnOnce(&mut Replicator, &mut Proposer<'_>, &mut ReplicationContext<'_>),
    ) {
        let Some(replica) = self.groups.all.get_mut(&id) else {
            return;
        };
        self.groups.schedule.touch(replica);
        let group = &mut replica.group;
        let mut context = ReplicationContext {
            now: self.node.now,
            is_clock_certain: self.node.clock_state.is_certain(),
            stamped: self.node.op_id_time(),
            tombstones_through: replica
                .mirror_progress
                .min_mirrored_index(group, &self.node.catalog),
            config: &self.node.config,
            catalog: &self.node.catalog,
            routes: &self.node.routes,
            link_delays: &self.node.link_delays,
            short_of_space: self.node.nodes_short_of_space(),
            engine: &*self.node.engine,
            rng: &mut self.rng,
            out: &mut self.tracker.out,
            views_left: 0,
            cleanup_budget: self.cleanup_budget,
            catch_up_bytes: self.catch_up_bytes,
            anti_entropy_share: self.anti_entropy_share,
        };
        action(
            &mut replica.replication,
            &mut group.proposer(),
            &mut context,
        );
        self.cleanup_budget = context.cleanup_budget;
        if replica.replication.is_reading_pages() {
            self.awaiting_background.insert(id);
        }
        if group.queued_ops() > 0 || !group.merges.is_empty() {
            self.groups.active.insert(id);
        }
    }

    /// Stops the core permanently after a batch of disk writes has failed. The batch may or may not
    /// be on disk, so the core sends and serves nothing more.
    pub fn on_write_failed(&mut self, now: Now, out: &mut Outputs) {
        self.with_outputs(now, out, Self::poison);
    }

    /// Returns whether the core has stopped permanently, after a failed disk write or a Raft log
    /// entry that it could not apply. The caller must then end the process.
    pub const fn is_poisoned(&self) -> bool {
        self.poisoned
    }

    pub(crate) fn poison(&mut self) {
        self.poisoned = true;
        self.groups_in_turn.clear();
        self.cancel_all_waiters();
    }

    /// Sets the bounds of the wall clock time while no majority of nodes agrees on it. `None`, the initial
    /// value, means that the time that is passed to this core is the agreed one.
    pub const fn set_clock_bounds(&mut self, bounds: Option<ClockBounds>) {
        self.node.clock_state.unconfirmed = bounds;
    }

    /// Sets the sizes of the keyspaces that have a quota, by lineage. A core has only some of the shards, so
    /// the driver adds them up, and calls this before each tick.
    pub fn set_keyspace_bytes(&mut self, bytes: Arc<BTreeMap<KeyspaceId, u64>>) {
        self.node.keyspace_bytes = bytes;
    }

    /// Changes the size of the pages of Raft snapshots, for the simulator.
    #[cfg(feature = "injected-bugs")]
    pub const fn set_snapshot_page_bytes(&mut self, bytes: usize) {
        self.node.config.bounds.snapshot_page_bytes = bytes;
    }

    /// Sets the current delays of bulk traffic between zones. The driver calls this before each tick.
    pub fn set_link_delays(&mut self, delays: LinkDelays) {
        self.node.link_delays = delays;
    }

    /// Sets the timestamp that the node currently issues for new op ids. The server or simulator
    /// calls this before each tick. If it does not, the wall clock is used.
    pub const fn set_op_id_stamp(&mut self, stamp_ms: u64) {
        self.node.clock_state.issued_ms = stamp_ms;
    }
}
