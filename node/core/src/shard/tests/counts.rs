//! Tests of counters, which all zones can increment concurrently.

use meridian_causal::NotCounted;

use super::*;
use crate::catalog::level::Level;

impl Zone {
    /// Creates a zone at a feature level that supports counters.
    pub(super) fn counting(zone: u16) -> Self {
        let mut zone = Self::new(zone);
        let level = Level::NEWEST;
        zone.entry(vec![Op::Rise { level }]);
        zone
    }

    /// Increments a counter and returns its new value.
    pub(super) fn add(&mut self, key: &str, by: i64) -> i64 {
        let outcome = self.write(key, Content::Add(by), WriteIntent::Blind);
        let WriteOutcome::Written {
            number: Some(sum), ..
        } = outcome
        else {
            panic!("not added: {outcome:?}")
        };
        sum
    }

    /// Returns the values that a read of the key returns.
    pub(super) fn found(&self, key: &str) -> Vec<String> {
        let set = self.set(key);
        let values = set.versions().into_iter().filter_map(|found| found.value());
        values
            .map(|value| String::from_utf8(value.to_vec()).unwrap())
            .collect()
    }
}

#[test]
fn what_two_zones_add_at_once_sums_up_and_is_no_conflict() {
    let mut zones = [Zone::counting(1), Zone::counting(2)];
    assert_eq!(zones[0].add("k", 2), 2);
    assert_eq!(zones[1].add("k", 3), 3);
    replicate(&mut zones);
    for zone in &mut zones {
        assert_eq!(zone.found("k"), ["5"]);
        assert_eq!(zone.meta().conflicts, 0);
        zone.check();
    }
    assert_eq!(zones[0].add("k", -1), 4);
    replicate(&mut zones);
    assert_eq!(zones[1].set("k").siblings().len(), 1, "at rest it is one");
}

#[test]
fn an_add_that_is_sent_again_counts_once() {
    let mut zone = Zone::counting(1);
    let op_id = zone.new_op_id();
    for again in [false, true] {
        let outcome = zone.write_as(op_id, "k", Content::Add(2), WriteIntent::Blind);
        let WriteOutcome::Written {
            repeated, number, ..
        } = outcome
        else {
            panic!("{outcome:?}")
        };
        assert_eq!((repeated, number), (again, Some(2)));
    }
    assert_eq!(zone.found("k"), ["2"]);
}

#[test]
fn whoever_sets_a_number_ends_what_it_has_seen_and_no_more() {
    let mut zones = [Zone::counting(1), Zone::counting(2)];
    zones[0].add("k", 7);
    replicate(&mut zones);
    zones[0].put("k", "100");
    zones[1].add("k", 1);
    replicate(&mut zones);
    assert_eq!(zones[0].found("k"), ["101"]);
    assert_eq!(zones[0].set("k"), zones[1].set("k"));
    zones[1].delete("k");
    zones[0].add("k", 1);
    replicate(&mut zones);
    assert_eq!(zones[1].found("k"), ["1"]);
    zones[0].check();
}

#[test]
fn nothing_is_added_to_a_text_nor_beyond_64_bits() {
    let mut zone = Zone::counting(1);
    zone.put("text", "seven");
    zone.put("full", &i64::MAX.to_string());
    for (key, why) in [
        ("text", NotCounted::NotANumber),
        ("full", NotCounted::OutOfRange),
    ] {
        let before = zone.set(key);
        let refused = zone.write(key, Content::Add(1), WriteIntent::Blind);
        assert_eq!(refused, WriteOutcome::NotCounted(why));
        assert_eq!(zone.set(key), before);
    }
    assert_eq!(zone.add("full", -7), i64::MAX - 7);
}

/// The former home zone may already have applied the increment, and the promoted mirror may contain
/// it.
#[test]
fn a_promoted_shard_does_no_add_from_before_it() {
    let base = VersionVector::new();
    let mut zone = Zone::counting(1);
    let before = zone.new_op_id();
    zone.clock_ms = 5_000;
    zone.entry(vec![Op::Found { base: base.clone() }]);
    let refused = zone.write_as(before, "k", Content::Add(1), WriteIntent::Blind);
    assert_eq!(refused, WriteOutcome::OutcomeUnknown);
    zone.index += 5_000;
    assert_eq!(zone.add("k", 2), 2);
    // At a feature level without counters, the shard must not keep a floor for increments.
    // `run_turn` verifies this by comparing the in-memory metadata with the stored record after
    // each entry.
    Zone::new(2).entry(vec![Op::Found { base }]);
}
