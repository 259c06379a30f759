//! What a seed stands for: the size of the world, how bad its network, disks and clocks are, which faults it knows.
//!
//! Everything here is drawn before the first event, from a stream of its own. Seeds differ in kind, not only in timing:
//! each knows a subset of the faults and some of the bounds, so that rare machinery (anti-entropy, Raft snapshots,
//! eviction) is at work in many seeds and absent in many others.

mod changes;
mod options;
mod profiles;
mod retires;
mod surroundings;
mod topology;

use std::collections::BTreeSet;

use meridian_core::catalog::{Mode, Policy};
use meridian_core::config::{Bounds, PlantedBugs};

pub use options::{Alters, Options};
pub use profiles::{DiskProfile, FaultProfile, NetworkProfile, Wanted, WorkloadProfile};
pub use retires::{Loss, Retires};
pub use topology::Topology;

use crate::sim::nemesis::FaultKind;
use crate::sim::rng::{Draw, SEC, Streams};
use crate::sim::script::Script;
use changes::{
    draw_absent, draw_alters, draw_disk_looks, draw_expiry, draw_members, draw_old_disks,
    draw_only_disk, draw_snapshot, draw_sync,
};
use surroundings::{
    delays_ns, draw_bounds, draw_cores, draw_disk, draw_faults, draw_network, draw_times,
    draw_topology, draw_workload,
};

/// Share of seeds in which nodes are upgraded from the release before.
const MIXED_RELEASES_SHARE: f64 = 0.3;
/// Of the chance that single disks are lost where nodes come and go: one that leaves the seeds of `tests/members.rs` as they were.
const WIPE_STREAM: u64 = 28;
/// Share of seeds in which clients have caches.
const CACHES_SHARE: f64 = 0.2;
/// Share of seeds in which value files are damaged.
const CORRUPTION_SHARE: f64 = 0.3;
/// With nothing kept for caches, they would be told little but to forget everything.
const CACHED_WATCH_BYTES: u64 = 4 << 10;
/// Share of seeds in which a client makes backups.
const BACKUPS_SHARE: f64 = 0.5;
/// Several backups in every run, most of them increments.
const BACKUP_PAUSE_NS: u64 = 8 * SEC;
/// Share of seeds in which single nodes are cut off from other zones; and of those that end so.
const CUT_OFF_SHARE: f64 = 0.4;
/// Share of seeds in which disks run full.
const FILLED_SHARE: f64 = 0.3;

/// All that a seed stands for.
#[derive(Clone, Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is so or not, whatever the others"
)]
pub struct Scenario {
    /// The seed.
    pub seed: u64,
    /// The size of the world.
    pub topology: Topology,
    /// Cores of each node.
    pub cores: u32,
    /// Shards of the default keyspace.
    pub shards: u16,
    /// End of the phase of load and faults.
    pub duration_ns: u64,
    /// How long the world may take to settle once everything is healed.
    pub settle_ns: u64,
    /// The network.
    pub network: NetworkProfile,
    /// The disks.
    pub disk: DiskProfile,
    /// The clients.
    pub workload: WorkloadProfile,
    /// The faults.
    pub faults: FaultProfile,
    /// Bounds of the cores.
    pub bounds: Bounds,
    /// Bugs planted in every core.
    pub planted: PlantedBugs,
    /// How the keyspace is replicated at first.
    pub policy: Policy,
    /// How often an operator asks for another policy.
    pub alters: u32,
    /// How often an operator has a mirror promoted.
    pub promotions: u32,
    /// Some nodes begin with the release before, and are upgraded under way.
    pub mixed_releases: bool,
    /// Nodes come, drain and go.
    pub changes_members: bool,
    /// Disks are replaced one after the other, each as soon as the cluster says that every copy is there: how often that is looked at, in
    /// nanoseconds.
    pub disk_looks_ns: Option<u64>,
    /// The only node of a zone loses its disk: which, and when.
    pub loses_only_disk: Option<(usize, u64)>,
    /// A zone is lost for good, and retired.
    pub retires: Option<Retires>,
    /// Machines, from 0, that are not part of the cluster at first.
    pub absent: BTreeSet<usize>,
    /// A client makes backups, and the newest is restored at the end: how long it pauses at most between two, in nanoseconds.
    pub backup_pause_ns: Option<u64>,
    /// A client of each zone keeps what it has read until it is told of a change.
    pub has_caches: bool,
    /// Bytes of value files are flipped, on one node at a time.
    pub has_corruption: bool,
    /// A node is cut off from other zones until the world has settled with that.
    pub ends_cut_off: bool,
    /// Hours pass after the world has settled, and it is written to once more.
    pub hours_pass: bool,
    /// One way from zone to zone, in nanoseconds, by the zones from 0.
    pub delays_ns: Vec<Vec<u64>>,
    /// What goes wrong besides what the nemesis draws.
    pub script: Script,
}

impl Scenario {
    /// Whether all zones are one store, all the time: then all clients share the keys that belong to a zone otherwise.
    pub fn is_one_store(&self) -> bool {
        self.policy.mode == Mode::Sync && self.alters == 0
    }

    /// What `options.seed` stands for.
    #[expect(clippy::too_many_lines, reason = "each part of a world is drawn once")]
    pub fn draw(options: &Options) -> Self {
        let streams = Streams::new(options.seed);
        let mut rng = streams.stream("scenario", 0);
        let drawn = draw_topology(&mut rng).for_mode(options.mode);
        let mut members = streams.stream("scenario.members", 0);
        let topology = options.topology.unwrap_or(drawn);
        let (changes_members, topology) = draw_members(options, topology, &mut members);
        let mut bounds = draw_bounds(&mut streams.stream("scenario.bounds", 0));
        let by_seed = streams.stream("scenario.caches", 0).chance(CACHES_SHARE);
        let has_caches = options.caches.or(by_seed);
        if has_caches {
            bounds.watch_bytes = bounds.watch_bytes.max(CACHED_WATCH_BYTES);
        }
        let mut faults = draw_faults(&mut streams.stream("scenario.faults", 0), topology);
        if changes_members {
            let loses_disks = streams.stream("scenario.members", WIPE_STREAM).chance(0.2);
            faults.weigh(FaultKind::Wipe, if loses_disks { 4 } else { 0 });
        }
        if streams.stream("scenario.room", 0).chance(FILLED_SHARE) {
            faults.weigh(FaultKind::FillDisk, 3);
        }
        let mut cut_off = streams.stream("scenario.cut-off", 0);
        let ends_cut_off = cut_off.chance(CUT_OFF_SHARE);
        if cut_off.chance(CUT_OFF_SHARE) {
            faults.weigh(FaultKind::CutOffNode, 3);
        }
        let disk_looks_ns = draw_disk_looks(&mut streams.stream("scenario.disks", 0), topology);
        let keeps_disks = !changes_members && disk_looks_ns.is_none();
        draw_old_disks(streams, keeps_disks, &mut faults);
        let hours_pass = draw_times(&mut streams.stream("scenario.times", 0), &mut faults);
        let mut workload = draw_workload(&mut streams.stream("scenario.workload", 0), topology);
        let settle_ns = draw_expiry(streams, changes_members, &mut workload, &mut faults);
        let alters = draw_alters(options.alters, &mut streams.stream("scenario.alters", 0));
        let stays = alters == 0 && !changes_members && options.mode == Mode::Async;
        let loses_only_disk = draw_only_disk(
            options,
            topology,
            &mut streams.stream("scenario.only-disk", 0),
        );
        let mut rng_sync = streams.stream("scenario.sync", 0);
        let policy = match options.mode {
            Mode::Sync => draw_sync(&mut rng_sync, topology, &mut faults),
            Mode::Snapshot => draw_snapshot(&mut streams.stream("scenario.policy", 0)),
            Mode::Async => Policy::default(),
        };
        let is_calm = stays && keeps_disks;
        let retires = Retires::draw(
            options,
            topology,
            &mut streams.stream("scenario.retires", 0),
        );
        let retires = retires.filter(|_| is_calm);
        if retires.is_some() {
            // Whoever loses a disk beside a zone may have had the only copy of something.
            for kind in [FaultKind::Wipe, FaultKind::WipeZone, FaultKind::OldDisk] {
                faults.weigh(kind, 0);
            }
        }
        Self {
            seed: options.seed,
            topology,
            cores: draw_cores(&mut streams.stream("scenario.cores", 0)),
            shards: u16::try_from(rng.between(2, 5)).unwrap_or(2),
            duration_ns: options.seconds.saturating_mul(SEC),
            settle_ns,
            network: draw_network(&mut streams.stream("scenario.network", 0)),
            disk: draw_disk(&mut streams.stream("scenario.disk", 0)),
            workload,
            faults,
            bounds,
            planted: options.planted,
            policy,
            alters,
            promotions: match options.mode {
                Mode::Snapshot if topology.zones > 1 => draw_alters(
                    options.alters,
                    &mut streams.stream("scenario.promotions", 0),
                ),
                Mode::Snapshot | Mode::Sync | Mode::Async => 0,
            },
            mixed_releases: streams
                .stream("scenario.releases", 0)
                .chance(MIXED_RELEASES_SHARE)
                && retires.is_none(),
            changes_members: changes_members || retires.is_some(),
            absent: if changes_members {
                draw_absent(topology, &mut members)
            } else {
                BTreeSet::new()
            },
            disk_looks_ns,
            loses_only_disk: loses_only_disk.filter(|_| stays && retires.is_none()),
            retires,
            backup_pause_ns: options
                .backups
                .or(streams.stream("scenario.backups", 0).chance(BACKUPS_SHARE))
                .then_some(BACKUP_PAUSE_NS),
            has_caches,
            has_corruption: options.corruption.or(streams
                .stream("scenario.corruption", 0)
                .chance(CORRUPTION_SHARE)),
            ends_cut_off: ends_cut_off && retires.is_none(),
            hours_pass,
            delays_ns: delays_ns(topology),
            script: Script::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(seed: u64, topology: Option<Topology>) -> Options {
        Options {
            seed,
            seconds: 60,
            topology,
            mode: Mode::Async,
            alters: Alters::BySeed,
            members: Alters::Never,
            backups: Alters::Never,
            retires: Alters::Never,
            caches: Alters::Never,
            corruption: Alters::Never,
            planted: PlantedBugs::default(),
        }
    }

    #[test]
    fn seeds_reach_every_topology() {
        for wanted in [
            Topology::THREE_BY_ONE,
            Topology::THREE_BY_THREE,
            Topology::ONE_BY_THREE,
        ] {
            assert!(
                (0..100).any(|seed| Scenario::draw(&options(seed, None)).topology == wanted),
                "{wanted}"
            );
        }
    }

    #[test]
    fn a_topology_that_is_asked_for_overrides_the_seed_and_leaves_the_bounds() {
        let drawn = Scenario::draw(&options(5, None));
        let asked = Scenario::draw(&options(5, Some(Topology::ONE_BY_THREE)));
        assert_eq!(asked.topology, Topology::ONE_BY_THREE);
        assert_eq!(asked.bounds, drawn.bounds);
    }
}
