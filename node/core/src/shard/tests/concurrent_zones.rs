//! Tests that concurrent operations of two zones are merged, or visible as a conflict.

use super::*;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;

const LWW: ConflictPolicy = ConflictPolicy::Newest { keep_ms: 60_000 };

pub(super) fn zones_at(level: FeatureLevel, policy: ConflictPolicy) -> [TestZone; 2] {
    [1, 2].map(|zone| {
        let mut zone = TestZone::new(zone);
        zone.apply(vec![
            Op::RaiseLevel { level },
            Op::SetConflictPolicy(policy),
        ]);
        zone
    })
}

pub(super) fn zones() -> [TestZone; 2] {
    zones_at(FeatureLevel::NEWEST, ConflictPolicy::Siblings)
}

/// Returns the versions of `k` on which the zones agree after replication. A delete is `-`.
fn settled(zones: &mut [TestZone; 2]) -> Vec<String> {
    replicate(zones);
    let [first, second] = zones.each_ref().map(|zone| {
        zone.check();
        zone.sibling_set("k")
    });
    assert_eq!(first.siblings(), second.siblings());

    let versions = first.versions().into_iter();
    let texts = versions.map(|version| version.value().unwrap_or("-".into()));
    texts
        .map(|text| String::from_utf8(text.to_vec()).unwrap())
        .collect()
}

#[test]
fn delete_without_a_context_removes_siblings_and_losers() {
    for policy in [ConflictPolicy::Siblings, LWW] {
        for intent in [WriteIntent::Blind, WriteIntent::Overwrite] {
            let mut zones = zones_at(FeatureLevel::NEWEST, policy);
            zones[0].put("k", "a");
            zones[1].put("k", "b");
            assert_eq!(settled(&mut zones), ["a", "b"]);

            zones[0].write_ok("k", Content::Tombstone, intent);
            assert_eq!(settled(&mut zones), ["-"]);
        }
    }
}

#[test]
fn delete_spares_what_its_context_or_its_zone_has_not_seen() {
    let mut zones = zones();
    let (_, own) = zones[0].put("k", "a");
    zones[1].put("k", "b");
    replicate(&mut zones);
    zones[0].write_ok("k", Content::Tombstone, WriteIntent::Context(own));
    assert_eq!(settled(&mut zones), ["-", "b"]);

    zones[0].delete("k");
    zones[1].put("k", "c");
    assert_eq!(settled(&mut zones), ["-", "c"]);
}

#[test]
fn log_of_the_previous_release_replays_its_deletes_unchanged() {
    let mut zones = zones_at(FeatureLevel::FLOOR, ConflictPolicy::Siblings);
    zones[0].put("k", "a");
    zones[1].put("k", "b");
    replicate(&mut zones);

    zones[0].delete("k");
    assert_eq!(settled(&mut zones), ["-", "b"]);
}

/// Lets both zones replace what they have read with `text`.
fn update_in_both(zones: &mut [TestZone; 2], text: &str) {
    for zone in zones {
        let read = WriteIntent::IfContext(zone.sibling_set("k").read_context());
        zone.write_ok("k", Content::derived(bytes(text)), read);
    }
}

#[test]
fn equal_results_of_read_modify_writes_are_a_conflict_until_one_is_chosen() {
    let mut zones = zones();
    zones[0].put("k", "100");
    replicate(&mut zones);

    update_in_both(&mut zones, "99");
    assert_eq!(settled(&mut zones), ["99", "99"]);
    zones[0].set_expiry("k", 50_000);
    assert_eq!(settled(&mut zones), ["99", "99"]);

    update_in_both(&mut zones, "99");
    assert_eq!(settled(&mut zones), ["99"]);
}

#[test]
fn equal_blind_puts_and_retries_of_one_update_merge() {
    let mut zones = zones();
    zones[0].put("k", "a");
    zones[1].put("k", "a");
    assert_eq!(settled(&mut zones), ["a"]);

    let op_id = zones[0].new_op_id();
    for zone in &mut zones {
        let content = Content::derived(bytes("b"));
        zone.write_with_op_id(op_id, "k", content, WriteIntent::Overwrite);
    }
    assert_eq!(settled(&mut zones), ["b"]);
}

#[test]
fn increment_builds_on_equal_initial_values_but_hides_no_conflict() {
    let increment = |contents: [Content; 2]| {
        let mut zones = zones();
        for (zone, content) in zones.iter_mut().zip(contents) {
            zone.write_ok("k", content, WriteIntent::Blind);
        }
        replicate(&mut zones);
        zones[0].write("k", Content::Add(1), WriteIntent::Blind);
        settled(&mut zones)
    };
    let derived = |text| Content::derived(bytes(text));

    assert_eq!(increment([value("7"), value("7")]), ["8"]);
    assert_eq!(increment([derived("0"), derived("0")]), ["1"]);
    assert_eq!(increment([value("5"), value("7")]), ["5", "7"]);
    assert_eq!(increment([derived("99"), derived("99")]), ["99", "99"]);
}

/// Returns what remains of a counter of 5 if the first zone changes its TTL after the second has written `content`.
fn after_concurrent_ttl_change(
    policy: ConflictPolicy,
    increments: i64,
    content: Content,
) -> Vec<String> {
    let mut zones = zones_at(FeatureLevel::NEWEST, policy);
    zones[0].increment("k", 5);
    replicate(&mut zones);

    (0..increments).for_each(|_| assert!(zones[0].increment("k", 1) > 5));
    zones[1].clock_ms = 2_000;
    zones[1].write_ok("k", content, WriteIntent::Overwrite);
    zones[0].clock_ms = 3_000;
    zones[0].set_expiry("k", 50_000);

    let all = settled(&mut zones);
    let set = zones[0].sibling_set("k");
    let winner = policy
        .read(&set)
        .versions()
        .pop()
        .and_then(|one| one.value());
    match winner.filter(|_| policy.is_lww()) {
        Some(winner) => vec![String::from_utf8(winner.to_vec()).unwrap()],
        None => all,
    }
}

#[test]
fn ttl_change_of_a_counter_revives_and_replaces_nothing() {
    for policy in [ConflictPolicy::Siblings, LWW] {
        assert_eq!(
            after_concurrent_ttl_change(policy, 0, Content::Tombstone),
            ["-"]
        );
        assert_eq!(
            after_concurrent_ttl_change(policy, 0, value("text")),
            ["text"]
        );
        assert_eq!(after_concurrent_ttl_change(policy, 0, value("9")), ["9"]);
    }
    assert_eq!(after_concurrent_ttl_change(LWW, 1, value("text")), ["text"]);
}

#[test]
fn increment_before_a_ttl_change_survives_a_concurrent_delete() {
    let remaining = after_concurrent_ttl_change(ConflictPolicy::Siblings, 2, Content::Tombstone);
    assert_eq!(remaining, ["2"]);
}

#[test]
fn write_after_a_failover_replaces_only_the_writers_earlier_version() {
    for (content, expected) in [(Content::Tombstone, "-"), (value("guest"), "guest")] {
        let mut zones = zones();
        let (_, earlier) = zones[0].put("k", "admin");
        zones[1].write_ok("k", content, WriteIntent::BlindAfter(earlier));
        assert_eq!(settled(&mut zones), [expected]);
    }

    let mut zones = zones();
    let (_, earlier) = zones[0].put("k", "admin");
    zones[0].put("k", "of another client");
    zones[1].write_ok("k", value("guest"), WriteIntent::BlindAfter(earlier));
    assert_eq!(settled(&mut zones), ["of another client", "guest"]);
}

#[test]
fn delete_also_removes_the_attempt_that_a_failed_zone_has_applied() {
    let mut zones = zones();
    let op_id = zones[0].new_op_id();
    for zone in &mut zones {
        zone.write_with_op_id(op_id, "k", value("admin"), WriteIntent::Blind);
    }
    zones[1].delete("k");

    assert_eq!(settled(&mut zones), ["-"]);
}
