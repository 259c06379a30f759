//! Tests that a group restored from an old copy of its store continues under a new incarnation
//! without losing writes.

use super::*;
use crate::store::keys::{OutboxKey, OutboxRecord};

const NEW_INCARNATION_ID: u64 = 99;

fn new_incarnation() -> Incarnation {
    Incarnation::new(ZoneId(1), NEW_INCARNATION_ID)
}

/// A copy of a zone's store and log index. Restoring it discards the writes and sequence numbers
/// that the zone has used since.
struct StoreCopy {
    engine: MemoryEngine,
    index: u64,
}

fn copy_store(zone: &TestZone) -> StoreCopy {
    StoreCopy {
        engine: zone.engine.fork(),
        index: zone.index,
    }
}

fn restore_store(zone: &mut TestZone, copy: &StoreCopy) {
    zone.engine = copy.engine.fork();
    zone.index = copy.index;
    zone.restart(InjectedBugs::default());
}

fn enter_quarantine(zone: &mut TestZone, resume: u64) {
    let incarnation = zone.meta().incarnation;
    zone.apply(vec![Op::Quarantine {
        incarnation,
        resume,
    }]);
    assert_eq!(zone.meta().quarantined, Some(resume));
}

fn switch_incarnation(zone: &mut TestZone, new: Incarnation) -> EntryResults {
    let old = zone.meta().incarnation;
    zone.apply(vec![Op::TakeIncarnation { old, new }])
}

/// Returns three zones, of which zone 1 was restored from an old copy.
///
/// Zone 1 makes two writes that both other zones receive, and is then copied. It makes two more
/// writes that only zone 3 receives, and is then restored from the copy.
fn zones_after_restore() -> [TestZone; 3] {
    let (mut a, mut b, mut c) = (TestZone::new(1), TestZone::new(2), TestZone::new(3));
    a.put("both", "1");
    b.put("foreign", "b");
    a.pull_all(&b);
    a.put("kept", "2");
    b.pull_all(&a);
    let old_copy = copy_store(&a);
    a.put("both", "true 3");
    a.put("true", "true 4");
    c.pull_all(&a);
    restore_store(&mut a, &old_copy);
    [a, b, c]
}

fn converge_and_check(mut zones: [TestZone; 3], keys: &[&str]) -> [TestZone; 3] {
    replicate(&mut zones);
    let [a, b, c] = &zones;
    for key in keys {
        assert_eq!(
            a.sibling_set(key).siblings(),
            b.sibling_set(key).siblings(),
            "{key}"
        );
        assert_eq!(
            a.sibling_set(key).siblings(),
            c.sibling_set(key).siblings(),
            "{key}"
        );
    }
    assert!(a.received() == b.received() && b.received() == c.received());
    for zone in &zones {
        zone.check();
        check_outbox(zone);
    }
    zones
}

/// Asserts that the outbox contains exactly the received writes that have not been trimmed, and
/// that its byte totals are consistent.
fn check_outbox(zone: &TestZone) {
    let meta = zone.meta();
    let mut bytes = 0;
    for (incarnation, received) in meta.received.iter() {
        let floor = meta.outbox_floor.get(incarnation);
        let effect_count = zone.outbox(incarnation, floor).len();
        assert_eq!(u64::try_from(effect_count).unwrap(), received - floor);
        let totals = meta.outbox_totals.get(&incarnation);
        let totals = totals.copied().unwrap_or_default();
        let mut before = totals.trimmed;
        for counter in floor + 1..=received {
            let store_key = OutboxKey::encode(SHARD_PREFIX, Dot::new(incarnation, counter));
            let record: OutboxRecord = OutboxKey::decode_record(
                &store_key,
                &meridian_storage::Read::get(&zone.engine, &store_key)
                    .unwrap()
                    .unwrap(),
            )
            .unwrap();
            assert_eq!(record.bytes_before, before);
            before = record.bytes_through;
        }
        assert_eq!(before, totals.appended);
        bytes += totals.retained();
    }
    assert_eq!(bytes, meta.outbox_bytes);
}

#[test]
fn writes_made_before_and_after_the_restore_all_survive() {
    let [mut a, b, c] = zones_after_restore();
    let (dot, _) = a.put("mine", "new 3");
    assert_eq!(
        dot,
        Dot::new(incarnation(1), 3),
        "known elsewhere as another"
    );
    a.put("both", "new 4");
    a.put("foreign", "new 5");
    enter_quarantine(&mut a, 2);
    let applied = switch_incarnation(&mut a, new_incarnation());
    assert!(applied.reincarnated);
    let dots: Vec<Dot> = applied.effects.iter().map(|(dot, _)| *dot).collect();
    assert_eq!(dots, [1, 2, 3].map(|n| Dot::new(new_incarnation(), n)));
    assert_eq!(a.received().get(incarnation(1)), 2);
    check_outbox(&a);
    let [a, ..] = converge_and_check([a, b, c], &["both", "kept", "mine", "true", "foreign"]);
    assert_eq!(a.values("mine"), ["new 3"]);
    assert_eq!(a.values("true"), ["true 4"]);
    assert_eq!(a.values("both").len(), 2, "neither had seen the other");
    assert_eq!(
        a.values("foreign"),
        ["new 5"],
        "it had seen what it replaced"
    );
}

#[test]
fn version_replaced_by_a_superseded_write_stays_replaced_in_all_zones() {
    let [mut a, b, c] = zones_after_restore();
    a.put("foreign", "new 3");
    a.put("foreign", "new 4");
    enter_quarantine(&mut a, 2);
    switch_incarnation(&mut a, new_incarnation());
    let [a, ..] = converge_and_check([a, b, c], &["foreign"]);
    assert_eq!(a.values("foreign"), ["new 4"]);
}

#[test]
fn retry_returns_the_renamed_dot_and_takes_effect_once() {
    let [mut a, b, c] = zones_after_restore();
    let op_id = a.new_op_id();
    a.write_with_op_id(op_id, "mine", value("new 3"), WriteIntent::Blind);
    enter_quarantine(&mut a, 2);
    switch_incarnation(&mut a, new_incarnation());
    let dot = Dot::new(new_incarnation(), 1);
    let retry = a.write_with_op_id(op_id, "mine", value("new 3"), WriteIntent::Blind);
    let WriteOutcome::Written {
        dot: retry_dot,
        context,
        repeated: true,
        ..
    } = retry
    else {
        panic!("not repeated: {retry:?}")
    };
    assert_eq!(retry_dot, dot);
    assert!(context.covers(dot) && !context.covers(Dot::new(incarnation(1), 3)));
    let [_, mut b, _] = converge_and_check([a, b, c], &["mine"]);
    let remote_retry = b.write_with_op_id(op_id, "mine", value("new 3"), WriteIntent::Blind);
    assert!(
        matches!(remote_retry, WriteOutcome::Written { dot: remote_dot, repeated: true, .. } if remote_dot == dot)
    );
    assert_eq!(b.values("mine"), ["new 3"]);
}

#[test]
fn key_deleted_after_the_restore_stays_deleted() {
    let [mut a, b, c] = zones_after_restore();
    a.delete("kept");
    a.delete("foreign");
    enter_quarantine(&mut a, 2);
    switch_incarnation(&mut a, new_incarnation());
    let zones = converge_and_check([a, b, c], &["kept", "foreign"]);
    for zone in &zones {
        assert!(!zone.sibling_set("kept").has_live() && !zone.sibling_set("foreign").has_live());
    }
}

#[test]
fn writes_trimmed_from_the_outbox_are_renamed_and_replicated_by_anti_entropy() {
    let [mut a, mut b, mut c] = zones_after_restore();
    a.put("mine", "new 3");
    a.put("later", "new 4");
    let through = VersionVector::from_iter([(incarnation(1), 3)]);
    a.apply(vec![Op::TrimOutbox { through }]);
    enter_quarantine(&mut a, 2);
    switch_incarnation(&mut a, new_incarnation());
    check_outbox(&a);
    assert_eq!(a.meta().outbox_floor.get(new_incarnation()), 1);
    for zone in [&mut b, &mut c] {
        zone.run_anti_entropy(&a, |_, _| {});
    }
    let [a, b, _] = converge_and_check([a, b, c], &["mine", "later", "true"]);
    assert_eq!(b.values("mine"), ["new 3"]);
    assert_eq!(a.values("true"), ["true 4"]);
}

#[test]
fn writes_after_a_restart_continue_the_new_incarnation() {
    let [mut a, b, c] = zones_after_restore();
    a.put("mine", "new 3");
    enter_quarantine(&mut a, 2);
    switch_incarnation(&mut a, new_incarnation());
    a.restart(InjectedBugs::default());
    assert_eq!(a.put("mine", "later").0, Dot::new(new_incarnation(), 2));
    let [a, ..] = converge_and_check([a, b, c], &["mine"]);
    assert_eq!(a.values("mine"), ["later"]);
}

#[test]
fn incarnation_switch_requires_quarantine_and_an_unused_incarnation() {
    let [mut a, b, _] = zones_after_restore();
    a.pull_all(&b);
    let before = a.meta().clone();
    switch_incarnation(&mut a, new_incarnation());
    assert_eq!(
        a.meta().incarnation,
        before.incarnation,
        "not in quarantine"
    );
    enter_quarantine(&mut a, 2);
    for rejected in [incarnation(1), incarnation(2)] {
        assert!(!switch_incarnation(&mut a, rejected).reincarnated);
    }
    switch_incarnation(&mut a, new_incarnation());
    enter_quarantine(&mut a, 0);
    assert!(
        !switch_incarnation(&mut a, incarnation(1)).reincarnated,
        "it was that once"
    );
    assert_eq!(a.meta().incarnation, new_incarnation());
}

#[test]
fn quarantine_with_a_wrong_incarnation_or_sequence_number_has_no_effect() {
    let [mut a, ..] = zones_after_restore();
    for (incarnation, resume) in [(new_incarnation(), 0), (incarnation(1), 9)] {
        a.apply(vec![Op::Quarantine {
            incarnation,
            resume,
        }]);
        assert_eq!(a.meta().quarantined, None);
    }
    enter_quarantine(&mut a, 1);
    let incarnation = a.meta().incarnation;
    a.apply(vec![Op::Quarantine {
        incarnation,
        resume: 2,
    }]);
    assert_eq!(a.meta().quarantined, Some(1), "the first is right");
}
