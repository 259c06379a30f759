//! Simulator tests for promoting a mirror (making it the home zone of its `snapshot` keyspace)
//! while the old home zone is partitioned or still running.
//!
//! They check that all guarantees hold, repeat seeds that exposed bugs, and check that the checkers
//! detect a promotion that does not fence the old (deposed) home zone.
//!
//! Only a few seeds run here, because the test build is barely optimized.
//! `kv-chaos swarm --mode snapshot --alters always` runs thousands.

use meridian_chaos::sim::run::RunReport;
use meridian_chaos::sim::scenario::{RunOptions, ScenarioToggle, Topology};
use meridian_chaos::sim::trace::TraceWriter;
use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, InjectedBugs};

use crate::recorded_seeds::run;

/// Maximum number of seeds to try until an injected bug is detected.
const SEEDS_MAX: u64 = 40;

fn run_seed(seed: u64, injected_bugs: InjectedBugs) -> RunReport {
    let options = RunOptions {
        alters: ScenarioToggle::Always,
        injected_bugs,
        ..RunOptions::plain(seed, 60, Mode::Snapshot)
    };
    run(options, TraceWriter::default())
}

/// Runs `seeds`, asserts that none violates a guarantee, and returns the number of promoted
/// mirrors.
fn run_and_count_promotions(seeds: &[u64]) -> u64 {
    let reports = seeds
        .iter()
        .map(|seed| run_seed(*seed, InjectedBugs::default()));
    let counts = reports.map(|report| {
        let details = report.violation.as_ref();
        let details = details.map(|violation| violation.details.join("\n"));
        let details = details.unwrap_or_default();
        assert!(
            report.violation.is_none(),
            "{:?}\n{details}",
            report.failure_line()
        );
        report.stats.alters.promoted
    });
    counts.sum()
}

/// Runs a seed with the options of `kv-chaos sim --mode snapshot`, and asserts that it violates no
/// guarantee.
fn assert_guarantees_hold(seed: u64, topology: Topology) {
    let options = RunOptions {
        topology: Some(topology),
        alters: ScenarioToggle::BySeed,
        ..RunOptions::plain(seed, 60, Mode::Snapshot)
    };
    assert_eq!(run(options, TraceWriter::default()).failure_line(), None);
}

#[test]
fn guarantees_hold_when_mirrors_are_promoted() {
    assert!(run_and_count_promotions(&[2, 3, 4, 6]) > 1);
}

/// Regression test for three seeds in which two home zones are lost in succession, and each is
/// replaced by promoting a mirror.
/// * Seed 38: a former home zone had handed over all its writes, and then waited to mirror a home
///   zone that was lost too.
/// * Seed 58: the second home zone stopped receiving writes from the first once it was replaced
///   itself.
/// * Seed 184: the second home zone did not learn which writes of other zones the first one had.
#[test]
fn second_home_lost_before_the_first_returns_hands_over_the_writes_of_both() {
    run_and_count_promotions(&[38, 58, 184]);
}

/// Regression test for seed 50843. A mirror that was promoted to home zone still had a key that the
/// lost home zone had deleted. Anti-entropy with that zone correctly left a tombstone under the
/// write id (dot) of the old value, but a checker reported this as a write whose content had
/// changed.
#[test]
fn key_deleted_by_the_old_home_reads_as_deleted_after_that_zone_returns() {
    assert_guarantees_hold(50_843, Topology::THREE_BY_ONE);
}

/// Regression test for seed 1276. During a failover, a key's delete is learned from its absence in
/// the mirror's next snapshot. As in the test for seed 50843, this leaves a tombstone under the
/// write id (dot) of the old value.
#[test]
fn key_removed_from_a_mirror_reads_as_deleted_in_the_successor_keyspace() {
    assert_guarantees_hold(1276, Topology::THREE_BY_ONE);
}

/// Regression test for seed 2615. Two home zones in succession were replaced by promoting a mirror.
/// The third home zone garbage-collected a tombstone that it had received from the second. The
/// second was still receiving a concurrent write from the first, and the tombstone should have been
/// a sibling of that write.
#[test]
fn tombstone_is_kept_until_all_deposed_homes_have_handed_over() {
    assert_guarantees_hold(2615, Topology::THREE_BY_THREE);
}

/// Regression test: a transaction was in the prepared state when a mirror was promoted to replace
/// its home zone. The shard that stored the transaction's outcome then no longer responded to any
/// request.
#[test]
fn deposed_home_resolves_its_prepared_transactions() {
    run_and_count_promotions(&[68, 122]);
}

/// Regression test: a mirror was to be promoted to home zone before it had received its first
/// snapshot (generation).
#[test]
fn promotion_of_a_mirror_without_a_generation_is_abandoned() {
    run_and_count_promotions(&[5, 16]);
}

/// Regression test: a keyspace was altered after a mirror had been promoted to home zone, and some
/// zones copied their data from mirrors that had already garbage-collected a tombstone. In other
/// zones, that tombstone was a sibling of a version from before the promotion.
#[test]
fn delete_reaches_every_zone_when_a_promoted_keyspace_is_altered() {
    run_and_count_promotions(&[146, 303, 357]);
}

/// Regression test: a home zone that was replaced by promoting a mirror had deleted a key and
/// discarded the tombstone. The new home zone then removed the key without a tombstone, so the key
/// remained in its mirrors.
#[test]
fn key_deleted_by_a_deposed_home_is_removed_from_mirrors() {
    run_and_count_promotions(&[782]);
}

#[test]
fn deposed_home_that_keeps_serving_is_detected() {
    let injected_bugs = InjectedBugs {
        deposed_home_serves: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    let failure = (1..=SEEDS_MAX)
        .map(|seed| run_seed(seed, injected_bugs))
        .find(|report| report.violation.is_some());
    let line = failure
        .as_ref()
        .and_then(RunReport::failure_line)
        .unwrap_or_default();
    assert!(line.contains("--plant deposed-home-serves"), "{line:?}");
}
