//! Tests of TTLs: when a version expires, and how zones converge if only some of them have logged
//! the expiry. The expired version wins, unless it expired too early.

use super::*;

impl TestZone {
    pub(super) fn put_with_expiry(&mut self, key: &str, text: &str, expires_at_ms: u64) -> Dot {
        let op_id = self.new_op_id();
        let op = WriteOp {
            key: bytes(key),
            content: value(text),
            intent: WriteIntent::Blind,
            op_id,
            expires_at_ms: Some(expires_at_ms),
            waiter: ProposalWaiter::default(),
        };
        let outcome = self.apply(vec![Op::Write(op)]).outcomes.pop().unwrap().2;
        let WriteOutcome::Written { dot, .. } = outcome else {
            panic!("not written: {outcome:?}")
        };
        dot
    }

    /// Logs the expiry of the versions that are due, as a leader does when its clock reads
    /// `now_ms`. Returns the number of keys affected.
    fn expire_due(&mut self, now_ms: u64) -> usize {
        let keys = self.shard.due_keys(&self.engine, now_ms, 100).unwrap();
        let count = keys.len();
        self.clock_ms = self.clock_ms.max(now_ms);
        self.apply(vec![Op::Expire { keys }]);
        count
    }
}

#[test]
fn version_expires_at_its_expiry_time_and_not_before() {
    let mut zone = TestZone::new(1);
    zone.put_with_expiry("k", "1", 5_000);
    zone.put("other", "stays");
    assert_eq!(zone.expire_due(4_999), 0);
    assert_eq!(zone.values("k"), ["1"]);
    assert_eq!(zone.expire_due(5_000), 1);
    assert_eq!(
        (zone.values("k"), zone.meta().keys),
        (vec!["-".to_owned()], 1)
    );
    assert_eq!(zone.expire_due(9_000), 0);
    zone.check();
}

#[test]
fn entry_with_a_timestamp_before_the_expiry_time_expires_nothing() {
    let mut zone = TestZone::new(1);
    let dot = zone.put_with_expiry("k", "1", 5_000);
    let persistent_dot = zone.put("other", "1").0;
    let keys = vec![
        (bytes("k"), vec![dot]),
        (bytes("other"), vec![persistent_dot]),
    ];
    zone.apply(vec![Op::Expire { keys: keys.clone() }]);
    assert_eq!(zone.values("k"), ["1"]);
    zone.clock_ms = 5_000;
    zone.apply(vec![Op::Expire { keys }]);
    assert_eq!(zone.values("k"), ["-"]);
    assert_eq!(zone.values("other"), ["1"]);
    zone.check();
}

#[test]
fn expiry_of_a_replaced_version_does_not_affect_its_replacement() {
    let mut zone = TestZone::new(1);
    let dot = zone.put_with_expiry("k", "1", 5_000);
    zone.put("k", "2");
    assert_eq!(zone.expire_due(6_000), 0);
    zone.apply(vec![Op::Expire {
        keys: vec![(bytes("k"), vec![dot])],
    }]);
    assert_eq!(zone.values("k"), ["2"]);
    zone.check();
}

#[test]
fn redelivered_effect_does_not_revive_an_expired_version() {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    a.put_with_expiry("k", "1", 5_000);
    b.pull_all(&a);
    b.expire_due(5_000);
    let effects = a.outbox(incarnation(1), 0);
    b.apply(vec![Op::Merge {
        incarnation: incarnation(1),
        first: 1,
        effects,
    }]);
    assert_eq!(
        (a.values("k"), b.values("k")),
        (vec!["1".into()], vec!["-".into()])
    );
    b.check();
}

#[test]
fn logged_expiry_wins_in_anti_entropy() {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    a.put_with_expiry("k", "1", 5_000);
    b.pull_all(&a);
    b.expire_due(5_000);
    a.run_anti_entropy(&b, |_, _| {});
    assert_eq!(a.values("k"), ["-"]);
    a.check();
    b.run_anti_entropy(&a, |_, _| {});
    assert_eq!(a.sibling_set("k"), b.sibling_set("k"));
    b.check();
}

#[test]
fn single_zone_drops_an_expired_key() {
    let mut zone = TestZone::new(1);
    zone.put_with_expiry("k", "1", 5_000);
    zone.expire_due(5_000);
    assert_eq!(zone.run_gc(&[1]), 1);
    assert_eq!((zone.meta().tombstones, zone.meta().keys), (0, 0));
    zone.check();
}

#[test]
fn zones_with_different_clocks_converge_and_keep_an_expired_key_until_it_is_written() {
    let mut zones = [TestZone::new(1), TestZone::new(2)];
    zones[0].put_with_expiry("k", "1", 5_000);
    replicate(&mut zones);
    zones[0].expire_due(5_000);
    assert_eq!(zones[1].values("k"), ["1"]);
    zones[1].expire_due(5_000);
    let [a, b] = &mut zones;
    assert_eq!(a.sibling_set("k"), b.sibling_set("k"));
    for _ in 0..3 {
        a.pull_all(b);
        b.pull_all(a);
        assert_eq!((a.run_gc(&[1, 2]), b.run_gc(&[1, 2])), (0, 0));
    }
    a.delete("k");
    for _ in 0..3 {
        b.pull_all(a);
        a.pull_all(b);
        a.run_gc(&[1, 2]);
        b.run_gc(&[1, 2]);
    }
    assert_eq!((a.meta().tombstones, b.meta().tombstones), (0, 0));
    zones.iter().for_each(TestZone::check);
}

/// An expired key must be kept while its version is still live in another zone. Reproduces
/// simulator history 1179.
///
/// If the zone that has expired a version dropped the key together with its sibling tombstone, the
/// other zone would keep both. After the next write, only that zone would have a `deleted` sibling,
/// and the difference would be permanent.
#[test]
fn tombstone_is_kept_while_its_expired_sibling_is_live_in_another_zone() {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    a.put("k", "old");
    b.pull_all(&a);
    b.put_with_expiry("k", "1", 5_000);
    a.delete("k");
    let mut zones = [a, b];
    replicate(&mut zones);
    zones[1].expire_due(5_000);
    for _ in 0..3 {
        assert_eq!(zones[1].run_gc(&[1, 2]), 0);
        replicate(&mut zones);
    }
    zones[0].put("k", "2");
    replicate(&mut zones);
    for zone in &mut zones {
        zone.expire_due(5_000);
    }
    replicate(&mut zones);
    let [a, b] = &mut zones;
    assert_eq!(a.sibling_set("k"), b.sibling_set("k"));
    zones.iter().for_each(TestZone::check);
}

/// Returns two zones with a version that expires at 5,000 ms. The first zone has already expired
/// it, because its clock was ahead.
///
/// In both zones, anti-entropy revives only versions that expire after `now_ms`.
fn expired_in_first_zone(now_ms: u64) -> [TestZone; 2] {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    b.put_with_expiry("k", "1", 5_000);
    a.pull_all(&b);
    b.pull_all(&a);
    a.expire_due(90_000);
    assert_eq!(a.values("k"), ["-"]);
    (a.revive_after_ms, b.revive_after_ms) = (Some(now_ms), Some(now_ms));
    [a, b]
}

#[test]
fn early_expiry_is_reverted_whichever_zone_runs_anti_entropy_first() {
    for first in [0, 1] {
        let mut zones = expired_in_first_zone(4_999);
        for to in [first, 1 - first] {
            let [a, b] = &mut zones;
            if to == 0 {
                a.run_anti_entropy(b, |_, _| {});
            } else {
                b.run_anti_entropy(a, |_, _| {});
            }
        }
        let [a, b] = &mut zones;
        assert_eq!(
            (a.values("k"), a.sibling_set("k")),
            (vec!["1".into()], b.sibling_set("k"))
        );
        assert_eq!((a.meta().keys, a.meta().tombstones), (1, 0));
        assert_eq!((a.expire_due(4_999), a.expire_due(5_000)), (0, 1));
        b.expire_due(5_000);
        assert_eq!(
            (a.values("k"), a.sibling_set("k")),
            (vec!["-".into()], b.sibling_set("k"))
        );
        zones.iter().for_each(TestZone::check);
    }
}

#[test]
fn anti_entropy_neither_revives_nor_expires_a_version_that_is_due() {
    for now_ms in [5_000, u64::MAX] {
        let [mut a, mut b] = expired_in_first_zone(now_ms);
        a.run_anti_entropy(&b, |_, _| {});
        b.run_anti_entropy(&a, |_, _| {});
        assert_eq!(
            (a.values("k"), b.values("k")),
            (vec!["-".into()], vec!["1".into()])
        );
        b.expire_due(5_000);
        assert_eq!(a.sibling_set("k"), b.sibling_set("k"));
    }
}

/// Anti-entropy must not revive an expired version from a zone that is missing writes to the key,
/// because one of those writes may have replaced the version.
#[test]
fn version_is_not_revived_from_a_zone_that_is_missing_writes_to_the_key() {
    let [mut a, mut b] = expired_in_first_zone(4_999);
    let mut c = TestZone::new(3);
    c.put("k", "2");
    a.pull_all(&c);
    a.run_anti_entropy(&b, |_, _| {});
    assert_eq!(a.values("k"), ["-", "2"]);
    b.pull_all(&c);
    a.run_anti_entropy(&b, |_, _| {});
    assert_eq!(
        (a.values("k"), a.sibling_set("k")),
        (vec!["1".into(), "2".into()], b.sibling_set("k"))
    );
    a.check();
}

#[test]
fn expired_key_is_dropped_once_it_is_live_in_no_zone() {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    a.put_with_expiry("k", "1", 5_000);
    b.pull_all(&a);
    a.pull_all(&b);
    a.expire_due(5_000);
    assert_eq!((a.run_gc(&[1, 2]), a.run_gc(&[1, 2])), (0, 0));
    let report = |zone: &mut TestZone| zone.shard.no_expiry_until_ms(&zone.engine).unwrap();
    for (expires, dropped) in [(false, 0), (true, 1)] {
        if expires {
            b.expire_due(5_000);
        }
        a.peer_no_expiry_until_ms
            .insert(incarnation(2), report(&mut b));
        let first = a.run_gc(&[1, 2]);
        assert_eq!(first + a.run_gc(&[1, 2]), dropped, "{}", report(&mut b));
    }
    assert!(a.sibling_set("k").context().is_empty());
    a.check();
}

#[test]
fn zone_reports_the_time_up_to_which_no_live_version_expires() {
    let mut zone = TestZone::new(1);
    let report = |zone: &mut TestZone| zone.shard.no_expiry_until_ms(&zone.engine).unwrap();
    assert_eq!(report(&mut zone), u64::MAX);
    zone.put_with_expiry("later", "1", 9_000);
    zone.put_with_expiry("k", "1", 5_000);
    assert_eq!(report(&mut zone), 4_999);
    zone.expire_due(5_000);
    assert_eq!(report(&mut zone), 8_999);
}
