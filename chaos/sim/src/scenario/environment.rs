//! Generates the environment of a run: the cluster size, the network, disks, clients and clocks,
//! and the enabled faults.

use meridian_core::config::ConfigurableLimits;
use rand::rngs::SmallRng;

use super::{DiskProfile, FaultProfile, NetworkProfile, Topology, WorkloadProfile};
use crate::nemesis::FaultKind;
use crate::rng::{MS, RandomDraws, SEC};

/// The maximum wall clock jump in any seed: three days.
const JUMP_MS_MAX: u64 = 3 * 24 * 3_600_000;

/// Returns the one-way delays between zones. With three zones they are 30, 50 and 70 ms.
pub(super) fn zone_delays_ns(topology: Topology) -> Vec<Vec<u64>> {
    let zones = usize::from(topology.zones);
    let between = |a: usize, b: usize| match a.abs_diff(b) + a.min(b) {
        1 => 30 * MS,
        2 if a.min(b) == 1 => 50 * MS,
        _ => 70 * MS,
    };
    let row = |a| (0..zones).map(|b| between(a, b)).collect();
    (0..zones).map(row).collect()
}

/// Enables clock jumps of several days in some seeds, and in some the fault that advances all
/// clocks by idle hours. Returns whether hours are also skipped at the end of the run.
pub(super) fn draw_time_faults(rng: &mut SmallRng, faults: &mut FaultProfile) -> bool {
    let (has_long_jumps, skips_hours, weight) =
        (rng.chance(0.4), rng.chance(0.2), rng.between(1, 4));
    for (slot, kind) in faults.weights.iter_mut().zip(FaultKind::ALL) {
        let is_enabled = (has_long_jumps && kind == FaultKind::ClockJump)
            || (skips_hours && kind == FaultKind::SkipHours);
        if is_enabled {
            *slot = u32::try_from(weight).unwrap_or(1);
        }
    }
    if has_long_jumps {
        faults.jump_ms_max = JUMP_MS_MAX;
    }
    rng.chance(0.5)
}

pub(super) fn draw_topology(rng: &mut SmallRng) -> Topology {
    match rng.between(0, 10) {
        0..=4 => Topology::THREE_BY_ONE,
        5..=8 => Topology::THREE_BY_THREE,
        _ => Topology::ONE_BY_THREE,
    }
}

pub(super) fn draw_cores(rng: &mut SmallRng) -> u32 {
    if rng.chance(0.2) { 2 } else { 1 }
}

pub(super) fn draw_network(rng: &mut SmallRng) -> NetworkProfile {
    let is_lossy = rng.chance(0.5);
    let share = |rng: &mut SmallRng, permille: u64| {
        if is_lossy {
            f64::from(u32::try_from(rng.between(0, permille)).unwrap_or(0)) / 1000.0
        } else {
            0.0
        }
    };
    NetworkProfile {
        loss: share(rng, 20),
        duplication: share(rng, 20),
        reordering: share(rng, 100),
        jitter_permille: rng.between(0, 400),
    }
}

pub(super) fn draw_disk(rng: &mut SmallRng) -> DiskProfile {
    let is_slow = rng.chance(0.3);
    DiskProfile {
        sync_ns_min: 100_000,
        sync_ns_max: if is_slow { 5 * MS } else { 700_000 },
        stall_rate: if rng.chance(0.3) { 0.001 } else { 0.0 },
        stall_ns_max: 400 * MS,
    }
}

pub(super) fn draw_workload(rng: &mut SmallRng, topology: Topology) -> WorkloadProfile {
    let clients_per_zone = match (topology.zones, topology.nodes_per_zone) {
        (1, _) => 12,
        (_, 1) => 4,
        (_, _) => 3,
    };
    WorkloadProfile {
        clients_per_zone,
        think_ns: rng.between(75, 105) * MS,
        attempt_timeout_ns: rng.between(400, 1200) * MS,
        retry_budget_ns: rng.between(2, 6) * SEC,
        hot_keys: rng.index(10) + 4,
        cold_keys: rng.index(200) + 50,
        register_keys: 2,
        ttl_keys: 0,
        value_bytes: if rng.chance(0.2) { 400 } else { 24 },
        txn_clients_per_zone: if topology.zones == 1 { 6 } else { 3 },
        txn_think_ns: rng.between(150, 700) * MS,
        mix: None,
    }
}

pub(super) fn draw_faults(rng: &mut SmallRng, topology: Topology) -> FaultProfile {
    let mut weights = [0; FaultKind::ALL.len()];
    for (weight, kind) in weights.iter_mut().zip(FaultKind::ALL) {
        let is_enabled = kind.is_always_eligible() && kind.applies_to(topology) && rng.chance(0.7);
        *weight = if is_enabled {
            u32::try_from(rng.between(1, 5)).unwrap_or(1)
        } else {
            0
        };
    }
    FaultProfile {
        interval_ns: rng.between(2000, 6000) * MS,
        // Bootstrap needs all initial members of the cluster. Faults before it completes would cost
        // a run most of its load.
        start_ns: if rng.chance(0.04) { 0 } else { 3 * SEC },
        weights,
        skew_ms_max: if rng.chance(0.2) { 20_000 } else { 300 },
        drift_ppm_max: 200,
        jump_ms_max: if rng.chance(0.3) { 30_000 } else { 800 },
        is_aimed: rng.chance(0.7),
    }
}

pub(super) fn draw_bounds(rng: &mut SmallRng) -> ConfigurableLimits {
    // Keep no effects for watchers, so that an outbox is empty on an idle cluster. Keep the record
    // cache small, so that only some records are in memory.
    let mut bounds = ConfigurableLimits {
        watch_bytes: 0,
        record_cache_bytes: 16 << 10,
        changed_keys_bytes: 16 << 10,
        ..ConfigurableLimits::default()
    };
    if rng.chance(0.4) {
        bounds.outbox_bytes_max = rng.between(2_000, 20_000);
    }
    if rng.chance(0.65) {
        bounds.log_entries_max = rng.between(16, 200);
    }
    if rng.chance(0.2) {
        bounds.log_bytes_max = rng.between(10_000, 60_000);
    }
    // A client retries for at most 6 s. At any write rate in the simulator, these limits retain op
    // ids for longer than that.
    if rng.chance(0.25) {
        bounds.op_ids_max = rng.between(1_000, 3_000);
    }
    if rng.chance(0.25) {
        bounds.op_id_age_ms = rng.between(20_000, 40_000);
    }
    // An outage of a few seconds exhausts the smaller budgets, and none exhausts the larger ones.
    if rng.chance(0.7) {
        bounds.catch_up_bytes = 500 << rng.between(0, 12);
        bounds.is_outbox_elastic = rng.chance(0.5);
    }
    if rng.chance(0.8) {
        bounds.snapshot_page_bytes = 256 << rng.between(0, 7);
        bounds.table_pages = 1 + bounds.snapshot_page_bytes.ilog2() as usize % 3;
    }
    bounds
}
