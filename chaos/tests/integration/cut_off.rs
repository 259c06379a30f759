//! Simulator tests for a partial network partition: one or two nodes cannot exchange messages with
//! other zones, and the cluster is otherwise healthy.
//!
//! Acknowledged writes must reach every zone within seconds, and all clients must be served.

use meridian_chaos::sim::rng::SEC;
use meridian_chaos::sim::run::{Report, play};
use meridian_chaos::sim::scenario::{Alters, Options, Scenario, Topology};
use meridian_chaos::sim::trace::Trace;
use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, PlantedBugs};

/// How long the cluster may take to converge while a node remains partitioned.
const SETTLES_NS: u64 = 30 * SEC;

fn report(seed: u64, mode: Mode, planted: PlantedBugs) -> Report {
    let options = Options {
        seed,
        seconds: 15,
        topology: Some(Topology::THREE_BY_THREE),
        mode,
        alters: Alters::Never,
        members: Alters::Never,
        backups: Alters::Never,
        retires: Alters::Never,
        caches: Alters::Never,
        corruption: Alters::Never,
        planted,
    };
    let scenario = Scenario {
        ends_cut_off: true,
        settle_ns: SETTLES_NS,
        ..Scenario::draw(&options)
    };
    play(options, scenario, Trace::default())
}

#[test]
fn a_world_settles_though_a_node_stays_cut_off_from_other_zones() {
    for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
        for seed in 1..5 {
            assert_eq!(report(seed, mode, PlantedBugs::default()).line(), None);
        }
    }
}

#[test]
fn a_node_that_nobody_passes_messages_on_for_is_found() {
    let planted = PlantedBugs {
        no_detours: BugSwitch::ON,
        ..PlantedBugs::default()
    };
    for mode in [Mode::Async, Mode::Snapshot] {
        let mut found = (1..10).map(|seed| report(seed, mode, planted));
        assert!(found.any(|report| report.violation.is_some()), "{mode:?}");
    }
}
