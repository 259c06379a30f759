//! Turns a scenario with a `sync` keyspace into one with two data zones and a witness.

use meridian_core::catalog::OnZoneLoss;

use super::Scenario;
use crate::nemesis::FaultKind;
use crate::rng::{RandomDraws, RngStreams};

/// The fraction of seeds in which an outage of a few seconds fills the witness's log.
const SMALL_LOG_SHARE: f64 = 0.3;

/// Makes the last zone of `scenario` a witness.
pub(super) fn with_witness(mut scenario: Scenario) -> Scenario {
    let mut rng = RngStreams::new(scenario.seed).stream("scenario.witness", 0);
    let witness = usize::from(scenario.topology.zones) - 1;
    scenario.witness_zone = Some(witness);
    // No earlier release can read a cluster file that has a witness.
    scenario.mixed_versions = false;
    scenario.policy.home = scenario
        .policy
        .home
        .filter(|home| usize::from(home.0) != witness + 1);
    if !rng.chance(SMALL_LOG_SHARE) {
        return scenario;
    }
    scenario.bounds.witness_log_bytes = rng.between(4_000, 100_000);
    if rng.chance(0.5) {
        scenario.policy.on_zone_loss = OnZoneLoss::Degrade;
    }
    if scenario.policy.on_zone_loss == OnZoneLoss::Degrade || scenario.alters > 0 {
        keep_all_disks(&mut scenario);
    }
    scenario
}

/// Disables the loss of disks. A keyspace that degrades accepts that some writes have a single copy.
fn keep_all_disks(scenario: &mut Scenario) {
    for kind in [FaultKind::Wipe, FaultKind::WipeZone, FaultKind::StaleDisk] {
        scenario.faults.set_weight(kind, 0);
    }
    scenario.disk_poll_ns = None;
    scenario.deaths = None;
}
