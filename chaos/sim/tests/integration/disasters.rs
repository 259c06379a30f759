//! Simulator tests for the recovery from the loss of most zones, and for two zones with a witness.

use meridian_core::catalog::Mode;
use meridian_core::marks::Mark;
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::run::{RunReport, run, run_scenario};
use meridian_sim::scenario::{RunOptions, Scenario, ScenarioKind, ScenarioToggle, Topology};
use meridian_sim::trace::TraceWriter;

use crate::situations::{expect_mark_survived, expect_survived};

fn run_seed(
    kind: ScenarioKind,
    seed: u64,
    topology: Option<Topology>,
    bug: Option<InjectedBug>,
) -> RunReport {
    let options = RunOptions {
        seed,
        seconds: 30,
        topology,
        // Only concurrent writes and lasting tombstones make clears and indexes matter. A `sync` keyspace
        // would prevent the retirement of a lost zone.
        mode: if matches!(kind, ScenarioKind::Collections | ScenarioKind::ZoneLoss) {
            Mode::Async
        } else {
            Mode::Sync
        },
        alters: ScenarioToggle::BySeed,
        members: ScenarioToggle::BySeed,
        backups: ScenarioToggle::BySeed,
        retires: ScenarioToggle::BySeed,
        caches: ScenarioToggle::BySeed,
        corruption: ScenarioToggle::BySeed,
        deaths: ScenarioToggle::BySeed,
        splits: ScenarioToggle::BySeed,
        wan: ScenarioToggle::BySeed,
        steady: ScenarioToggle::Never,
        early_end: ScenarioToggle::Never,
        get_rounds: ScenarioToggle::Never,
        features: ScenarioToggle::Never,
        kind,
        injected_bugs: bug.map(InjectedBug::switches).unwrap_or_default(),
    };
    run(options, TraceWriter::default())
}

/// Asserts that the checker `check` detects `bug` in an early seed, which passes without the bug.
pub(crate) fn expect_detected(kind: ScenarioKind, bug: InjectedBug, check: &str) {
    expect_detected_by_any(kind, bug, &[check]);
}

/// Like [`expect_detected`], for a bug whose wrong result the first of several checks finds.
pub(crate) fn expect_detected_by_any(kind: ScenarioKind, bug: InjectedBug, checks: &[&str]) {
    // With three zones, a follower knows that an entry is committed as soon as it has stored it.
    let needs_five = bug == InjectedBug::RecoverDropsTail;
    let topology = Some(if needs_five {
        Topology::FIVE_BY_ONE
    } else if bug == InjectedBug::AckBeforeResolve {
        // On one node, all parts of a transaction leave the zone at almost the same time.
        Topology::THREE_BY_THREE
    } else {
        Topology::THREE_BY_ONE
    });
    let is_detected = |seed: &u64| {
        run_seed(kind, *seed, topology, Some(bug))
            .violation
            .is_some_and(|violation| checks.contains(&violation.check))
    };
    let seed = (1..=30).find(is_detected).unwrap();
    assert_eq!(run_seed(kind, seed, topology, None).failure_line(), None);
}

#[test]
fn recovery_that_drops_the_end_of_a_log_is_detected() {
    expect_detected(
        ScenarioKind::Disaster,
        InjectedBug::RecoverDropsTail,
        "durability",
    );
}

#[test]
fn recovery_without_a_fence_is_detected() {
    expect_detected(
        ScenarioKind::Disaster,
        InjectedBug::RecoverWithoutFence,
        "fence",
    );
}

#[test]
fn recovery_that_reuses_ids_is_detected() {
    expect_detected(ScenarioKind::Disaster, InjectedBug::RecoverReusesIds, "ids");
}

#[test]
fn witness_that_serves_reads_is_detected() {
    expect_detected(ScenarioKind::Witness, InjectedBug::WitnessServes, "witness");
}

#[test]
fn witness_that_gets_no_entries_is_detected() {
    expect_detected(
        ScenarioKind::Witness,
        InjectedBug::WitnessStarves,
        "liveness",
    );
}

#[test]
fn witness_that_discards_needed_entries_is_detected() {
    expect_detected(
        ScenarioKind::Witness,
        InjectedBug::WitnessDropsEarly,
        "zones",
    );
}

/// In this seed, the only survivor has two cores, and its second core must reach the control group.
#[test]
fn single_node_with_two_cores_finishes_its_recovery() {
    assert_eq!(
        run_seed(ScenarioKind::Disaster, 45, None, None).failure_line(),
        None
    );
}

/// In this seed, the lost zones give the write ids of the survivor's uncommitted entries to other writes.
#[test]
fn session_from_the_history_of_the_lost_zones_is_rejected() {
    assert_eq!(
        run_seed(ScenarioKind::Disaster, 375, None, None).failure_line(),
        None
    );
}

fn with_witness() -> RunOptions {
    RunOptions {
        kind: ScenarioKind::Witness,
        ..RunOptions::plain(1, 30, Mode::Sync)
    }
}

/// A write may be acknowledged only after the witness has skipped it. Its receipt must then not name the witness.
#[test]
fn receipts_are_true_when_the_witness_skips_entries() {
    expect_mark_survived(with_witness(), Mark::WitnessSkippedEntries);
}

#[test]
fn one_of_two_data_replicas_is_repaired_instead_of_discarded() {
    let options = RunOptions {
        corruption: ScenarioToggle::Always,
        deaths: ScenarioToggle::Always,
        ..with_witness()
    };
    expect_survived(options, |stats| stats.values_repaired > 0);
}

#[test]
fn damage_without_another_copy_causes_a_rebuild() {
    let options = |seed| RunOptions {
        topology: Some(Topology::THREE_BY_THREE),
        retires: ScenarioToggle::BySeed,
        corruption: ScenarioToggle::BySeed,
        deaths: ScenarioToggle::Always,
        kind: ScenarioKind::Witness,
        injected_bugs: meridian_core::config::InjectedBugs::default(),
        ..RunOptions::plain(seed, 30, Mode::Sync)
    };
    let without_copies = |options: RunOptions| {
        let mut scenario = Scenario::draw(&options);
        let deaths = scenario
            .deaths
            .as_mut()
            .filter(|deaths| deaths.with_rebuilds)?;
        deaths.withholds_copies = true;
        Some(run_scenario(options, scenario, TraceWriter::default()))
    };

    let has_rebuilt = (1..=30)
        .map(options)
        .filter_map(without_copies)
        .any(|report| {
            assert_eq!(report.failure_line(), None);
            report.stats.rebuilds > 0
        });
    assert!(has_rebuilt);
}

#[test]
fn partial_transaction_is_reported_despite_a_wrong_clock() {
    assert_eq!(
        run_seed(ScenarioKind::Disaster, 852, None, None).failure_line(),
        None
    );
}
