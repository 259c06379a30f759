//! A simulated node: an in-memory storage engine, clocks, and one or two cores, driven by the event
//! loop of `meridian_core`.
//!
//! As in the real server, a core handles nothing while its synced write is in progress, and its
//! inputs queue up. A crash may happen before or after the write, and may keep any part of the data
//! written since the last sync. The engine survives a crash, but the cores do not.
//!
//! If a turn needs a synced write, the checkers see the log entries that it applied only after that
//! write. An entry that a crash undoes never happened, and its log index may be reused for another
//! entry. An entry that survives the crash did happen, although the core never reported it (see
//! `take_recovered`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use az::SaturatingAs;
use meridian_causal::ZoneId;
use meridian_core::api::disk_speed::DiskSpeed;
use meridian_core::api::inputs_outputs::{Observation, ReleasedRead};
use meridian_core::api::link_delays::LinkDelays;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::replica_health::ReplicaHealth;
use meridian_core::api::request::ReadResult;
use meridian_core::catalog::feature_level::{FeatureLevel, VersionAnnouncement};
use meridian_core::catalog::users::Users;
use meridian_core::catalog::{Catalog, NodeRecord, Sharding};
use meridian_core::config::{ClusterSeed, CoreConfig, NodeSeed, TimingConfig, ZoneSeed};
use meridian_core::ids::{KeyspaceId, NodeId, ShardId};
use meridian_core::{Core, Error, Input, Outputs, TurnBatch};
use meridian_storage::{Durability, Engine};
use rand::Rng;
use rand::rngs::SmallRng;

use crate::cluster_clock::SimClusterClock;
use crate::disk::SimDisk;
use crate::hardware_clock::NodeClock;
use crate::rng::{RandomDraws, RngStreams};
use crate::round_gets::RoundGets;
use crate::scenario::{DiskProfile, Scenario, Topology};
use crate::violation::{CheckerResult, Violation};

/// The smallest page of a Raft snapshot after the faults have been healed.
const HEALED_PAGE_BYTES_MIN: usize = 4_096;

/// How long the cluster waits after its last node is upgraded before it raises the feature level.
const UPGRADE_WAIT_MS: u64 = 2_000;

/// The next step that the simulator must take for a core after running it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextCoreStep {
    /// The core has no work until its next input.
    Idle,
    /// The core must be driven again immediately.
    Continue,
    /// The core started a synced write, and must be called when the write completes after this many
    /// nanoseconds.
    Write(u64),
    /// The core must be stopped because its store failed.
    Stop,
}

/// One of a node's cores, with its queued inputs and its disk write in progress.
struct RunningCore {
    core: Core,
    inbox: Vec<Input>,
    gets: RoundGets,
    pending_write: Option<PendingSyncedWrite>,
    in_turn: bool,
    /// Whether a wakeup is already scheduled for the time that the core requested.
    has_wakeup: bool,
}

/// The write batch of one iteration of a core's event loop, while it is being synced to disk.
struct PendingSyncedWrite {
    turn: TurnBatch,
    /// The events that report to the checkers which log entries the core applied. They are held
    /// back until the write completes.
    applied: Vec<Observation>,
}

/// A write batch that reached the storage engine, but whose result the core never learned, because
/// of a crash or a disk error.
struct UnconfirmedBatch {
    /// The batch has survived a crash if [`Engine::synced_to`] is at least this afterwards.
    position: u64,
    applied: Vec<Observation>,
}

/// One simulated machine, with its disk, clocks and cores.
pub struct SimNode {
    /// The node's id in the cluster.
    pub id: NodeId,
    /// The node's zone.
    pub zone: ZoneId,
    /// The node's disk, whose contents survive crashes.
    pub disk: SimDisk,
    /// The source of the time that the node's cores use.
    pub clock: SimClusterClock,
    /// The number of times that the node has started. An event scheduled for an earlier boot is
    /// ignored.
    pub boot: u64,
    /// The factor by which the disk is slower than normal.
    pub disk_slowdown: u64,
    /// The node's measurements of its disk.
    pub disk_speed: DiskSpeed,
    /// The virtual time at which the node measures its disk again.
    pub disk_probe_due: u64,
    /// The extra delay for the next synced write.
    pub stall_ns: u64,
    /// Whether the node's disk has enough free space, is low on space, or is full.
    pub condition: NodeCondition,
    /// The health (such as a full disk or damaged data) that each other node has reported since
    /// this node started, by node index.
    pub peer_conditions: BTreeMap<usize, NodeCondition>,
    config: CoreConfig,
    slots: Vec<RunningCore>,
    unconfirmed: Vec<UnconfirmedBatch>,
    /// The events for the checkers about log entries whose write survived the last power loss,
    /// although it was never confirmed to the core.
    recovered: Vec<Observation>,
    /// The disk that is not installed, if the node's disk was ever replaced, with the value of
    /// `recovered` that belongs to that disk.
    spare: Option<(SimDisk, Vec<Observation>)>,
    has_stale_disk: bool,
    disk_profile: DiskProfile,
    has_get_rounds: bool,
    disk_rng: SmallRng,
    crash_rng: SmallRng,
    entropy_rng: SmallRng,
}

/// Returns the contents of the cluster file (the initial list of zones and nodes) for `topology`.
/// It omits the nodes in `absent`, which are not members yet.
pub fn cluster_seed(topology: Topology, absent: &BTreeSet<usize>) -> ClusterSeed {
    let zones = (1..=topology.zones).map(|zone| ZoneSeed {
        id: ZoneId(zone),
        name: format!("zone-{zone}"),
        is_witness: false,
    });
    let present = (0..topology.nodes()).filter(|node| !absent.contains(node));
    let nodes = present.map(|node| NodeSeed {
        id: node_id(node),
        name: format!("n{}", node + 1),
        zone: zone_id(topology.zone_of(node)),
        addr: format!("n{}:1", node + 1),
        peer_addr: format!("n{}:2", node + 1),
    });
    ClusterSeed {
        cluster: "simulated".to_string(),
        zones: zones.collect(),
        nodes: nodes.collect(),
    }
}

/// Returns the initial id of the node with the given index.
pub fn node_id(node: usize) -> NodeId {
    NodeId(node.saturating_as::<u64>().saturating_add(1))
}

/// The difference between successive ids of one machine. A machine gets a new id each time it
/// rejoins the cluster.
const NODE_ID_STRIDE: u64 = 1_000;

/// Returns the index of the machine that has the node id `id`.
pub fn node_index(id: NodeId) -> usize {
    (id.0.saturating_sub(1) % NODE_ID_STRIDE).saturating_as::<usize>()
}

/// Returns the next id for the machine with index `node`. `last` is the greatest id assigned so
/// far.
pub fn next_node_id(node: usize, last: NodeId) -> NodeId {
    let first = node_id(node).0;
    let ids = (first..).step_by(usize::try_from(NODE_ID_STRIDE).unwrap_or(1));
    let next = ids.into_iter().find(|id| *id > last.0);
    NodeId(next.unwrap_or(u64::MAX))
}

/// Returns the id of the zone with the given zero-based index.
pub fn zone_id(zone: usize) -> ZoneId {
    ZoneId((zone + 1).saturating_as::<u16>())
}

impl SimNode {
    /// Passes the current delays of bulk traffic to the node's cores.
    pub fn set_link_delays(&mut self, delays: &LinkDelays) {
        for slot in &mut self.slots {
            slot.core.set_link_delays(delays.clone());
        }
    }

    /// Passes the sizes of the keyspaces, by lineage, to the node's cores.
    pub fn set_keyspace_bytes(&mut self, bytes: BTreeMap<KeyspaceId, u64>) {
        let bytes = Arc::new(bytes);
        for slot in &mut self.slots {
            slot.core.set_keyspace_bytes(Arc::clone(&bytes));
        }
    }

    /// Ends the fault of tiny pages, which prolongs Raft snapshots so that other faults can meet them. It limits a
    /// transfer to a few kB/s, with which no replica could overtake the writes.
    pub fn widen_snapshot_pages(&mut self) {
        let bytes = &mut self.config.bounds.snapshot_page_bytes;
        *bytes = HEALED_PAGE_BYTES_MIN.max(*bytes);
        for slot in &mut self.slots {
            slot.core.set_snapshot_page_bytes(*bytes);
        }
    }

    /// Returns whether a core waits for a synced write.
    pub fn is_writing(&self, core: usize) -> bool {
        self.slots
            .get(core)
            .is_some_and(|slot| slot.pending_write.is_some())
    }

    /// Checks the expensive invariants of the cores that are between two turns. They must just have had a tick.
    pub fn audit(&self, now: u64) -> CheckerResult {
        let mut idle = self
            .slots
            .iter()
            .filter(|slot| !slot.in_turn && slot.inbox.is_empty());
        let audited = idle.try_for_each(|slot| slot.core.audit());
        audited
            .map_err(|problem| Violation::new("audit", now, format!("node {}: {problem}", self.id)))
    }

    /// Creates a node with an empty disk. The node is not started yet.
    pub fn new(node: usize, scenario: &Scenario, streams: RngStreams) -> Self {
        let index = u64::try_from(node).unwrap_or(0);
        let id = node_id(node);
        let mut seed = cluster_seed(scenario.topology, &scenario.absent);
        if let Some(zone) = scenario
            .witness_zone
            .and_then(|zone| seed.zones.get_mut(zone))
        {
            zone.is_witness = true;
        }
        let config = CoreConfig {
            node: id,
            seed,
            is_joining: false,
            core_index: 0,
            core_count: scenario.cores,
            entropy: [0; 32],
            default_shards: scenario.shards,
            default_policy: scenario.policy.clone(),
            timing: TimingConfig {
                upgrade_wait_ms: UPGRADE_WAIT_MS,
                ..TimingConfig::default()
            },
            bounds: scenario.bounds,
            announcement: VersionAnnouncement::default(),
            observe: true,
            injected_bugs: scenario.injected_bugs,
        };
        Self {
            id,
            zone: zone_id(scenario.topology.zone_of(node)),
            disk: SimDisk::new(scenario.injected_bugs),
            clock: SimClusterClock::new(
                id,
                scenario.topology.nodes(),
                NodeClock::new(&scenario.faults, streams.stream("clock", index)),
                scenario.injected_bugs,
            ),
            boot: 0,
            disk_slowdown: 1,
            disk_speed: DiskSpeed::default(),
            disk_probe_due: 0,
            stall_ns: 0,
            condition: NodeCondition::default(),
            peer_conditions: BTreeMap::new(),
            config,
            slots: Vec::new(),
            unconfirmed: Vec::new(),
            recovered: Vec::new(),
            spare: None,
            has_stale_disk: false,
            disk_profile: scenario.disk,
            has_get_rounds: scenario.has_get_rounds,
            disk_rng: streams.stream("disk", index),
            crash_rng: streams.stream("crash", index),
            entropy_rng: streams.stream("entropy", index),
        }
    }

    /// Creates a node that was added to an existing cluster, given its index, its node id and its
    /// number of earlier boots.
    pub fn new_joiner(
        node: usize,
        id: NodeId,
        boot: u64,
        scenario: &Scenario,
        catalog: &Catalog,
    ) -> Self {
        let streams = RngStreams::new(scenario.seed ^ id.0);
        let mut machine = Self::new(node, scenario, streams);
        (machine.id, machine.boot) = (id, boot);
        machine.clock = SimClusterClock::new(
            id,
            catalog.nodes.len(),
            NodeClock::new(&scenario.faults, streams.stream("clock", id.0)),
            scenario.injected_bugs,
        );
        machine.config.node = id;
        machine.configure_join(catalog);
        machine
    }

    /// Configures the node to join the cluster at its next start, using the members in `catalog`
    /// instead of a cluster file.
    fn configure_join(&mut self, catalog: &Catalog) {
        let seed = |(id, record): (&NodeId, &NodeRecord)| NodeSeed {
            id: *id,
            name: record.name.clone(),
            zone: record.zone,
            addr: record.addr.clone(),
            peer_addr: record.peer_addr.clone(),
        };
        self.config.is_joining = true;
        self.config.seed.nodes = catalog.nodes.iter().map(seed).collect();
    }

    /// Replaces the disk of a node in an existing cluster with an empty one.
    ///
    /// If the node's cluster file names no other remaining member, the node is configured to join
    /// instead. With that file it would bootstrap a second cluster, or wait forever.
    pub fn lose_disk(&mut self, catalog: &Catalog) {
        self.wipe();
        let is_other = |seed: &NodeSeed| seed.id != self.id && catalog.nodes.contains_key(&seed.id);
        if !self.config.seed.nodes.iter().any(is_other) && catalog.nodes.len() > 1 {
            self.configure_join(catalog);
        }
    }

    /// Returns whether the node joins an existing cluster instead of bootstrapping one.
    pub const fn is_joiner(&self) -> bool {
        self.config.is_joining
    }

    /// Returns whether the node is running.
    pub const fn is_up(&self) -> bool {
        !self.slots.is_empty()
    }

    /// Returns the newest feature level that the node's software release supports.
    pub const fn feature_level(&self) -> FeatureLevel {
        self.config.announcement.level
    }

    /// Makes the node, from its next start, run a software release that supports formats and
    /// messages up to feature level `level`.
    pub const fn set_feature_level(&mut self, level: FeatureLevel) {
        self.config.announcement.level = level;
    }

    /// Returns the number of running cores, which is 0 while the node is down.
    pub const fn core_count(&self) -> usize {
        self.slots.len()
    }

    /// Executes a read against storage, after one of the node's cores has cleared it to be served.
    pub fn serve_read(
        &self,
        core: usize,
        released: &ReleasedRead,
        sharding: Sharding,
    ) -> Result<ReadResult, Error> {
        match self.slots.get(core) {
            Some(slot) => slot.core.serve_released_read(released, sharding),
            None => released.serve(self.disk.engine().as_ref(), sharding),
        }
    }

    /// Returns the leader of a shard, if this node has a replica of the shard and knows the leader.
    pub fn leader_of(&self, keyspace: KeyspaceId, shard: ShardId) -> Option<NodeId> {
        let mut cores = self.slots.iter();
        cores.find_map(|slot| slot.core.shard_leader(keyspace, shard))
    }

    /// Returns the node's catalog, or `None` while the node is down.
    pub fn catalog(&self) -> Option<Arc<Catalog>> {
        self.slots.first().map(|slot| slot.core.catalog())
    }

    /// Returns the users and roles that the node enforces, or `None` while the node is down.
    pub fn users(&self) -> Option<Arc<Users>> {
        self.slots.first().map(|slot| slot.core.users())
    }

    /// Returns the combined replica health that the node's cores report, or `None` while the node
    /// is down.
    pub fn replica_health(&self) -> Option<ReplicaHealth> {
        let reports = self.slots.iter().map(|slot| slot.core.replica_health());
        reports.reduce(ReplicaHealth::merge)
    }

    /// Returns the tick interval of the node's cores, in nanoseconds.
    pub const fn tick_ns(&self) -> u64 {
        self.config.timing.tick_ms * crate::rng::MS
    }

    /// Starts the node from the current contents of its disk.
    pub fn start(&mut self, virtual_ns: u64) -> Result<(), String> {
        self.boot += 1;
        self.peer_conditions.clear();
        self.clock.reboot(virtual_ns);
        let now = self.clock.now(virtual_ns);
        for core_index in 0..self.config.core_count {
            let mut config = CoreConfig {
                core_index,
                ..self.config.clone()
            };
            self.entropy_rng.fill(&mut config.entropy);
            let engine: Arc<dyn Engine> = Arc::clone(self.disk.engine()) as Arc<dyn Engine>;
            let core = Core::open(config, engine, now).map_err(|error| {
                self.slots.clear();
                format!("{error:?}")
            })?;
            self.clock
                .observe_stamp(virtual_ns, core.max_op_id_stamp_ms());
            self.slots.push(RunningCore {
                core,
                inbox: Vec::new(),
                gets: RoundGets::default(),
                pending_write: None,
                in_turn: false,
                has_wakeup: false,
            });
        }
        Ok(())
    }

    /// Simulates a power loss. Returns the number of batches that were lost.
    pub fn crash(&mut self) -> usize {
        for slot in std::mem::take(&mut self.slots) {
            let reaches_disk = self.crash_rng.chance(0.5);
            if let Some(PendingSyncedWrite { turn, applied }) =
                slot.pending_write.filter(|_| reaches_disk)
            {
                // The core never learns the result of this write, so only the disk's contents
                // matter. A failed write would also be a crash.
                let position = self.disk.position_of(&turn.batch);
                // Write to the engine directly, to skip the background work, which would sync the batch.
                drop(self.disk.engine().write(&turn.batch, Durability::Buffered));
                self.record_unconfirmed(position, applied);
            }
        }

        let lost = self.disk.crash(&mut self.crash_rng);
        let kept = self.disk.engine().synced_to();
        let unconfirmed = std::mem::take(&mut self.unconfirmed).into_iter();
        let on_disk = unconfirmed.filter(|batch| batch.position <= kept);
        self.recovered
            .extend(on_disk.flat_map(|batch| batch.applied));
        lost
    }

    /// Records that a write batch was passed to the storage engine and that the core that produced
    /// it will not learn whether it was written.
    fn record_unconfirmed(&mut self, position: Option<u64>, applied: Vec<Observation>) {
        if let Some(position) = position {
            self.unconfirmed
                .push(UnconfirmedBatch { position, applied });
        }
    }

    /// Takes the events for the checkers about log entries that were applied and reached the disk
    /// before the last crash, but were never reported because their write was not confirmed.
    pub fn take_recovered(&mut self) -> Vec<Observation> {
        std::mem::take(&mut self.recovered)
    }

    /// Replaces the disk with an empty one, and keeps the old disk so that `swap_disks` can
    /// reinstall it.
    pub fn wipe(&mut self) {
        let disk = std::mem::replace(&mut self.disk, SimDisk::new(self.config.injected_bugs));
        self.spare = Some((disk, std::mem::take(&mut self.recovered)));
        self.has_stale_disk = false;
    }

    /// Returns whether the node's original disk is installed instead of the newest one.
    pub const fn has_stale_disk(&self) -> bool {
        self.has_stale_disk
    }

    /// Swaps the installed disk with the node's other disk, if its disk was ever replaced.
    pub fn swap_disks(&mut self) {
        if let Some((disk, recovered)) = &mut self.spare {
            std::mem::swap(&mut self.disk, disk);
            std::mem::swap(&mut self.recovered, recovered);
            self.has_stale_disk = !self.has_stale_disk;
        }
    }

    /// Undoes the injected corruption of the value log files, on the installed disk and on any disk
    /// that was taken out.
    pub fn restore_value_files(&self) {
        self.disk.restore_value_files();
        if let Some((disk, _)) = &self.spare {
            disk.restore_value_files();
        }
    }

    /// Makes the next write fail with an unknown outcome.
    pub fn fail_next_write(&self) {
        self.disk.fail_next_write();
    }

    /// Returns whether a write has failed. If so, nothing can be read from the disk until the next
    /// start.
    pub fn has_failed(&self) -> bool {
        self.disk.engine().view().is_err()
    }

    /// Queues an input for a core. Returns true if the core can handle it immediately.
    pub fn push(&mut self, core: usize, input: Input) -> bool {
        let Some(slot) = self.slots.get_mut(core) else {
            return false;
        };
        slot.inbox.push(input);
        slot.pending_write.is_none()
    }

    /// Returns the delay after which an idle core must be driven even if it receives no input. Each
    /// wakeup is returned only once.
    pub fn wake_after_ns(&mut self, core: usize, virtual_ns: u64) -> Option<u64> {
        let now = self.clock.now(virtual_ns);
        let is_idle = |slot: &&mut RunningCore| !slot.has_wakeup && slot.pending_write.is_none();
        let slot = self.slots.get_mut(core).filter(is_idle)?;
        let at_ns = slot.core.next_wakeup_ns()?;
        slot.has_wakeup = true;
        Some(at_ns.saturating_sub(now.mono_ns).max(1))
    }

    /// Records that the wakeup returned by `wake_after_ns` has fired.
    pub fn on_wakeup(&mut self, core: usize) {
        if let Some(slot) = self.slots.get_mut(core) {
            slot.has_wakeup = false;
        }
    }

    /// Advances a core by one step: passes it any queued inputs, and then writes or starts to sync
    /// the batch that it produces.
    pub fn advance(&mut self, core: usize, virtual_ns: u64, out: &mut Outputs) -> NextCoreStep {
        let now = self.clock.now(virtual_ns);
        let Some(slot) = self.slots.get_mut(core) else {
            return NextCoreStep::Idle;
        };
        if slot.pending_write.is_some() {
            return NextCoreStep::Idle;
        }
        if !slot.in_turn {
            slot.core.set_clock_bounds(self.clock.bounds(virtual_ns));
            slot.core.set_op_id_stamp(self.clock.stamp_ms(virtual_ns));
            for input in std::mem::take(&mut slot.gets.unserved) {
                slot.core.step(now, input, out);
            }
            for input in slot.inbox.drain(..) {
                let input = if self.has_get_rounds {
                    slot.gets.convert(input)
                } else {
                    input
                };
                slot.core.step(now, input, out);
            }
            slot.in_turn = true;
        }
        let before = out.observations.len();
        let turn = slot.core.turn(now, out);
        slot.gets.collect(out);
        let Some(turn) = turn else {
            if slot.core.is_poisoned() {
                // Nothing from this turn is written or sent.
                out.observations.truncate(before);
                out.messages.clear();
                return NextCoreStep::Stop;
            }
            slot.in_turn = false;
            return if slot.inbox.is_empty() && slot.gets.unserved.is_empty() {
                NextCoreStep::Idle
            } else {
                NextCoreStep::Continue
            };
        };
        match turn.durability {
            Durability::Synced => {
                let applied = out.observations.split_off(before);
                slot.pending_write = Some(PendingSyncedWrite { turn, applied });
                NextCoreStep::Write(self.draw_sync_ns())
            }
            Durability::Buffered => self.write(core, virtual_ns, turn, Vec::new(), out),
        }
    }

    /// Completes the synced write that a core has in progress.
    pub fn finish_write(
        &mut self,
        core: usize,
        virtual_ns: u64,
        out: &mut Outputs,
    ) -> NextCoreStep {
        let Some(PendingSyncedWrite { turn, applied }) = self
            .slots
            .get_mut(core)
            .and_then(|slot| slot.pending_write.take())
        else {
            return NextCoreStep::Idle;
        };
        self.write(core, virtual_ns, turn, applied, out)
    }

    fn write(
        &mut self,
        core: usize,
        virtual_ns: u64,
        turn: TurnBatch,
        applied: Vec<Observation>,
        out: &mut Outputs,
    ) -> NextCoreStep {
        let now = self.clock.now(virtual_ns);
        let position = self.disk.position_of(&turn.batch);
        let result = self.disk.write(&turn.batch, turn.durability);
        let Some(slot) = self.slots.get_mut(core) else {
            return NextCoreStep::Idle;
        };
        if result.is_err() {
            slot.core.on_write_failed(now, out);
            self.record_unconfirmed(position, applied);
            return NextCoreStep::Stop;
        }
        out.observations.extend(applied);
        slot.core.on_batch_written(now, out);
        slot.gets.collect(out);
        self.clock
            .observe_stamp(virtual_ns, slot.core.max_op_id_stamp_ms());
        NextCoreStep::Continue
    }

    /// Returns the mean duration of a synced write, without stalls.
    pub const fn mean_sync_ns(&self) -> u64 {
        self.disk_profile
            .sync_ns_min
            .midpoint(self.disk_profile.sync_ns_max)
            * self.disk_slowdown
    }

    fn draw_sync_ns(&mut self) -> u64 {
        let mut sync = self
            .disk_rng
            .between(self.disk_profile.sync_ns_min, self.disk_profile.sync_ns_max)
            * self.disk_slowdown;
        if self.disk_rng.chance(self.disk_profile.stall_rate) {
            sync += self.disk_rng.between(0, self.disk_profile.stall_ns_max);
        }
        sync + std::mem::take(&mut self.stall_ns)
    }
}

impl std::fmt::Debug for SimNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SimNode")
            .field("id", &self.id)
            .field("boot", &self.boot)
            .field("up", &self.is_up())
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use meridian_core::catalog::Mode;

    use super::*;
    use crate::scenario::{RunOptions, ScenarioToggle};

    /// Returns whether the first of three nodes joins after a disk loss, if `members` remain.
    fn joins_among(members: [usize; 3]) -> bool {
        let options = RunOptions {
            topology: Some(Topology::ONE_BY_THREE),
            members: ScenarioToggle::Never,
            ..RunOptions::plain(1, 1, Mode::Async)
        };
        let mut node = SimNode::new(0, &Scenario::draw(&options), RngStreams::new(1));
        let record = NodeRecord {
            name: String::new(),
            zone: zone_id(0),
            addr: String::new(),
            peer_addr: String::new(),
            store: None,
            generation: 0,
        };
        let nodes = members
            .map(|member| (node_id(member), record.clone()))
            .into();

        node.lose_disk(&Catalog {
            nodes,
            ..Catalog::default()
        });
        node.is_joiner()
    }

    #[test]
    fn wiped_node_joins_through_the_current_members_once_its_first_peers_have_left() {
        assert!(!joins_among([0, 1, 7]));
        assert!(joins_among([0, 7, 8]));
    }
}
