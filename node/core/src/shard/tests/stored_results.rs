//! Tests that a retry returns the result of its first attempt or none, but never a later value.

use meridian_causal::{FieldChange, MapChange};

use super::*;
use crate::catalog::feature_level::FeatureLevel;

fn zone_at(zone: u16, level: FeatureLevel) -> TestZone {
    let mut zone = TestZone::new(zone);
    zone.apply(vec![Op::RaiseLevel { level }]);
    zone
}

fn field(change: FieldChange) -> Content {
    Content::Fields(Box::new(MapChange {
        fields: vec![(bytes("n"), change)],
        renews: false,
    }))
}

/// Writes `content` to the key `k`, and returns the number in the outcome.
fn number(zone: &mut TestZone, op_id: OpId, content: &Content) -> Option<i64> {
    let outcome = zone.write_with_op_id(op_id, "k", content.clone(), WriteIntent::Blind);
    let WriteOutcome::Written { number, .. } = outcome else {
        panic!("not written: {outcome:?}")
    };
    number
}

#[test]
fn retried_increment_never_returns_a_later_value() {
    for (level, expected) in [
        (FeatureLevel::STORED_RESULTS, Some(2)),
        (FeatureLevel::HANDOVER, None),
    ] {
        for increment in [Content::Add(2), field(FieldChange::Add(2))] {
            let mut zone = zone_at(1, level);
            let (first, second) = (zone.new_op_id(), zone.new_op_id());
            assert_eq!(number(&mut zone, first, &increment), Some(2));
            assert_eq!(number(&mut zone, first, &increment), Some(2));
            assert_eq!(number(&mut zone, second, &increment), Some(4));

            let level = FeatureLevel::NEWEST;
            zone.apply(vec![Op::RaiseLevel { level }]);
            zone.restart(InjectedBugs::default());
            assert_eq!(number(&mut zone, first, &increment), expected);
        }
    }
}

#[test]
fn only_writes_with_a_result_store_more_than_at_the_previous_level() {
    let stored_bytes = |level, content: &Content| {
        let mut zone = zone_at(1, level);
        zone.write("k", content.clone(), WriteIntent::Blind);
        zone.shard.op_id_bytes()
    };
    for (content, added) in [
        (value("1"), 0),
        (Content::Tombstone, 0),
        (Content::Add(1), 3),
    ] {
        assert_eq!(
            stored_bytes(FeatureLevel::STORED_RESULTS, &content),
            stored_bytes(FeatureLevel::HANDOVER, &content) + added
        );
    }
}

#[test]
fn anti_entropy_adds_the_result_to_the_op_id_of_a_joined_version() {
    let [mut source, mut target] = [1, 2].map(|zone| zone_at(zone, FeatureLevel::NEWEST));
    let (op_id, put) = (source.new_op_id(), field(FieldChange::Put(bytes("v"))));
    assert_eq!(number(&mut source, op_id, &put), Some(1));
    target.run_anti_entropy(&source, |_, _| {});
    assert_eq!(number(&mut target, op_id, &put), Some(1));
    target.check();
}
