//! The scenario that a seed determines: the cluster size, the quality of the network, disks and
//! clocks, and the enabled faults.
//!
//! The scenario is drawn before the first event, from its own random streams. Seeds differ in kind
//! and not only in timing: each seed enables a subset of the faults and tightens some of the
//! resource limits. Rarely used mechanisms (anti-entropy, Raft snapshots, eviction) are therefore
//! active in many seeds and absent in many others.

mod cluster_changes;
mod disaster;
mod environment;
mod node_deaths;
mod options;
mod profiles;
mod steady;
mod topology;
pub mod unmet_toggles;
mod witness;
mod zone_retirement;

use std::collections::BTreeSet;

use meridian_core::catalog::wan_settings::ReadLeases;
use meridian_core::catalog::{Mode, Policy};
use meridian_core::config::{ConfigurableLimits, InjectedBugs};

pub use node_deaths::NodeDeaths;
pub use options::{RunOptions, ScenarioKind, ScenarioToggle};
pub use profiles::{DiskProfile, FaultProfile, NetworkProfile, OperationMix, WorkloadProfile};
pub use topology::Topology;
pub use unmet_toggles::unmet_toggles;
pub use zone_retirement::{ZoneFailure, ZoneRetirement};

use crate::fault_script::FaultScript;
use crate::nemesis::FaultKind;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use cluster_changes::{
    draw_absent, draw_alters, draw_disk_poll_ns, draw_expiry, draw_members, draw_snapshot_policy,
    draw_sole_disk_loss, draw_stale_disks, draw_sync_policy,
};
use environment::{
    draw_bounds, draw_cores, draw_disk, draw_faults, draw_network, draw_time_faults, draw_topology,
    draw_workload, zone_delays_ns,
};
use node_deaths::draw_deaths;

/// The additional time to converge in a run in which nodes die, for marking, replacing and removing
/// a node.
const DEATHS_SETTLE_NS: u64 = 30 * SEC;
/// Of the runs in which nodes die, the fraction in which nodes are also damaged and rebuilt.
const REBUILDS_SHARE: f64 = 0.7;
/// The fraction of seeds in which nodes are upgraded from the previous release.
const MIXED_VERSIONS_SHARE: f64 = 0.3;
/// The index of the random stream that decides whether single disks are lost in a run with
/// membership changes. The value is chosen so that the seeds in `tests/integration/membership.rs`
/// are unaffected.
const WIPE_STREAM: u64 = 28;
/// The fraction of seeds in which clients have caches.
const CACHES_SHARE: f64 = 0.2;
/// The fraction of seeds that have an optional client feature.
const FEATURE_SHARE: f64 = 0.25;
/// The fraction of seeds in which gets are served by the round.
const GET_ROUNDS_SHARE: f64 = 0.4;
/// The fraction of seeds in which value log files (which store large values) are corrupted.
const CORRUPTION_SHARE: f64 = 0.3;
/// The minimum bytes of recent writes that each shard retains for watchers, in a run with client
/// caches. Without any such history, almost every invalidation would make a cache discard all of
/// its entries.
const CACHE_WATCH_BYTES_MIN: u64 = 4 << 10;
/// The fraction of seeds in which a client takes backups.
const BACKUPS_SHARE: f64 = 0.5;
/// The maximum pause between two backups. It allows several backups in every run, most of them
/// incremental.
const BACKUP_PAUSE_NS: u64 = 8 * SEC;
/// The fraction of seeds in which single nodes are partitioned from other zones. It is also the
/// fraction of seeds that end with such a partition.
const PARTIAL_PARTITION_SHARE: f64 = 0.5;
/// The fraction of seeds in which disks fill up.
const DISK_FULL_SHARE: f64 = 0.5;
/// The fraction of seeds with WAN faults and settings.
const WAN_FAULTS_SHARE: f64 = 0.6;
/// The fraction of seeds whose faults may end early.
const EARLY_END_SHARE: f64 = 0.75;
/// Fraction of runs in which a disk loses the synced end of its journal. It takes the place of a wipe.
const LOST_TAIL_SHARE: f64 = 0.4;

/// Fraction of the runs with backups that destroy a disk during the restore.
const RESTORE_LOSS_SHARE: f64 = 0.5;

/// The fraction of seeds with a size quota.
const QUOTA_SHARE: f64 = 0.15;
/// The error in a clock's rate that read leases tolerate, in parts per million.
const LEASE_DRIFT_PPM_MAX: u64 = 50_000;

/// The complete configuration of a run, as determined by its seed and options.
#[derive(Clone, Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is so or not, whatever the others"
)]
pub struct Scenario {
    /// The seed of the run.
    pub seed: u64,
    /// The size of the cluster.
    pub topology: Topology,
    /// The index of the zone that is a witness, if there is one. It is the last zone.
    pub witness_zone: Option<usize>,
    /// The number of cores per node.
    pub cores: u32,
    /// The number of shards of the default keyspace.
    pub shards: u16,
    /// The time at which the phase of load and faults ends.
    pub duration_ns: u64,
    /// How long the cluster may take to converge after all faults are healed.
    pub settle_ns: u64,
    /// The behavior of the network.
    pub network: NetworkProfile,
    /// The behavior of the disks.
    pub disk: DiskProfile,
    /// The behavior of the clients.
    pub workload: WorkloadProfile,
    /// The enabled faults and their frequency.
    pub faults: FaultProfile,
    /// The resource limits of every node, such as the maximum size of a Raft log.
    pub bounds: ConfigurableLimits,
    /// The deliberate bugs that are enabled on every node, to verify that the checkers detect them.
    pub injected_bugs: InjectedBugs,
    /// The initial replication policy of the keyspace.
    pub policy: Policy,
    /// The number of times that an operator requests a new replication policy for the keyspace.
    pub alters: u32,
    /// The number of times that an operator requests a split of the shards.
    pub splits: u32,
    /// The number of times that an operator promotes a mirror.
    pub promotions: u32,
    /// Whether some nodes start on the previous release and are upgraded during the run.
    pub mixed_versions: bool,

    /// Whether nodes are added, drained and removed.
    pub changes_members: bool,
    /// If set, disks are replaced one after the other, each as soon as the cluster reports that all
    /// replicas are complete. The value is the interval at which that report is polled, in
    /// nanoseconds.
    pub disk_poll_ns: Option<u64>,
    /// If set, the only node of a zone loses its disk. The values are the index of the node and the
    /// time.
    pub sole_disk_loss: Option<(usize, u64)>,
    /// The time from which a disk may lose the synced end of its journal.
    pub lost_tail_ns: Option<u64>,
    /// Whether a disk is destroyed while the latest backup is restored.
    pub loses_disk_in_restore: bool,
    /// If set, a zone is permanently lost, and an operator then retires it.
    pub retirement: Option<ZoneRetirement>,
    /// If set, nodes stay down for so long that the cluster replaces them.
    pub deaths: Option<NodeDeaths>,
    /// The zero-based indexes of the machines that are not initially members of the cluster.
    pub absent: BTreeSet<usize>,
    /// If set, a client takes backups, and the newest one is restored at the end. The value is the
    /// maximum pause between two backups, in nanoseconds.
    pub backup_pause_ns: Option<u64>,
    /// Whether each zone has clients, one per shard, that cache their reads until they receive an
    /// invalidation.
    pub has_caches: bool,
    /// Whether the nodes serve linearizable gets by the round.
    pub has_get_rounds: bool,
    /// Decides [`Self::has_feature`].
    pub features: ScenarioToggle,
    /// Whether the keyspace of `workloads::strict_zones` lacks that setting, which tests its checker.
    pub omits_strict_zones: bool,
    /// Whether bytes in value log files are flipped, on one node at a time.
    pub has_corruption: bool,
    /// Whether the faults and setting changes of `workloads::faults::wan` occur.
    pub has_wan_faults: bool,
    /// The read leases that the operator requests first, once the keyspace is `sync`.
    pub read_leases: ReadLeases,
    /// Whether one node stays partitioned from other zones at the end, until the cluster has
    /// converged despite the partition.
    pub ends_partitioned: bool,
    /// Whether all clocks jump ahead by several idle hours after the cluster has converged,
    /// followed by another round of writes.
    pub skips_hours_at_end: bool,
    /// Whether the run has no faults, and must come to rest.
    pub is_steady: bool,
    /// Whether an aimed fault may be the last one, which shortens `duration_ns`.
    pub may_end_early: bool,
    /// Whether the keyspace has a size quota, which is exceeded at times.
    pub has_quota: bool,
    /// The one-way delay between each pair of zones, in nanoseconds, by zero-based zone index.
    pub delays_ns: Vec<Vec<u64>>,
    /// Faults that occur at fixed times. It is empty unless a fault-injection experiment specifies
    /// them.
    pub script: FaultScript,
}

impl Scenario {
    /// Returns whether all zones act as one linearizable store for the entire run. If so, all
    /// clients share the keys that would otherwise belong to one zone.
    pub fn is_globally_consistent(&self) -> bool {
        self.policy.mode == Mode::Sync && self.alters == 0
    }

    /// Returns whether an operator adds, drains and removes nodes.
    pub fn has_member_requests(&self) -> bool {
        let has_only_deaths = self.deaths.is_some_and(|plan| !plan.with_member_changes);
        self.changes_members && self.retirement.is_none() && !has_only_deaths
    }

    /// Returns whether values are damaged permanently, so that nodes are rebuilt.
    pub fn has_rebuilds(&self) -> bool {
        self.deaths.is_some_and(|plan| plan.with_rebuilds)
    }

    /// Returns whether `node` is in the zone that fails permanently.
    pub fn is_in_lost_zone(&self, node: usize) -> bool {
        self.retirement
            .is_some_and(|plan| plan.zone == self.topology.zone_of(node))
    }

    /// Returns whether an experiment specifies the load, so that only key-value and transaction clients run.
    pub const fn is_experiment(&self) -> bool {
        !self.script.is_empty() || self.workload.mix.is_some()
    }

    /// Returns whether the run has the optional client feature `name`, which the seed draws separately from the others.
    pub fn has_feature(&self, name: &str) -> bool {
        let by_seed = RngStreams::new(self.seed)
            .stream(name, u64::MAX)
            .chance(FEATURE_SHARE);
        self.features.resolve(by_seed) && !self.is_experiment()
    }

    /// Returns whether `node` is in the witness zone.
    pub fn is_witness(&self, node: usize) -> bool {
        self.witness_zone == Some(self.topology.zone_of(node))
    }

    /// Returns the topology without the witness zone.
    pub fn data_topology(&self) -> Topology {
        Topology {
            zones: self.topology.zones - u16::from(self.witness_zone.is_some()),
            ..self.topology
        }
    }

    /// Generates the scenario for `options.seed`.
    pub fn draw(options: &RunOptions) -> Self {
        match options.kind {
            ScenarioKind::Ordinary => {
                let mut scenario = Self::draw_ordinary(options);
                if scenario.has_feature("collections") {
                    scenario.injected_bugs.tiny_collections = meridian_storage::BugSwitch::ON;
                }
                if scenario.has_feature("indexes") {
                    scenario.bounds.index_build_keys = 4 << (scenario.seed % 4);
                }
                if scenario.has_caches && scenario.has_feature("history") {
                    scenario.bounds.watch_bytes = ConfigurableLimits::default().watch_bytes;
                }
                if steady::is_steady(options) {
                    steady::without_faults(scenario)
                } else {
                    scenario
                }
            }
            ScenarioKind::Witness => witness::with_witness(Self::draw_ordinary(&RunOptions {
                mode: Mode::Sync,
                ..*options
            })),
            ScenarioKind::Disaster => disaster::draw(options),
            ScenarioKind::CatchUp | ScenarioKind::Idle | ScenarioKind::ZoneLoss => {
                let is_large = RngStreams::new(options.seed)
                    .stream("scenario.catch-up", 0)
                    .chance(0.3);
                let by_seed = if is_large {
                    Topology::THREE_BY_THREE
                } else {
                    Topology::THREE_BY_ONE
                };
                Self::draw_ordinary(&RunOptions {
                    topology: Some(options.topology.unwrap_or(by_seed).for_mode(Mode::Sync)),
                    members: ScenarioToggle::Never,
                    deaths: ScenarioToggle::Never,
                    ..*options
                })
            }
            // A `sync` default keyspace would prevent the retirement of a zone.
            ScenarioKind::Feed => Self::draw(&RunOptions {
                kind: ScenarioKind::ZoneLoss,
                mode: Mode::Async,
                ..*options
            }),
            ScenarioKind::Collections => {
                let mut scenario = Self::draw_ordinary(options);
                scenario.injected_bugs.tiny_collections = meridian_storage::BugSwitch::ON;
                scenario
            }
        }
    }

    #[expect(clippy::too_many_lines, reason = "each part of a world is drawn once")]
    fn draw_ordinary(options: &RunOptions) -> Self {
        let streams = RngStreams::new(options.seed);
        let mut rng = streams.stream("scenario", 0);
        let seed_topology = draw_topology(&mut rng).for_mode(options.mode);
        let mut members_rng = streams.stream("scenario.members", 0);
        let deaths = draw_deaths(
            options,
            seed_topology,
            &mut streams.stream("scenario.deaths", 0),
        );
        let topology = deaths.map_or(seed_topology, |(_, larger)| larger);
        let topology = options.topology.unwrap_or(topology);
        let (with_member_changes, topology) = draw_members(options, topology, &mut members_rng);
        let deaths = deaths.map(|(dead_after_ms, _)| NodeDeaths {
            dead_after_ms,
            with_member_changes,
            with_rebuilds: !with_member_changes
                && streams
                    .stream("scenario.rebuilds", 0)
                    .chance(REBUILDS_SHARE),
            withholds_copies: false,
        });
        let changes_members = with_member_changes || deaths.is_some();
        let mut bounds = draw_bounds(&mut streams.stream("scenario.bounds", 0));
        let by_seed = streams.stream("scenario.caches", 0).chance(CACHES_SHARE);
        let has_caches = options.caches.resolve(by_seed);
        if has_caches {
            bounds.watch_bytes = bounds.watch_bytes.max(CACHE_WATCH_BYTES_MIN);
        }
        let mut faults = draw_faults(&mut streams.stream("scenario.faults", 0), topology);
        if changes_members {
            let loses_disks = streams.stream("scenario.members", WIPE_STREAM).chance(0.2);
            faults.set_weight(FaultKind::Wipe, if loses_disks { 4 } else { 0 });
        }
        if streams.stream("scenario.room", 0).chance(DISK_FULL_SHARE) {
            faults.set_weight(FaultKind::FillDisk, 3);
        }
        let mut partition_rng = streams.stream("scenario.cut-off", 0);
        let ends_partitioned = partition_rng.chance(PARTIAL_PARTITION_SHARE);
        if partition_rng.chance(PARTIAL_PARTITION_SHARE) {
            faults.set_weight(FaultKind::PartialPartition, 3);
        }
        let disk_poll_ns = draw_disk_poll_ns(&mut streams.stream("scenario.disks", 0), topology);
        let disk_poll_ns = disk_poll_ns.filter(|_| deaths.is_none_or(|plan| !plan.with_rebuilds));
        let keeps_disks = !changes_members && disk_poll_ns.is_none();
        draw_stale_disks(streams, keeps_disks, &mut faults);
        let skips_hours_at_end =
            draw_time_faults(&mut streams.stream("scenario.times", 0), &mut faults);
        let mut workload = draw_workload(&mut streams.stream("scenario.workload", 0), topology);
        let settle_ns = draw_expiry(streams, changes_members, &mut workload, &mut faults);
        let alters = draw_alters(options.alters, &mut streams.stream("scenario.alters", 0));
        let splits = draw_alters(options.splits, &mut streams.stream("scenario.splits", 0));
        let is_static_async =
            alters + splits == 0 && !changes_members && options.mode == Mode::Async;
        let sole_disk_loss = draw_sole_disk_loss(
            options,
            topology,
            &mut streams.stream("scenario.only-disk", 0),
        );
        let mut sync_rng = streams.stream("scenario.sync", 0);
        let policy = match options.mode {
            Mode::Sync => draw_sync_policy(&mut sync_rng, topology, &mut faults),
            Mode::Snapshot => draw_snapshot_policy(&mut streams.stream("scenario.policy", 0)),
            Mode::Async => Policy::default(),
        };
        let can_retire = is_static_async && keeps_disks;
        let retirement = ZoneRetirement::draw(
            options,
            topology,
            &mut streams.stream("scenario.retires", 0),
        );
        let retirement = retirement.filter(|_| can_retire);
        if retirement.is_some() {
            // If a disk were lost in addition to a zone, it might hold the only remaining copy of
            // some data.
            for kind in [FaultKind::Wipe, FaultKind::WipeZone, FaultKind::StaleDisk] {
                faults.set_weight(kind, 0);
            }
        }
        let mut wan_rng = streams.stream("scenario.wan", 0);
        let has_wan_faults =
            options.wan.resolve(wan_rng.chance(WAN_FAULTS_SHARE)) && topology.zones > 1;
        let read_leases = wan_rng
            .pick(&ReadLeases::ALL)
            .filter(|_| has_wan_faults)
            .copied();
        if has_wan_faults && options.mode == Mode::Sync && wan_rng.chance(0.3) {
            faults.drift_ppm_max = LEASE_DRIFT_PPM_MAX;
        }
        Self {
            seed: options.seed,
            witness_zone: None,
            has_wan_faults,
            read_leases: read_leases.unwrap_or_default(),
            topology,
            cores: draw_cores(&mut streams.stream("scenario.cores", 0)),
            shards: u16::try_from(rng.between(2, 5)).unwrap_or(2),
            duration_ns: options.seconds.saturating_mul(SEC),
            settle_ns: settle_ns + deaths.map_or(0, |_| DEATHS_SETTLE_NS),
            deaths,
            network: draw_network(&mut streams.stream("scenario.network", 0)),
            disk: draw_disk(&mut streams.stream("scenario.disk", 0)),
            workload,
            faults,
            bounds,
            injected_bugs: options.injected_bugs,
            policy,
            alters,
            splits,
            promotions: match options.mode {
                Mode::Snapshot if topology.zones > 1 => draw_alters(
                    options.alters,
                    &mut streams.stream("scenario.promotions", 0),
                ),
                Mode::Snapshot | Mode::Sync | Mode::Async => 0,
            },
            mixed_versions: streams
                .stream("scenario.releases", 0)
                .chance(MIXED_VERSIONS_SHARE)
                && retirement.is_none(),

            changes_members: changes_members || retirement.is_some(),
            absent: if with_member_changes {
                draw_absent(topology, &mut members_rng)
            } else {
                BTreeSet::new()
            },
            disk_poll_ns,
            sole_disk_loss: sole_disk_loss.filter(|_| is_static_async && retirement.is_none()),
            lost_tail_ns: draw_lost_tail_ns(options, streams)
                .filter(|_| disk_poll_ns.is_none() && retirement.is_none()),
            loses_disk_in_restore: streams
                .stream("scenario.restore-loss", 0)
                .chance(RESTORE_LOSS_SHARE),
            retirement,
            backup_pause_ns: options
                .backups
                .resolve(streams.stream("scenario.backups", 0).chance(BACKUPS_SHARE))
                .then_some(BACKUP_PAUSE_NS),
            has_caches,
            features: options.features,
            omits_strict_zones: false,
            has_get_rounds: options.get_rounds.resolve(
                streams
                    .stream("scenario.get_rounds", 0)
                    .chance(GET_ROUNDS_SHARE),
            ),
            has_corruption: options.corruption.resolve(
                streams
                    .stream("scenario.corruption", 0)
                    .chance(CORRUPTION_SHARE),
            ),
            ends_partitioned: ends_partitioned && retirement.is_none(),
            skips_hours_at_end,
            is_steady: false,
            // The other faults are planned for the whole duration.
            may_end_early: options
                .early_end
                .resolve(streams.stream("scenario.end", 0).chance(EARLY_END_SHARE))
                && retirement.is_none()
                && deaths.is_none()
                && (sole_disk_loss.is_none() || !is_static_async),
            has_quota: streams.stream("scenario.quota", 0).chance(QUOTA_SHARE),
            delays_ns: zone_delays_ns(topology),
            script: FaultScript::new(),
        }
    }
}

/// Decides whether and when a disk loses the synced end of its journal.
fn draw_lost_tail_ns(options: &RunOptions, streams: RngStreams) -> Option<u64> {
    let mut rng = streams.stream("scenario.lost-tail", 0);
    let at_ms = options.seconds * rng.between(80, 400);
    rng.chance(LOST_TAIL_SHARE).then_some(at_ms * MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(seed: u64, topology: Option<Topology>) -> RunOptions {
        RunOptions {
            topology,
            alters: ScenarioToggle::BySeed,
            ..RunOptions::plain(seed, 60, Mode::Async)
        }
    }

    #[test]
    fn seeds_cover_every_topology() {
        for expected in [
            Topology::THREE_BY_ONE,
            Topology::THREE_BY_THREE,
            Topology::ONE_BY_THREE,
        ] {
            assert!(
                (0..100).any(|seed| Scenario::draw(&options(seed, None)).topology == expected),
                "{expected}"
            );
        }
    }

    #[test]
    fn explicit_topology_overrides_the_seed_but_not_the_bounds() {
        let drawn = Scenario::draw(&options(5, None));
        let explicit = Scenario::draw(&options(5, Some(Topology::ONE_BY_THREE)));
        assert_eq!(explicit.topology, Topology::ONE_BY_THREE);
        assert_eq!(explicit.bounds, drawn.bounds);
    }
}
