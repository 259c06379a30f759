//! Generates the environment of a run in which most zones are lost. `crate::disaster` draws the events.

use meridian_core::catalog::{Mode, Policy};
use meridian_core::config::ConfigurableLimits;

use super::{RunOptions, Scenario, ScenarioToggle, Topology};
use crate::rng::{RandomDraws, RngStreams};

/// The fraction of seeds with three zones in which one of them is a witness.
const WITNESS_SHARE: f64 = 0.25;

pub(super) fn draw(options: &RunOptions) -> Scenario {
    let mut rng = RngStreams::new(options.seed).stream("scenario.disaster", 0);
    let topology = options.topology.unwrap_or(match rng.index(10) {
        0..=3 => Topology::THREE_BY_ONE,
        4..=6 => Topology::THREE_BY_THREE,
        _ => Topology::FIVE_BY_ONE,
    });
    let mut scenario = Scenario::draw_ordinary(&RunOptions {
        topology: Some(topology.for_mode(Mode::Sync)),
        mode: Mode::Sync,
        members: ScenarioToggle::Never,
        deaths: ScenarioToggle::Never,
        ..*options
    });
    scenario.policy = Policy {
        mode: Mode::Sync,
        ..Policy::default()
    };
    scenario.witness_zone =
        (rng.chance(WITNESS_SHARE) && scenario.topology.zones == 3).then_some(2);
    // The list of partial transactions is derived from the writes that are kept for watches.
    scenario.bounds.watch_bytes = ConfigurableLimits::default().watch_bytes;
    scenario
}
