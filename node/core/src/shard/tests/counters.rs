//! Tests of counters, which all zones can increment concurrently.

use meridian_causal::UpdateError;

use super::*;
use crate::catalog::feature_level::FeatureLevel;

impl TestZone {
    /// Creates a zone at a feature level that supports counters.
    pub(super) fn with_counters(zone: u16) -> Self {
        let mut zone = Self::new(zone);
        let level = FeatureLevel::NEWEST;
        zone.apply(vec![Op::RaiseLevel { level }]);
        zone
    }

    /// Increments a counter and returns its new value.
    pub(super) fn increment(&mut self, key: &str, delta: i64) -> i64 {
        let outcome = self.write(key, Content::Add(delta), WriteIntent::Blind);
        let WriteOutcome::Written {
            number: Some(sum), ..
        } = outcome
        else {
            panic!("not added: {outcome:?}")
        };
        sum
    }

    /// Returns the values that a read of the key returns.
    pub(super) fn read_values(&self, key: &str) -> Vec<String> {
        let set = self.sibling_set(key);
        let values = set
            .versions()
            .into_iter()
            .filter_map(|version| version.value());
        values
            .map(|value| String::from_utf8(value.to_vec()).unwrap())
            .collect()
    }
}

#[test]
fn concurrent_increments_are_summed_without_a_conflict() {
    let mut zones = [TestZone::with_counters(1), TestZone::with_counters(2)];
    assert_eq!(zones[0].increment("k", 2), 2);
    assert_eq!(zones[1].increment("k", 3), 3);
    replicate(&mut zones);
    for zone in &mut zones {
        assert_eq!(zone.read_values("k"), ["5"]);
        assert_eq!(zone.meta().conflicts, 0);
        zone.check();
    }
    assert_eq!(zones[0].increment("k", -1), 4);
    replicate(&mut zones);
    assert_eq!(
        zones[1].sibling_set("k").siblings().len(),
        1,
        "at rest it is one"
    );
}

#[test]
fn retried_increment_is_applied_once() {
    let mut zone = TestZone::with_counters(1);
    let op_id = zone.new_op_id();
    for is_retry in [false, true] {
        let outcome = zone.write_with_op_id(op_id, "k", Content::Add(2), WriteIntent::Blind);
        let WriteOutcome::Written {
            repeated, number, ..
        } = outcome
        else {
            panic!("{outcome:?}")
        };
        assert_eq!((repeated, number), (is_retry, Some(2)));
    }
    assert_eq!(zone.read_values("k"), ["2"]);
}

#[test]
fn put_or_delete_resets_only_the_increments_it_has_seen() {
    let mut zones = [TestZone::with_counters(1), TestZone::with_counters(2)];
    zones[0].increment("k", 7);
    replicate(&mut zones);
    zones[0].put("k", "100");
    zones[1].increment("k", 1);
    replicate(&mut zones);
    assert_eq!(zones[0].read_values("k"), ["101"]);
    assert_eq!(zones[0].sibling_set("k"), zones[1].sibling_set("k"));
    zones[1].delete("k");
    zones[0].increment("k", 1);
    replicate(&mut zones);
    assert_eq!(zones[1].read_values("k"), ["1"]);
    zones[0].check();
}

#[test]
fn increment_of_a_non_integer_or_past_64_bits_is_rejected() {
    let mut zone = TestZone::with_counters(1);
    zone.put("text", "seven");
    zone.put("full", &i64::MAX.to_string());
    for (key, error) in [
        ("text", UpdateError::NotANumber),
        ("full", UpdateError::OutOfRange),
    ] {
        let before = zone.sibling_set(key);
        let rejected = zone.write(key, Content::Add(1), WriteIntent::Blind);
        assert_eq!(rejected, WriteOutcome::UpdateFailed(error));
        assert_eq!(zone.sibling_set(key), before);
    }
    assert_eq!(zone.increment("full", -7), i64::MAX - 7);
}

/// After a failover of a `snapshot` keyspace, a retried increment could count twice: the former
/// home zone may already have applied it, and the snapshot from which the new home zone starts may
/// contain it.
#[test]
fn promoted_shard_rejects_increments_issued_before_the_promotion() {
    let base = VersionVector::new();
    let mut zone = TestZone::with_counters(1);
    let old_op_id = zone.new_op_id();
    zone.clock_ms = 5_000;
    zone.apply(vec![Op::SetPromotionBase { base: base.clone() }]);
    let rejected = zone.write_with_op_id(old_op_id, "k", Content::Add(1), WriteIntent::Blind);
    assert_eq!(rejected, WriteOutcome::OutcomeUnknown);
    zone.index += 5_000;
    assert_eq!(zone.increment("k", 2), 2);
    // At a feature level without counters, the shard must not keep a floor for increments.
    // `run_turn` verifies this by comparing the in-memory metadata with the stored record after
    // each entry.
    TestZone::new(2).apply(vec![Op::SetPromotionBase { base }]);
}
