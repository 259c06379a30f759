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

mod core_turns;
mod ids;

use std::collections::BTreeMap;
use std::sync::Arc;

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
use meridian_core::config::{CoreConfig, NodeSeed, TimingConfig};
use meridian_core::ids::{KeyspaceId, NodeId, ShardId};
use meridian_core::{Core, Error, Input, TurnBatch};
use meridian_storage::{Durability, Engine};
use rand::Rng;
use rand::rngs::SmallRng;

use crate::cluster_clock::SimClusterClock;
use crate::disk::SimDisk;
use crate::hardware_clock::NodeClock;
use crate::rng::{RandomDraws, RngStreams};
use crate::round_gets::RoundGets;
use crate::scenario::{DiskProfile, Scenario};
use crate::violation::{CheckerResult, Violation};
pub use core_turns::NextCoreStep;
pub use ids::{cluster_seed, next_node_id, node_id, node_index, zone_id};

/// The smallest page of a Raft snapshot after the faults have been healed.
const HEALED_PAGE_BYTES_MIN: usize = 4_096;

/// How long the cluster waits after its last node is upgraded before it raises the feature level.
const UPGRADE_WAIT_MS: u64 = 2_000;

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
    use crate::scenario::{RunOptions, ScenarioToggle, Topology};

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
