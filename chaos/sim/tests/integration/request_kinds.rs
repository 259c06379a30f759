//! Checks that every kind of request is sent by a swarm, so that a new one cannot avoid the faults.

use meridian_core::catalog::Mode;
use meridian_sim::run::run;
use meridian_sim::scenario::{RunOptions, Scenario, ScenarioKind, ScenarioToggle, Topology};
use meridian_sim::trace::TraceWriter;

/// The enums whose variants are the kinds of requests, with their source files.
const ENUMS: [(&str, &str); 5] = [
    (
        "ShardRequest",
        include_str!("../../../../node/core/src/api/request/shard.rs"),
    ),
    (
        "ControlRequest",
        include_str!("../../../../node/core/src/api/request/control.rs"),
    ),
    (
        "LocalRequest",
        include_str!("../../../../node/core/src/api/request/local.rs"),
    ),
    (
        "Query",
        include_str!("../../../../node/core/src/api/request/read.rs"),
    ),
    (
        "WriteKind",
        include_str!("../../../../node/core/src/api/request/write.rs"),
    ),
];

fn variants(name: &str, source: &'static str) -> Vec<&'static str> {
    let (_, rest) = source.split_once(&format!("pub enum {name} {{\n")).unwrap();
    let lines = rest.lines().take_while(|line| *line != "}");
    let words = lines.filter_map(|line| line.strip_prefix("    ")?.split(['(', ' ', ',']).next());
    words
        .filter(|word| word.starts_with(char::is_uppercase))
        .collect()
}

/// Returns the kinds that none of `runs` sends. Stops as soon as none is left.
fn unsent(runs: impl Iterator<Item = RunOptions>) -> Vec<(&'static str, &'static str)> {
    let kinds = ENUMS.map(|(name, source)| {
        variants(name, source)
            .into_iter()
            .map(move |variant| (name, variant))
    });
    let mut unsent: Vec<_> = kinds.into_iter().flatten().collect();
    for options in runs {
        let report = run(options, TraceWriter::default());
        assert_eq!(report.failure_line(), None);
        unsent.retain(|(name, variant)| !report.stats.requests.contains(name, variant));
        if unsent.is_empty() {
            break;
        }
    }
    unsent
}

#[test]
fn swarms_send_every_kind_of_request() {
    let swarms = [
        (ScenarioKind::Ordinary, Mode::Async),
        (ScenarioKind::Ordinary, Mode::Sync),
        (ScenarioKind::Ordinary, Mode::Snapshot),
        (ScenarioKind::ZoneLoss, Mode::Async),
        (ScenarioKind::Disaster, Mode::Sync),
    ];
    let runs = (1..)
        .zip(swarms.into_iter().cycle())
        .map(|(seed, (kind, mode))| RunOptions {
            kind,
            topology: Some(Topology::THREE_BY_THREE),
            backups: ScenarioToggle::BySeed,
            caches: ScenarioToggle::BySeed,
            wan: ScenarioToggle::BySeed,
            features: ScenarioToggle::Always,
            ..RunOptions::plain(seed, 20, mode)
        });
    // Only the sole replica of a zone needs a new incarnation after a rollback.
    let single_nodes = (1..).map(|seed| RunOptions {
        topology: Some(Topology::THREE_BY_ONE),
        features: ScenarioToggle::Always,
        ..RunOptions::plain(seed, 20, Mode::Async)
    });
    let rollbacks = single_nodes.filter(|options| {
        let scenario = Scenario::draw(options);
        scenario.sole_disk_loss.is_some() && !scenario.mixed_versions
    });
    let runs = runs.zip(rollbacks).flat_map(<[RunOptions; 2]>::from);
    assert_eq!(unsent(runs.take(72)), []);
}

#[test]
fn kind_that_no_run_sends_is_reported() {
    let unsent = unsent([RunOptions::plain(1, 5, Mode::Async)].into_iter());
    assert!(unsent.contains(&("Query", "Reserving")), "{unsent:?}");
    assert!(!unsent.contains(&("Query", "Get")), "{unsent:?}");
}
