//! Tests of TTLs: when a version expires, and how zones converge if only some of them have logged
//! the expiry. The expired version wins, unless it expired too early.

use super::*;

impl Zone {
    pub(super) fn put_until(&mut self, key: &str, text: &str, expires_at_ms: u64) -> Dot {
        let op_id = self.new_op_id();
        let op = WriteOp {
            key: bytes(key),
            content: value(text),
            intent: WriteIntent::Blind,
            op_id,
            expires_at_ms: Some(expires_at_ms),
            waiter: Waiter::default(),
        };
        let outcome = self.entry(vec![Op::Write(op)]).outcomes.pop().unwrap().2;
        let WriteOutcome::Written { dot, .. } = outcome else {
            panic!("not written: {outcome:?}")
        };
        dot
    }

    /// Logs the expiry of the versions that are due, as a leader does when its clock reads
    /// `now_ms`. Returns the number of keys affected.
    fn expire_at(&mut self, now_ms: u64) -> usize {
        let keys = self.shard.due(&self.engine, now_ms, 100).unwrap();
        let count = keys.len();
        self.clock_ms = self.clock_ms.max(now_ms);
        self.entry(vec![Op::Expire { keys }]);
        count
    }
}

#[test]
fn a_version_expires_at_its_time_and_not_before() {
    let mut zone = Zone::new(1);
    zone.put_until("k", "1", 5_000);
    zone.put("other", "stays");
    assert_eq!(zone.expire_at(4_999), 0);
    assert_eq!(zone.values("k"), ["1"]);
    assert_eq!(zone.expire_at(5_000), 1);
    assert_eq!(
        (zone.values("k"), zone.meta().keys),
        (vec!["-".to_owned()], 1)
    );
    assert_eq!(zone.expire_at(9_000), 0);
    zone.check();
}

#[test]
fn an_entry_whose_own_time_is_earlier_expires_nothing() {
    let mut zone = Zone::new(1);
    let dot = zone.put_until("k", "1", 5_000);
    let forever = zone.put("other", "1").0;
    let keys = vec![(bytes("k"), vec![dot]), (bytes("other"), vec![forever])];
    zone.entry(vec![Op::Expire { keys: keys.clone() }]);
    assert_eq!(zone.values("k"), ["1"]);
    zone.clock_ms = 5_000;
    zone.entry(vec![Op::Expire { keys }]);
    assert_eq!(zone.values("k"), ["-"]);
    assert_eq!(zone.values("other"), ["1"]);
    zone.check();
}

#[test]
fn what_was_written_over_a_version_that_expires_stays() {
    let mut zone = Zone::new(1);
    let dot = zone.put_until("k", "1", 5_000);
    zone.put("k", "2");
    assert_eq!(zone.expire_at(6_000), 0);
    zone.entry(vec![Op::Expire {
        keys: vec![(bytes("k"), vec![dot])],
    }]);
    assert_eq!(zone.values("k"), ["2"]);
    zone.check();
}

#[test]
fn an_effect_that_comes_again_after_its_expiry_changes_nothing() {
    let (mut a, mut b) = (Zone::new(1), Zone::new(2));
    a.put_until("k", "1", 5_000);
    b.pull_all(&a);
    b.expire_at(5_000);
    let effects = a.outbox(incarnation(1), 0);
    b.entry(vec![Op::Merge {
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
fn of_two_zones_that_compare_the_one_that_has_logged_the_expiry_wins() {
    let (mut a, mut b) = (Zone::new(1), Zone::new(2));
    a.put_until("k", "1", 5_000);
    b.pull_all(&a);
    b.expire_at(5_000);
    a.compare(&b, |_, _| {});
    assert_eq!(a.values("k"), ["-"]);
    a.check();
    b.compare(&a, |_, _| {});
    assert_eq!(a.set("k"), b.set("k"));
    b.check();
}

#[test]
fn the_only_zone_forgets_an_expired_key() {
    let mut zone = Zone::new(1);
    zone.put_until("k", "1", 5_000);
    zone.expire_at(5_000);
    assert_eq!(zone.collect(&[1]), 1);
    assert_eq!((zone.meta().tombstones, zone.meta().keys), (0, 0));
    zone.check();
}

#[test]
fn zones_with_other_clocks_end_the_same_and_keep_the_expired_key_until_it_is_written() {
    let mut zones = [Zone::new(1), Zone::new(2)];
    zones[0].put_until("k", "1", 5_000);
    replicate(&mut zones);
    zones[0].expire_at(5_000);
    assert_eq!(zones[1].values("k"), ["1"]);
    zones[1].expire_at(5_000);
    let [a, b] = &mut zones;
    assert_eq!(a.set("k"), b.set("k"));
    for _ in 0..3 {
        a.pull_all(b);
        b.pull_all(a);
        assert_eq!((a.collect(&[1, 2]), b.collect(&[1, 2])), (0, 0));
    }
    a.delete("k");
    for _ in 0..3 {
        b.pull_all(a);
        a.pull_all(b);
        a.collect(&[1, 2]);
        b.collect(&[1, 2]);
    }
    assert_eq!((a.meta().tombstones, b.meta().tombstones), (0, 0));
    zones.iter().for_each(Zone::check);
}

/// Reproduces simulator history 1179.
///
/// If the zone that has expired a version dropped the key together with its sibling tombstone, the
/// other zone would keep both. After the next write, only that zone would have a `deleted` sibling,
/// and the difference would be permanent.
#[test]
fn a_tombstone_is_not_dropped_with_a_version_that_another_zone_has_live() {
    let (mut a, mut b) = (Zone::new(1), Zone::new(2));
    a.put("k", "old");
    b.pull_all(&a);
    b.put_until("k", "1", 5_000);
    a.delete("k");
    let mut zones = [a, b];
    replicate(&mut zones);
    zones[1].expire_at(5_000);
    for _ in 0..3 {
        assert_eq!(zones[1].collect(&[1, 2]), 0);
        replicate(&mut zones);
    }
    zones[0].put("k", "2");
    replicate(&mut zones);
    for zone in &mut zones {
        zone.expire_at(5_000);
    }
    replicate(&mut zones);
    let [a, b] = &mut zones;
    assert_eq!(a.set("k"), b.set("k"));
    zones.iter().for_each(Zone::check);
}

/// Returns two zones with a version that expires at 5,000 ms. The first zone has already expired
/// it, because its clock was ahead.
///
/// In both zones, anti-entropy revives only versions that expire after `now_ms`.
fn expired_in_one(now_ms: u64) -> [Zone; 2] {
    let (mut a, mut b) = (Zone::new(1), Zone::new(2));
    b.put_until("k", "1", 5_000);
    a.pull_all(&b);
    b.pull_all(&a);
    a.expire_at(90_000);
    assert_eq!(a.values("k"), ["-"]);
    (a.ends_after_ms, b.ends_after_ms) = (Some(now_ms), Some(now_ms));
    [a, b]
}

#[test]
fn what_one_zone_has_expired_too_early_comes_back_whoever_compares_first() {
    for first in [0, 1] {
        let mut zones = expired_in_one(4_999);
        for to in [first, 1 - first] {
            let [a, b] = &mut zones;
            if to == 0 {
                a.compare(b, |_, _| {});
            } else {
                b.compare(a, |_, _| {});
            }
        }
        let [a, b] = &mut zones;
        assert_eq!((a.values("k"), a.set("k")), (vec!["1".into()], b.set("k")));
        assert_eq!((a.meta().keys, a.meta().tombstones), (1, 0));
        assert_eq!((a.expire_at(4_999), a.expire_at(5_000)), (0, 1));
        b.expire_at(5_000);
        assert_eq!((a.values("k"), a.set("k")), (vec!["-".into()], b.set("k")));
        zones.iter().for_each(Zone::check);
    }
}

#[test]
fn a_version_whose_time_has_come_does_not_come_back_and_stays_where_it_lives_until_that_is_logged()
{
    for now_ms in [5_000, u64::MAX] {
        let [mut a, mut b] = expired_in_one(now_ms);
        a.compare(&b, |_, _| {});
        b.compare(&a, |_, _| {});
        assert_eq!(
            (a.values("k"), b.values("k")),
            (vec!["-".into()], vec!["1".into()])
        );
        b.expire_at(5_000);
        assert_eq!(a.set("k"), b.set("k"));
    }
}

/// The version may have been replaced by a write that the source zone has not seen.
#[test]
fn a_version_does_not_come_back_from_a_zone_that_has_seen_less_of_the_key() {
    let [mut a, mut b] = expired_in_one(4_999);
    let mut c = Zone::new(3);
    c.put("k", "2");
    a.pull_all(&c);
    a.compare(&b, |_, _| {});
    assert_eq!(a.values("k"), ["-", "2"]);
    b.pull_all(&c);
    a.compare(&b, |_, _| {});
    assert_eq!(
        (a.values("k"), a.set("k")),
        (vec!["1".into(), "2".into()], b.set("k"))
    );
    a.check();
}

#[test]
fn a_key_that_has_expired_is_forgotten_once_it_lives_nowhere() {
    let (mut a, mut b) = (Zone::new(1), Zone::new(2));
    a.put_until("k", "1", 5_000);
    b.pull_all(&a);
    a.pull_all(&b);
    a.expire_at(5_000);
    assert_eq!((a.collect(&[1, 2]), a.collect(&[1, 2])), (0, 0));
    let said = |zone: &mut Zone| zone.shard.nothing_ends_by_ms(&zone.engine).unwrap();
    for (expires, forgotten) in [(false, 0), (true, 1)] {
        if expires {
            b.expire_at(5_000);
        }
        a.endings.insert(incarnation(2), said(&mut b));
        let first = a.collect(&[1, 2]);
        assert_eq!(first + a.collect(&[1, 2]), forgotten, "{}", said(&mut b));
    }
    assert!(a.set("k").context().is_empty());
    a.check();
}

#[test]
fn a_zone_says_up_to_what_time_nothing_live_ends() {
    let mut zone = Zone::new(1);
    let said = |zone: &mut Zone| zone.shard.nothing_ends_by_ms(&zone.engine).unwrap();
    assert_eq!(said(&mut zone), u64::MAX);
    zone.put_until("later", "1", 9_000);
    zone.put_until("k", "1", 5_000);
    assert_eq!(said(&mut zone), 4_999);
    zone.expire_at(5_000);
    assert_eq!(said(&mut zone), 8_999);
}
