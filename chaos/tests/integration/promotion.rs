//! Simulator tests for promoting a mirror while the old home zone is partitioned or still running.
//!
//! They check that all guarantees hold, repeat seeds that exposed bugs, and check that the checkers
//! detect a promotion that does not fence the old home zone.
//!
//! Only a few seeds run here, because the test build is barely optimized.
//! `kv-chaos swarm --mode snapshot --alters always` runs thousands.

use meridian_chaos::sim::run::{Report, run};
use meridian_chaos::sim::scenario::{Alters, Options, Topology};
use meridian_chaos::sim::trace::Trace;
use meridian_core::catalog::Mode;
use meridian_core::config::{BugSwitch, PlantedBugs};

/// Maximum number of seeds to try until an injected bug is detected.
const SEEDS_MAX: u64 = 40;

fn report(seed: u64, planted: PlantedBugs) -> Report {
    let options = Options {
        seed,
        seconds: 60,
        topology: None,
        mode: Mode::Snapshot,
        alters: Alters::Always,
        members: Alters::Never,
        backups: Alters::Never,
        retires: Alters::Never,
        caches: Alters::Never,
        corruption: Alters::Never,
        planted,
    };
    run(options, Trace::default())
}

/// Runs `seeds`, asserts that none violates a guarantee, and returns the number of promoted
/// mirrors.
fn promoted(seeds: &[u64]) -> u64 {
    let reports = seeds
        .iter()
        .map(|seed| report(*seed, PlantedBugs::default()));
    let promoted = reports.map(|report| {
        let details = report.violation.as_ref();
        let details = details.map(|found| found.details.join("\n"));
        let details = details.unwrap_or_default();
        assert!(report.violation.is_none(), "{:?}\n{details}", report.line());
        report.stats.alters.promoted
    });
    promoted.sum()
}

/// Runs a seed with the options of `kv-chaos sim --mode snapshot`, and asserts that it violates no
/// guarantee.
fn expect_kept(seed: u64, topology: Topology) {
    let options = Options {
        seed,
        seconds: 60,
        topology: Some(topology),
        mode: Mode::Snapshot,
        alters: Alters::BySeed,
        members: Alters::Never,
        backups: Alters::Never,
        retires: Alters::Never,
        caches: Alters::Never,
        corruption: Alters::Never,
        planted: PlantedBugs::default(),
    };
    assert_eq!(run(options, Trace::default()).line(), None);
}

#[test]
fn promoted_mirrors_keep_every_promise() {
    assert!(promoted(&[2, 3, 4, 6]) > 1);
}

/// Regression test for three seeds.
/// * Seed 38: a deposed home zone had handed over all its writes, and then waited to mirror a home
///   zone that was lost too.
/// * Seed 58: the second home zone stopped receiving writes from the first once it was deposed
///   itself.
/// * Seed 184: the second home zone did not learn which writes of other zones the first one had.
#[test]
fn a_home_that_is_lost_before_the_first_is_back_hands_over_what_both_had() {
    promoted(&[38, 58, 184]);
}

/// Regression test for seed 50843. The promoted mirror still had a key that the lost home zone had
/// deleted. Anti-entropy with that zone correctly left a tombstone under the dot of the old value,
/// but a checker reported this as a write whose content had changed.
#[test]
fn what_a_returned_home_had_deleted_reads_as_deleted() {
    expect_kept(50_843, Topology::THREE_BY_ONE);
}

/// Regression test for seed 1276. As in seed 50843, a delete leaves a tombstone under the dot of
/// the old value. Here the delete is learned from the mirror's next generation during a failover.
#[test]
fn what_a_mirror_no_longer_shows_reads_as_deleted_in_what_takes_over() {
    expect_kept(1276, Topology::THREE_BY_ONE);
}

/// Regression test for seed 2615. Two home zones were deposed in succession. The third
/// garbage-collected a tombstone that it had received from the second. The second was still
/// receiving a concurrent write from the first, and the tombstone should have been a sibling of
/// that write.
#[test]
fn a_delete_stands_until_all_deposed_homes_have_handed_over() {
    expect_kept(2615, Topology::THREE_BY_THREE);
}

/// Regression test: a transaction was prepared when the home zone was deposed, and the shard that
/// stored the transaction's outcome no longer responded to any request.
#[test]
fn a_deposed_home_resolves_what_was_prepared() {
    promoted(&[68, 122]);
}

/// Regression test: the mirror to be promoted had not yet received a generation.
#[test]
fn a_promotion_of_a_mirror_that_shows_nothing_is_given_up() {
    promoted(&[5, 16]);
}

/// Regression test: zones were filled from mirrors that had already garbage-collected a tombstone.
/// In other zones, that tombstone was a sibling of a version from before the promotion.
#[test]
fn a_delete_is_known_in_every_zone_of_what_a_promoted_mirror_becomes() {
    promoted(&[146, 303, 357]);
}

/// Regression test: a deposed home zone had deleted a key and discarded the tombstone. The new home
/// zone then removed the key without a tombstone, so the key remained in its mirrors.
#[test]
fn a_key_that_a_deposed_home_had_deleted_goes_from_mirrors() {
    promoted(&[782]);
}

#[test]
fn a_deposed_home_that_serves_on_is_found() {
    let planted = PlantedBugs {
        deposed_home_serves: BugSwitch::ON,
        ..PlantedBugs::default()
    };
    let found = (1..=SEEDS_MAX)
        .map(|seed| report(seed, planted))
        .find(|report| report.violation.is_some());
    let line = found.as_ref().and_then(Report::line).unwrap_or_default();
    assert!(line.contains("--plant deposed-home-serves"), "{line:?}");
}
