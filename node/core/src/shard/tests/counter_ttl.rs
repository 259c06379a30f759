//! Tests of counter TTLs. An expiry time that one zone sets also applies to the increments of other
//! zones.

use super::*;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;

impl TestZone {
    /// Sets the expiry time of a key without changing its value.
    pub(super) fn set_expiry(&mut self, key: &str, expires_at_ms: u64) {
        let op_id = self.new_op_id();
        let op = WriteOp {
            key: bytes(key),
            content: Content::SetExpiry,
            intent: WriteIntent::Blind,
            op_id,
            expires_at_ms: Some(expires_at_ms),
            waiter: ProposalWaiter::default(),
        };
        self.apply(vec![Op::Write(op)]);
    }

    /// Repeatedly finds and expires the versions whose TTL has passed, as a leader does when its
    /// clock reads `now_ms`, and asserts that none remains.
    pub(super) fn run_expiry(&mut self, now_ms: u64) {
        self.clock_ms = self.clock_ms.max(now_ms);
        for _ in 0..4 {
            let keys = self.shard.due_keys(&self.engine, now_ms, 100).unwrap();
            self.apply(vec![Op::Expire { keys }]);
        }
        let remaining = self.shard.due_keys(&self.engine, now_ms, 100).unwrap();
        assert_eq!(remaining, [], "nothing is looked at for ever");
    }
}

/// Returns two zones that were partitioned from each other while a counter had the value 1.
///
/// The first zone has expired the counter at 5,000 ms. The second zone has incremented it both
/// before and after that time.
fn expired_in_first_zone(level: FeatureLevel) -> [TestZone; 2] {
    let mut zones = [TestZone::new(1), TestZone::new(2)];
    for zone in &mut zones {
        zone.apply(vec![Op::RaiseLevel { level }]);
    }
    zones[0].increment("k", 1);
    replicate(&mut zones);
    zones[0].set_expiry("k", 5_000);
    assert_eq!(zones[1].increment("k", 1), 2);
    zones[0].run_expiry(5_000);
    zones[1].run_expiry(6_000);
    assert_eq!(zones[1].increment("k", 1), 3);
    zones
}

#[test]
fn expiry_set_in_one_zone_applies_to_increments_of_other_zones() {
    let mut zones = expired_in_first_zone(FeatureLevel::AGREED_TIME);
    replicate(&mut zones);
    for _ in 0..2 {
        for zone in &mut zones {
            zone.run_expiry(6_000);
        }
        replicate(&mut zones);
    }
    assert_eq!(zones[0].sibling_set("k"), zones[1].sibling_set("k"));
    for zone in &mut zones {
        assert!(
            !zone.sibling_set("k").has_live(),
            "{:?}",
            zone.sibling_set("k")
        );
        assert_eq!(zone.increment("k", 1), 1, "another window begins");
        zone.check();
    }
}

#[test]
fn earlier_feature_level_uses_the_longest_ttl() {
    let mut zones = expired_in_first_zone(FeatureLevel(FeatureLevel::AGREED_TIME.0 - 1));
    replicate(&mut zones);
    for zone in &mut zones {
        zone.run_expiry(6_000);
        assert_eq!(zone.read_values("k"), ["2"]);
        zone.check();
    }
}

#[test]
fn increment_before_the_expiry_round_starts_a_new_counter() {
    let mut zones = expired_in_first_zone(FeatureLevel::AGREED_TIME);
    replicate(&mut zones);
    zones[0].agreed_ms = Some(6_000);
    assert_eq!(zones[0].increment("k", 1), 1);
    zones[0].check();
}

/// A counter may be hidden by a newer value under last-writer-wins. Its expiry is not a client
/// write, so it must not change which version wins.
#[test]
fn expiry_of_a_losing_counter_does_not_affect_the_visible_value() {
    let mut zones = expired_in_first_zone(FeatureLevel::AGREED_TIME);
    let policy = ConflictPolicy::Newest { keep_ms: 0 };
    for zone in &mut zones {
        zone.apply(vec![Op::SetConflictPolicy(policy)]);
    }
    let concurrent = WriteIntent::Context(CausalContext::new());
    zones[0].clock_ms = 7_000;
    zones[0].write_ok("k", value("text"), concurrent);
    replicate(&mut zones);
    for zone in &mut zones {
        zone.run_expiry(8_000);
        let set = zone.sibling_set("k");
        let visible = policy.without_losers(&set).into_owned();
        let visible = visible.versions();
        assert_eq!(visible.len(), 1, "{set:?}");
        assert_eq!(visible[0].value(), Some(bytes("text")));
    }
}
