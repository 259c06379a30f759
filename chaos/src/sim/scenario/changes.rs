//! Generates the changes that happen during a run: keyspace alters, membership changes, disk
//! replacements, and the clock faults of runs with expiring versions.

use std::collections::BTreeSet;

use meridian_causal::ZoneId;
use meridian_core::catalog::{Ack, Mode, OnZoneLoss, Policy};
use rand::rngs::SmallRng;

use super::{Alters, FaultProfile, Options, Topology, WorkloadProfile};
use crate::sim::nemesis::FaultKind;
use crate::sim::rng::{Draw, MS, SEC, Streams};

/// The fraction of seeds in which an operator alters the keyspace. Of the seeds with mirrors, it is
/// also the fraction in which a mirror is promoted.
const ALTERED_SHARE: f64 = 0.3;
/// The fraction of seeds in which nodes are added and removed.
const MEMBERS_SHARE: f64 = 0.25;
/// The fraction of seeds in which disks are replaced one after the other.
const REPLACED_SHARE: f64 = 0.1;
/// Of the seeds with expiring versions, the fraction in which wall clocks are wrong one after the
/// other.
const WRONG_CLOCKS_SHARE: f64 = 0.6;
/// The fraction of seeds in which a single-node zone loses its disk.
const ONLY_DISK_SHARE: f64 = 0.4;
/// The fraction of seeds in which a stale disk is reinstalled.
const PUT_BACK_SHARE: f64 = 0.2;

/// Enables the stale disk fault in some seeds. Other disk faults are then disabled, because the
/// peers that must report the disk as stale must not be delayed by their own disks.
pub(super) fn draw_old_disks(streams: Streams, keeps_disks: bool, faults: &mut FaultProfile) {
    let mut rng = streams.stream("scenario.old-disks", 0);
    if keeps_disks && rng.chance(PUT_BACK_SHARE) {
        for kind in [FaultKind::Wipe, FaultKind::SlowDisk, FaultKind::StallDisk] {
            faults.weigh(kind, 0);
        }
        faults.weigh(FaultKind::OldDisk, 4);
    }
}

/// Decides whether a single-node zone loses its disk around the middle of the run. Returns the node
/// and the time.
pub(super) fn draw_only_disk(
    options: &Options,
    topology: Topology,
    rng: &mut SmallRng,
) -> Option<(usize, u64)> {
    let (loses, node) = (rng.chance(ONLY_DISK_SHARE), rng.index(topology.nodes()));
    let at_ms = options.seconds * rng.between(300, 700);
    let is_alone = topology.zones > 1 && topology.nodes_per_zone == 1;
    (loses && is_alone).then_some((node, at_ms * MS))
}

/// Decides whether versions expire, and adjusts the clock faults if they do. Returns how long the
/// cluster may take to converge.
pub(super) fn draw_expiry(
    streams: Streams,
    changes_members: bool,
    workload: &mut WorkloadProfile,
    faults: &mut FaultProfile,
) -> u64 {
    let mut expiry = streams.stream("scenario.expiry", 0);
    if !expiry.chance(0.2) {
        return 60 * SEC;
    }
    workload.ttl_keys = expiry.index(7) + 3;
    faults.skew_ms_max = faults.skew_ms_max.min(300);
    let mut clocks = streams.stream("scenario.clocks", 0);
    if !changes_members && clocks.chance(WRONG_CLOCKS_SHARE) {
        // All other clocks are correct, so every version expires at its expiry time or soon after.
        faults.weigh(FaultKind::ClockJump, 0);
        faults.weigh(FaultKind::WrongClocks, 6);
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
    options: &Options,
    topology: Topology,
    rng: &mut SmallRng,
) -> (bool, Topology) {
    let by_seed = topology.nodes_per_zone > 1 && rng.chance(MEMBERS_SHARE);
    let changes = options.members.or(by_seed);
    let larger = match topology.zones {
        1 => Topology::ONE_BY_FIVE,
        _ => Topology::THREE_BY_THREE,
    };
    let is_free = changes && options.topology.is_none();
    (changes, if is_free { larger } else { topology })
}

/// Chooses the machines of each zone that join the cluster later, or never.
pub(super) fn draw_absent(topology: Topology, rng: &mut SmallRng) -> BTreeSet<usize> {
    let zones = 0..usize::from(topology.zones);
    let absent = zones.flat_map(|zone| {
        let nodes = topology.nodes_of(zone);
        let there = rng.index(nodes.len()) + 1;
        nodes.skip(there)
    });
    absent.collect()
}

/// Decides whether all disks are replaced, and returns the polling interval if so. This happens
/// only in topologies where no node has the only copy of any data.
pub(super) fn draw_disk_looks(rng: &mut SmallRng, topology: Topology) -> Option<u64> {
    let replaces = rng.chance(REPLACED_SHARE) && FaultKind::Wipe.suits(topology);
    replaces.then_some(200 * MS)
}

/// Generates the policy of a `snapshot` keyspace. The home is the first zone, and the interval is
/// short so that a run includes many cuts.
pub(super) fn draw_snapshot(rng: &mut SmallRng) -> Policy {
    Policy {
        mode: Mode::Snapshot,
        home: Some(ZoneId(1)),
        interval_ms: rng.between(100, 2_500),
        ..Policy::default()
    }
}

/// Generates the policy of a `sync` keyspace. Some policies wait for all zones, and some of those
/// degrade when a zone is lost. Some policies have a home zone. In some runs, this also enables the
/// loss of all disks of a zone.
pub(super) fn draw_sync(
    rng: &mut SmallRng,
    topology: Topology,
    faults: &mut FaultProfile,
) -> Policy {
    if rng.chance(0.4) {
        faults.weigh(FaultKind::WipeZone, 3);
    }
    let all = rng.chance(0.35);
    let degrade = rng.chance(0.5);
    let home = rng.between(1, u64::from(topology.zones) + 1);
    let has_home = rng.chance(0.3);
    Policy {
        mode: Mode::Sync,
        ack: if all { Ack::All } else { Ack::Majority },
        on_zone_loss: if all && degrade {
            OnZoneLoss::Degrade
        } else {
            OnZoneLoss::Refuse
        },
        home: u16::try_from(home).ok().filter(|_| has_home).map(ZoneId),
        ..Policy::default()
    }
}

/// Returns the number of alters in a run: one to three, or none.
pub(super) fn draw_alters(wanted: Alters, rng: &mut SmallRng) -> u32 {
    let (knows, times) = (rng.chance(ALTERED_SHARE), rng.between(1, 4));
    u32::try_from(times).map_or(0, |times| if wanted.or(knows) { times } else { 0 })
}
