//! Generates the changes that happen during a run: changes of the keyspace's replication policy,
//! membership changes, disk replacements, and the clock faults of runs with TTLs.

use std::collections::BTreeSet;

use meridian_causal::ZoneId;
use meridian_core::catalog::{AckRequirement, Mode, OnZoneLoss, Policy};
use rand::rngs::SmallRng;

use super::{FaultProfile, RunOptions, ScenarioToggle, Topology, WorkloadProfile};
use crate::nemesis::FaultKind;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};

/// The fraction of seeds in which an operator changes the keyspace's replication policy. Of the
/// seeds with mirrors, it is also the fraction in which a mirror is promoted.
const ALTER_SHARE: f64 = 0.45;
/// The fraction of seeds in which nodes are added and removed.
const MEMBER_CHANGE_SHARE: f64 = 0.25;
/// The fraction of seeds in which disks are replaced one after the other.
const DISK_REPLACEMENT_SHARE: f64 = 0.1;
/// Of the seeds that use TTLs, the fraction in which the nodes' wall clocks are set to a wrong
/// time, one after the other.
const WRONG_CLOCKS_SHARE: f64 = 0.6;
/// The fraction of seeds in which a single-node zone loses its disk.
const SOLE_DISK_LOSS_SHARE: f64 = 0.4;
/// The fraction of seeds in which a node's disk is replaced and the old, now stale, disk is later
/// reinstalled.
const STALE_DISK_SHARE: f64 = 0.2;

/// In some seeds, enables the fault that reinstalls a node's old disk after it was replaced. Other
/// disk faults are then disabled, because the peers that must report the disk as stale must not be
/// delayed by their own disks.
pub(super) fn draw_stale_disks(streams: RngStreams, keeps_disks: bool, faults: &mut FaultProfile) {
    let mut rng = streams.stream("scenario.old-disks", 0);
    if keeps_disks && rng.chance(STALE_DISK_SHARE) {
        for kind in [FaultKind::Wipe, FaultKind::SlowDisk, FaultKind::StallDisk] {
            faults.set_weight(kind, 0);
        }
        faults.set_weight(FaultKind::StaleDisk, 4);
    }
}

/// Decides whether a single-node zone loses its disk around the middle of the run. Returns the node
/// and the time.
pub(super) fn draw_sole_disk_loss(
    options: &RunOptions,
    topology: Topology,
    rng: &mut SmallRng,
) -> Option<(usize, u64)> {
    let (loses, node) = (
        rng.chance(SOLE_DISK_LOSS_SHARE),
        rng.index(topology.nodes()),
    );
    let at_ms = options.seconds * rng.between(300, 700);
    let is_single_node = topology.zones > 1 && topology.nodes_per_zone == 1;
    (loses && is_single_node).then_some((node, at_ms * MS))
}

/// Decides whether some keys are written with a TTL, and adjusts the clock faults if they are.
/// Returns how long the cluster may take to converge.
pub(super) fn draw_expiry(
    streams: RngStreams,
    changes_members: bool,
    workload: &mut WorkloadProfile,
    faults: &mut FaultProfile,
) -> u64 {
    let mut expiry_rng = streams.stream("scenario.expiry", 0);
    if !expiry_rng.chance(0.2) {
        return 60 * SEC;
    }
    workload.ttl_keys = expiry_rng.index(7) + 3;
    faults.skew_ms_max = faults.skew_ms_max.min(300);
    let mut clocks_rng = streams.stream("scenario.clocks", 0);
    if !changes_members && clocks_rng.chance(WRONG_CLOCKS_SHARE) {
        // All other clocks are correct, so every version expires at its expiry time or soon after.
        faults.set_weight(FaultKind::ClockJump, 0);
        faults.set_weight(FaultKind::WrongClocks, 6);
        return 60 * SEC;
    }
    // The cluster has converged only when the slowest clock has passed every expiry time, and most
    // clocks may be wrong at some point.
    faults.jump_ms_max = faults.jump_ms_max.min(800);
    120 * SEC
}

/// Decides whether nodes are added and removed. Returns that decision and the topology to use,
/// which may be larger if they are.
pub(super) fn draw_members(
    options: &RunOptions,
    topology: Topology,
    rng: &mut SmallRng,
) -> (bool, Topology) {
    let by_seed = topology.nodes_per_zone > 1 && rng.chance(MEMBER_CHANGE_SHARE);
    let changes = options.members.resolve(by_seed);
    let larger = match topology.zones {
        1 => Topology::ONE_BY_FIVE,
        _ => Topology::THREE_BY_THREE,
    };
    let can_grow = changes && options.topology.is_none();
    (changes, if can_grow { larger } else { topology })
}

/// Chooses the machines of each zone that join the cluster later, or never.
pub(super) fn draw_absent(topology: Topology, rng: &mut SmallRng) -> BTreeSet<usize> {
    let zones = 0..usize::from(topology.zones);
    let absent = zones.flat_map(|zone| {
        let nodes = topology.nodes_of(zone);
        let present = rng.index(nodes.len()) + 1;
        nodes.skip(present)
    });
    absent.collect()
}

/// Decides whether all disks are replaced one after the other. If so, returns the interval at which
/// the operator checks whether the next replacement is safe. This happens only in topologies where
/// no node has the only copy of any data.
pub(super) fn draw_disk_poll_ns(rng: &mut SmallRng, topology: Topology) -> Option<u64> {
    let replaces = rng.chance(DISK_REPLACEMENT_SHARE) && FaultKind::Wipe.applies_to(topology);
    replaces.then_some(200 * MS)
}

/// Generates the policy of a `snapshot` keyspace. The home is the first zone, and the interval
/// between snapshots is short so that a run includes many of them.
pub(super) fn draw_snapshot_policy(rng: &mut SmallRng) -> Policy {
    Policy {
        mode: Mode::Snapshot,
        home: Some(ZoneId(1)),
        interval_ms: rng.between(100, 2_500),
        ..Policy::default()
    }
}

/// Generates the policy of a `sync` keyspace. Some policies make writes wait for all zones, and
/// some of those relax that requirement when a zone is lost. Some policies have a home zone. In
/// some runs, this also enables the loss of all disks of a zone.
pub(super) fn draw_sync_policy(
    rng: &mut SmallRng,
    topology: Topology,
    faults: &mut FaultProfile,
) -> Policy {
    if rng.chance(0.4) {
        faults.set_weight(FaultKind::WipeZone, 3);
    }
    let ack_all = rng.chance(0.35);
    let degrade = rng.chance(0.5);
    let home = rng.between(1, u64::from(topology.zones) + 1);
    let has_home = rng.chance(0.3);
    Policy {
        mode: Mode::Sync,
        ack: if ack_all {
            AckRequirement::All
        } else {
            AckRequirement::Majority
        },
        on_zone_loss: if ack_all && degrade {
            OnZoneLoss::Degrade
        } else {
            OnZoneLoss::Refuse
        },
        home: u16::try_from(home).ok().filter(|_| has_home).map(ZoneId),
        ..Policy::default()
    }
}

/// Returns how many times an operator changes the replication policy or promotes a mirror in a run:
/// one to three, or never.
pub(super) fn draw_alters(occurrence: ScenarioToggle, rng: &mut SmallRng) -> u32 {
    let (by_seed, count) = (rng.chance(ALTER_SHARE), rng.between(1, 4));
    u32::try_from(count).map_or(0, |count| {
        if occurrence.resolve(by_seed) {
            count
        } else {
            0
        }
    })
}
