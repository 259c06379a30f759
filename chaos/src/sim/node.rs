//! A simulated machine: an engine in memory, clocks, and one or two cores driven by the loop of `meridian_core`.
//!
//! While a synced write is under way a core handles nothing: its inputs wait, as they do in the shell. A crash may fall
//! before the write, after it, or keep any part of what was written since the last sync; the engine survives, the
//! cores do not.
//!
//! What a core has applied in a synced turn counts for checkers once that is written: what a crash undoes never was, and its
//! place in the log may go to something else. What it keeps was, though the core never said so (`take_kept`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_causal::ZoneId;
use meridian_core::api::copies::Copies;
use meridian_core::api::fitness::Fitness;
use meridian_core::api::output::{Observation, ReleasedRead};
use meridian_core::api::request::Answer;
use meridian_core::catalog::level::{Announcement, Level};
use meridian_core::catalog::users::Users;
use meridian_core::catalog::{Catalog, NodeRecord};
use meridian_core::config::{ClusterSeed, CoreConfig, NodeSeed, Timing, ZoneSeed};
use meridian_core::ids::{KeyspaceId, NodeId, ShardId};
use meridian_core::{Core, Error, Input, Outputs, Turn};
use meridian_storage::{Durability, Engine, StorageError};
use rand::Rng;
use rand::rngs::SmallRng;

use crate::sim::clock::NodeClock;
use crate::sim::disk::SimDisk;
use crate::sim::rng::{Draw, Streams};
use crate::sim::scenario::{DiskProfile, Scenario, Topology};
use crate::sim::times::Times;

/// How long a cluster waits with a new feature level after its last node is new.
const UPGRADE_WAIT_MS: u64 = 2_000;

/// What a core wants next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Nothing until the next input.
    Idle,
    /// To go on at once.
    Again,
    /// To be called again when its write is done, after this many nanoseconds.
    Write(u64),
    /// To be stopped: its store failed.
    Stop,
}

/// One core and what waits for it.
struct Slot {
    core: Core,
    inbox: Vec<Input>,
    writing: Option<Writing>,
    turning: bool,
    /// It will be driven at the time at which its core wants that.
    wakes: bool,
}

/// A turn that is being written.
struct Writing {
    turn: Turn,
    /// What the core has applied in it.
    applied: Vec<Observation>,
}

/// A batch of which the core never heard that it is written.
struct Unsure {
    /// It is kept by a crash that keeps so many batches.
    place: usize,
    applied: Vec<Observation>,
}

/// A machine of the simulated world.
pub struct SimNode {
    /// Its id in the cluster.
    pub id: NodeId,
    /// Its zone.
    pub zone: ZoneId,
    /// What its disk holds, which survives crashes.
    pub disk: SimDisk,
    /// The time that it goes by.
    pub clock: Times,
    /// Counts its starts: an event meant for an earlier start is void.
    pub boot: u64,
    /// Its disk is this many times slower than it should be.
    pub slow: u64,
    /// Its next synced write takes this much longer.
    pub stall_ns: u64,
    /// How full its disk is.
    pub fitness: Fitness,
    /// What other machines have said of theirs since it started.
    pub heard: BTreeMap<usize, Fitness>,
    config: CoreConfig,
    slots: Vec<Slot>,
    unsure: Vec<Unsure>,
    /// What the disk held on to of that when the power went.
    kept: Vec<Observation>,
    /// The disk that is not in, of two that the node has had, with the same of it.
    spare: Option<(SimDisk, Vec<Observation>)>,
    has_old_disk: bool,
    disk_profile: DiskProfile,
    disk_rng: SmallRng,
    crash_rng: SmallRng,
    entropy_rng: SmallRng,
}

/// The cluster file of a topology, of which some machines are not part yet.
pub fn cluster_seed(topology: Topology, absent: &BTreeSet<usize>) -> ClusterSeed {
    let zones = (1..=topology.zones).map(|zone| ZoneSeed {
        id: ZoneId(zone),
        name: format!("zone-{zone}"),
    });
    let there = (0..topology.nodes()).filter(|node| !absent.contains(node));
    let nodes = there.map(|node| NodeSeed {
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

/// The id of the node at a position.
pub fn node_id(node: usize) -> NodeId {
    NodeId(u64::try_from(node).unwrap_or(u64::MAX).saturating_add(1))
}

/// Ids of one machine are so far apart, when it comes again and again.
const IDS_APART: u64 = 1_000;

/// The position of a node id.
pub fn node_index(id: NodeId) -> usize {
    usize::try_from(id.0.saturating_sub(1) % IDS_APART).unwrap_or(usize::MAX)
}

/// The next id of the machine at a position, where `last` is the greatest that was given.
pub fn next_id_at(node: usize, last: NodeId) -> NodeId {
    let first = node_id(node).0;
    let ids = (first..).step_by(usize::try_from(IDS_APART).unwrap_or(1));
    let next = ids.into_iter().find(|id| *id > last.0);
    NodeId(next.unwrap_or(u64::MAX))
}

/// The id of the zone at a position.
pub fn zone_id(zone: usize) -> ZoneId {
    ZoneId(u16::try_from(zone + 1).unwrap_or(u16::MAX))
}

impl SimNode {
    /// A machine with an empty disk, not started yet.
    pub fn new(node: usize, scenario: &Scenario, streams: Streams) -> Self {
        let index = u64::try_from(node).unwrap_or(0);
        let id = node_id(node);
        let config = CoreConfig {
            node: id,
            seed: cluster_seed(scenario.topology, &scenario.absent),
            joins: false,
            core_index: 0,
            core_count: scenario.cores,
            entropy: [0; 32],
            default_shards: scenario.shards,
            default_policy: scenario.policy.clone(),
            timing: Timing {
                upgrade_wait_ms: UPGRADE_WAIT_MS,
                ..Timing::default()
            },
            bounds: scenario.bounds,
            announcement: Announcement::default(),
            observe: true,
            planted: scenario.planted,
        };
        Self {
            id,
            zone: zone_id(scenario.topology.zone_of(node)),
            disk: SimDisk::new(scenario.planted),
            clock: Times::new(
                id,
                scenario.topology.nodes(),
                NodeClock::new(&scenario.faults, streams.stream("clock", index)),
                scenario.planted,
            ),
            boot: 0,
            slow: 1,
            stall_ns: 0,
            fitness: Fitness::default(),
            heard: BTreeMap::new(),
            config,
            slots: Vec::new(),
            unsure: Vec::new(),
            kept: Vec::new(),
            spare: None,
            has_old_disk: false,
            disk_profile: scenario.disk,
            disk_rng: streams.stream("disk", index),
            crash_rng: streams.stream("crash", index),
            entropy_rng: streams.stream("entropy", index),
        }
    }

    /// A machine that was added to the cluster: at this position, as this node, with this number of starts behind it.
    pub fn joining(
        node: usize,
        id: NodeId,
        boot: u64,
        scenario: &Scenario,
        catalog: &Catalog,
    ) -> Self {
        let streams = Streams::new(scenario.seed ^ id.0);
        let mut machine = Self::new(node, scenario, streams);
        (machine.id, machine.boot) = (id, boot);
        machine.clock = Times::new(
            id,
            catalog.nodes.len(),
            NodeClock::new(&scenario.faults, streams.stream("clock", id.0)),
            scenario.planted,
        );
        machine.config.node = id;
        machine.join(catalog);
        machine
    }

    /// Its next start is that of a node which joins: with what the cluster tells it, and not with a cluster file.
    fn join(&mut self, catalog: &Catalog) {
        let seed = |(id, record): (&NodeId, &NodeRecord)| NodeSeed {
            id: *id,
            name: record.name.clone(),
            zone: record.zone,
            addr: record.addr.clone(),
            peer_addr: record.peer_addr.clone(),
        };
        self.config.joins = true;
        self.config.seed.nodes = catalog.nodes.iter().map(seed).collect();
    }

    /// The disk is replaced where the cluster is there already. By a cluster file that names nobody else who is still there it would
    /// found another cluster, or wait for ever.
    pub fn lose_disk(&mut self, catalog: &Catalog) {
        self.wipe();
        let is_other = |seed: &NodeSeed| seed.id != self.id && catalog.nodes.contains_key(&seed.id);
        if !self.config.seed.nodes.iter().any(is_other) && catalog.nodes.len() > 1 {
            self.join(catalog);
        }
    }

    /// Whether it came to a cluster that was there.
    pub const fn joins(&self) -> bool {
        self.config.joins
    }

    /// Whether it runs.
    pub const fn is_up(&self) -> bool {
        !self.slots.is_empty()
    }

    /// The newest feature level that its release knows.
    pub const fn level(&self) -> Level {
        self.config.announcement.level
    }

    /// Its next start is of a release that knows this one.
    pub const fn set_level(&mut self, level: Level) {
        self.config.announcement.level = level;
    }

    /// Number of its cores while it runs.
    pub const fn cores(&self) -> usize {
        self.slots.len()
    }

    /// Serves a read that one of its cores has released.
    pub fn read_released(
        &self,
        core: usize,
        released: &ReleasedRead,
        shards: u16,
    ) -> Result<Answer, Error> {
        match self.slots.get(core) {
            Some(slot) => slot.core.read_released(released, shards),
            None => released.serve(self.disk.engine().as_ref(), shards),
        }
    }

    /// Who leads a shard, if this node has it and knows.
    pub fn leader_of(&self, keyspace: KeyspaceId, shard: ShardId) -> Option<NodeId> {
        let mut cores = self.slots.iter();
        cores.find_map(|slot| slot.core.leader_of(keyspace, shard))
    }

    /// The catalog it has while it runs.
    pub fn catalog(&self) -> Option<Arc<Catalog>> {
        self.slots.first().map(|slot| slot.core.catalog())
    }

    /// Users and roles as it goes by them while it runs.
    pub fn users(&self) -> Option<Arc<Users>> {
        self.slots.first().map(|slot| slot.core.users())
    }

    /// What its cores say of copies of shards while it runs.
    pub fn copies(&self) -> Option<Copies> {
        let said = self.slots.iter().map(|slot| slot.core.copies());
        said.reduce(Copies::and)
    }

    /// How often its cores want a tick, in nanoseconds.
    pub const fn tick_ns(&self) -> u64 {
        self.config.timing.tick_ms * crate::sim::rng::MS
    }

    /// Starts the machine on whatever its disk holds.
    pub fn start(&mut self, virtual_ns: u64) -> Result<(), String> {
        self.boot += 1;
        self.heard.clear();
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
            self.clock.saw_stamp(virtual_ns, core.stamp_ms());
            self.slots.push(Slot {
                core,
                inbox: Vec::new(),
                writing: None,
                turning: false,
                wakes: false,
            });
        }
        Ok(())
    }

    /// The power goes. Gives the number of batches that were lost.
    pub fn crash(&mut self) -> usize {
        for slot in std::mem::take(&mut self.slots) {
            let reaches_disk = self.crash_rng.chance(0.5);
            if let Some(Writing { turn, applied }) = slot.writing.filter(|_| reaches_disk) {
                // The core never hears of it; only what is on the disk counts. A failure would be a crash too.
                let before = self.disk.unsynced();
                // No file is collected after it: that would sync it, and places among what is not synced would say nothing.
                drop(self.disk.engine().write(&turn.batch, Durability::Buffered));
                self.is_unsure(before, applied);
            }
        }
        let unsynced = self.disk.unsynced();
        let keep = match self.crash_rng.between(0, 4) {
            0 => 0,
            1 => unsynced,
            _ => self.crash_rng.index(unsynced + 1),
        };
        let kept = if self.crash_rng.chance(0.2) {
            // The last one is torn, though some behind it may be whole.
            self.disk.crash_scattered(|place| place + 1 != keep)
        } else {
            self.disk.crash(keep);
            keep
        };
        let unsure = std::mem::take(&mut self.unsure).into_iter();
        let on_disk = unsure.filter(|batch| batch.place <= kept);
        self.kept.extend(on_disk.flat_map(|batch| batch.applied));
        unsynced - keep
    }

    /// A batch was given to the engine that had so many not synced, and the core will not hear whether it is written.
    fn is_unsure(&mut self, before: usize, applied: Vec<Observation>) {
        let place = self.disk.unsynced();
        if place > before {
            self.unsure.push(Unsure { place, applied });
        }
    }

    /// What the cores of the last start had applied and written without knowing it.
    pub fn take_kept(&mut self) -> Vec<Observation> {
        std::mem::take(&mut self.kept)
    }

    /// The disk is replaced by an empty one, and lies about.
    pub fn wipe(&mut self) {
        let disk = std::mem::replace(&mut self.disk, SimDisk::new(self.config.planted));
        self.spare = Some((disk, std::mem::take(&mut self.kept)));
        self.has_old_disk = false;
    }

    /// Whether the first of its disks is in, and not the newest.
    pub const fn has_old_disk(&self) -> bool {
        self.has_old_disk
    }

    /// Exchanges the disk that is in for the other one, if there is one.
    pub fn swap_disks(&mut self) {
        if let Some((disk, kept)) = &mut self.spare {
            std::mem::swap(&mut self.disk, disk);
            std::mem::swap(&mut self.kept, kept);
            self.has_old_disk = !self.has_old_disk;
        }
    }

    /// Undoes the damage to the value files of both its disks.
    pub fn restore_value_files(&self) {
        self.disk.restore_value_files();
        if let Some((disk, _)) = &self.spare {
            disk.restore_value_files();
        }
    }

    /// The next write fails with an unknown outcome.
    pub fn fail_next_write(&self) {
        self.disk.fail_next_write(StorageError::Io {
            detail: "injected".to_string(),
        });
    }

    /// A write has failed: nothing is read before the next start.
    pub fn has_failed(&self) -> bool {
        self.disk.engine().view().is_err()
    }

    /// Hands an input to a core; true when the core is free to take it at once.
    pub fn push(&mut self, core: usize, input: Input) -> bool {
        let Some(slot) = self.slots.get_mut(core) else {
            return false;
        };
        slot.inbox.push(input);
        slot.writing.is_none()
    }

    /// How long until an idle core wants to be driven although nothing comes in; told once.
    pub fn wake_after_ns(&mut self, core: usize, virtual_ns: u64) -> Option<u64> {
        let now = self.clock.now(virtual_ns);
        let idle = |slot: &&mut Slot| !slot.wakes && slot.writing.is_none();
        let slot = self.slots.get_mut(core).filter(idle)?;
        let at_ns = slot.core.wakes_at_ns()?;
        slot.wakes = true;
        Some(at_ns.saturating_sub(now.mono_ns).max(1))
    }

    /// That time has come.
    pub fn wakes(&mut self, core: usize) {
        if let Some(slot) = self.slots.get_mut(core) {
            slot.wakes = false;
        }
    }

    /// One round of a core's loop: the inputs at hand, or one turn.
    pub fn advance(&mut self, core: usize, virtual_ns: u64, out: &mut Outputs) -> Next {
        let now = self.clock.now(virtual_ns);
        let Some(slot) = self.slots.get_mut(core) else {
            return Next::Idle;
        };
        if slot.writing.is_some() {
            return Next::Idle;
        }
        if !slot.turning {
            slot.core.clock_is_certain(self.clock.is_certain());
            slot.core.stamps_are(self.clock.stamp_ms(virtual_ns));
            for input in slot.inbox.drain(..) {
                slot.core.step(now, input, out);
            }
            slot.turning = true;
        }
        let before = out.observations.len();
        let Some(turn) = slot.core.turn(now, out) else {
            if slot.core.is_poisoned() {
                // Nothing of this turn is written or sent.
                out.observations.truncate(before);
                out.messages.clear();
                return Next::Stop;
            }
            slot.turning = false;
            return if slot.inbox.is_empty() {
                Next::Idle
            } else {
                Next::Again
            };
        };
        match turn.durability {
            Durability::Synced => {
                let seen = out.observations.split_off(before);
                let (stages, applied) = seen.into_iter().partition(is_stage);
                out.observations.extend::<Vec<_>>(stages);
                slot.writing = Some(Writing { turn, applied });
                Next::Write(self.sync_ns())
            }
            Durability::Buffered => self.write(core, virtual_ns, turn, Vec::new(), out),
        }
    }

    /// The synced write of a core is done.
    pub fn written(&mut self, core: usize, virtual_ns: u64, out: &mut Outputs) -> Next {
        let Some(Writing { turn, applied }) = self
            .slots
            .get_mut(core)
            .and_then(|slot| slot.writing.take())
        else {
            return Next::Idle;
        };
        self.write(core, virtual_ns, turn, applied, out)
    }

    fn write(
        &mut self,
        core: usize,
        virtual_ns: u64,
        turn: Turn,
        applied: Vec<Observation>,
        out: &mut Outputs,
    ) -> Next {
        let now = self.clock.now(virtual_ns);
        let before = self.disk.unsynced();
        let written = self.disk.write(&turn.batch, turn.durability);
        let Some(slot) = self.slots.get_mut(core) else {
            return Next::Idle;
        };
        if written.is_err() {
            slot.core.failed(now, out);
            self.is_unsure(before, applied);
            return Next::Stop;
        }
        out.observations.extend(applied);
        slot.core.wrote(now, out);
        self.clock.saw_stamp(virtual_ns, slot.core.stamp_ms());
        Next::Again
    }

    fn sync_ns(&mut self) -> u64 {
        let mut sync = self
            .disk_rng
            .between(self.disk_profile.sync_ns_min, self.disk_profile.sync_ns_max)
            * self.slow;
        if self.disk_rng.chance(self.disk_profile.stall) {
            sync += self.disk_rng.between(0, self.disk_profile.stall_ns_max);
        }
        sync + std::mem::take(&mut self.stall_ns)
    }
}

/// Stages are dying points, not facts.
const fn is_stage(observation: &Observation) -> bool {
    matches!(observation, Observation::Stage { .. })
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
