//! Tests of merging the effects that are replicated from other zones.

use super::*;

fn merge(zone: &mut TestZone, from: &TestZone, first: u64, count: usize) -> EntryResults {
    let incarnation = from.meta().incarnation;
    let effects = from
        .outbox(incarnation, first - 1)
        .into_iter()
        .take(count)
        .collect();
    zone.apply(vec![Op::Merge {
        incarnation,
        first,
        effects,
    }])
}

fn receiver_and_source() -> (TestZone, TestZone) {
    let (a, mut b) = (TestZone::new(1), TestZone::new(2));
    for n in 1..=5 {
        b.put(&format!("k{n}"), &n.to_string());
    }
    (a, b)
}

#[test]
fn merge_skips_received_effects_and_applies_the_rest() {
    let (mut a, b) = receiver_and_source();
    merge(&mut a, &b, 1, 3);
    let applied = merge(&mut a, &b, 2, 3);
    assert_eq!(
        applied
            .effects
            .iter()
            .map(|(dot, _)| dot.counter)
            .collect::<Vec<_>>(),
        [4]
    );
    assert_eq!(applied.rewind_incarnations, []);
    assert_eq!(a.received().get(incarnation(2)), 4);
    assert_eq!(
        merge(&mut a, &b, 1, 4),
        EntryResults::default(),
        "nothing new, nothing done"
    );
    assert_eq!(
        (a.values("k4"), a.values("k5")),
        (vec!["4".to_owned()], vec![])
    );
    a.check();
}

#[test]
fn merge_after_a_gap_has_no_effect_and_requests_a_rewind() {
    let (mut a, b) = receiver_and_source();
    merge(&mut a, &b, 1, 1);
    let applied = merge(&mut a, &b, 3, 2);
    assert_eq!(
        applied,
        EntryResults {
            rewind_incarnations: vec![incarnation(2)],
            ..EntryResults::default()
        }
    );
    assert_eq!(a.received().get(incarnation(2)), 1);
    assert_eq!(a.values("k3"), Vec::<String>::new());
}

#[test]
fn merge_ignores_own_effects_and_sequence_number_zero() {
    let (mut a, b) = receiver_and_source();
    a.put("k", "1");
    let effects = b.outbox(incarnation(2), 0);
    for (incarnation, first) in [
        (incarnation(1), 1),
        (incarnation(1), 2),
        (incarnation(2), 0),
    ] {
        let before = a.received().clone();
        let merge = Op::Merge {
            incarnation,
            first,
            effects: effects.clone(),
        };
        assert_eq!(a.apply(vec![merge]), EntryResults::default());
        assert_eq!(*a.received(), before);
    }
}

#[test]
fn merged_effects_are_relayed_unchanged() {
    let (mut a, b) = receiver_and_source();
    let mut c = TestZone::new(3);
    a.pull_all(&b);
    c.pull_all(&a);
    assert_eq!(c.outbox(incarnation(2), 0), b.outbox(incarnation(2), 0));
    assert_eq!(c.sibling_set("k1"), b.sibling_set("k1"));
}

#[test]
fn effects_of_different_zones_can_be_merged_in_any_order() {
    let (mut a, mut b, mut c) = (TestZone::new(1), TestZone::new(2), TestZone::new(3));
    a.put("k", "a");
    b.pull_all(&a);
    b.put("k", "b");
    c.pull(&b, incarnation(2));
    assert_eq!(c.values("k"), ["b"]);
    c.pull(&a, incarnation(1));
    assert_eq!(c.values("k"), ["b"]);
    a.pull_all(&b);
    assert_eq!(a.sibling_set("k"), c.sibling_set("k"));
}

#[test]
fn injected_bug_loses_a_sibling_in_a_merge() {
    let mut b = TestZone::new(2);
    b.put("k", "b");
    let bug = InjectedBugs {
        lose_sibling_in_merge: BugSwitch::ON,
        ..InjectedBugs::default()
    };
    for (injected_bugs, siblings) in [(InjectedBugs::default(), 2), (bug, 1)] {
        let mut a = TestZone::with_injected_bugs(1, injected_bugs);
        a.put("k", "a");
        a.pull_all(&b);
        assert_eq!(a.values("k").len(), siblings);
        a.check();
    }
}
