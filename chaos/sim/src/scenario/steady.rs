//! Turns a scenario into one with a steady load, no faults and no operator (`cluster::stability`).

use std::collections::BTreeSet;

use meridian_core::config::InjectedBugs;

use super::{NetworkProfile, RunOptions, Scenario, ScenarioToggle};
use crate::nemesis::FaultKind;
use crate::rng::{RandomDraws, RngStreams};

/// The fraction of seeds that are steady.
const STEADY_SHARE: f64 = 0.05;

/// The factor by which a steady run is longer. Leaders may move a few times, at growing intervals.
const DURATION_FACTOR: u64 = 4;

/// Returns whether the run is steady. It is not left to the seed if the caller has requested any fault.
pub(super) fn is_steady(options: &RunOptions) -> bool {
    let by_seed = RngStreams::new(options.seed)
        .stream("scenario.steady", 0)
        .chance(STEADY_SHARE);
    let requested = [
        options.alters,
        options.members,
        options.retires,
        options.corruption,
        options.deaths,
        options.splits,
        options.wan,
    ];
    let is_free = !requested.contains(&ScenarioToggle::Always)
        && options.injected_bugs == InjectedBugs::default();
    options.steady.resolve(by_seed && is_free)
}

pub(super) fn without_faults(mut scenario: Scenario) -> Scenario {
    scenario.faults.weights = [0; FaultKind::ALL.len()];
    scenario.faults.is_aimed = false;
    scenario.disk.stall_rate = 0.0;
    Scenario {
        is_steady: true,
        duration_ns: scenario.duration_ns * DURATION_FACTOR,
        network: NetworkProfile {
            jitter_permille: scenario.network.jitter_permille,
            ..NetworkProfile::RELIABLE
        },
        alters: 0,
        splits: 0,
        promotions: 0,
        mixed_versions: false,
        changes_members: false,
        disk_poll_ns: None,
        sole_disk_loss: None,
        lost_tail_ns: None,
        loses_disk_in_restore: false,
        retirement: None,
        deaths: None,
        absent: BTreeSet::new(),
        has_corruption: false,
        has_wan_faults: false,
        ends_partitioned: false,
        ..scenario
    }
}
