//! Tests of anomaly detection in register histories.

use super::*;

#[test]
fn sequential_transactions_pass() {
    let txns = [
        ok(0..1, &[read(1, None), write(1, 1), write(2, 2)]),
        ok(2..3, &[read(1, 1), write(1, 3), read(1, 3)]),
        ok(4..5, &[read(1, 3), read(2, 2), read(3, None)]),
    ];
    assert!(anomalies(&txns).is_empty());
}

#[test]
fn concurrent_blind_writes_may_be_read_in_either_order() {
    let writes = [ok(0..9, &[write(1, 1)]), ok(0..9, &[write(1, 2)])];
    for (first, second) in [(1, 2), (2, 1)] {
        let reads = [ok(2..3, &[read(1, first)]), ok(4..5, &[read(1, second)])];
        assert!(anomalies(&[writes.as_slice(), &reads].concat()).is_empty());
    }
}

#[test]
fn reads_that_alternate_between_concurrent_writes_are_detected() {
    let txns = [
        ok(0..9, &[write(1, 1)]),
        ok(0..9, &[write(1, 2)]),
        ok(1..2, &[read(1, 1)]),
        ok(3..4, &[read(1, 2)]),
        ok(5..6, &[read(1, 1)]),
    ];
    assert_eq!(anomalies(&txns), ["G0-realtime"]);
}

#[test]
fn transactions_that_read_each_others_writes_are_g1c() {
    let txns = [
        ok(0..9, &[write(1, 1), read(2, 2)]),
        ok(0..9, &[write(2, 2), read(1, 1)]),
    ];
    assert_eq!(anomalies(&txns), ["G1c"]);
}

#[test]
fn partially_observed_transaction_is_g_single() {
    let txns = [
        ok(0..9, &[write(1, 1), write(2, 1)]),
        ok(0..9, &[read(1, 1), read(2, None)]),
    ];
    assert_eq!(anomalies(&txns), ["G-single"]);
}

#[test]
fn partially_observed_update_is_g_single() {
    let txns = [
        ok(0..1, &[write(1, 1), write(2, 1)]),
        ok(2..9, &[read(1, 1), write(1, 2), read(2, 1), write(2, 2)]),
        ok(2..9, &[read(1, 2), read(2, 1)]),
    ];
    assert_eq!(anomalies(&txns), ["G-single"]);
}

#[test]
fn write_skew_is_g2() {
    let txns = [
        ok(0..9, &[read(1, None), write(2, 1)]),
        ok(0..9, &[read(2, None), write(1, 1)]),
    ];
    assert_eq!(anomalies(&txns), ["G2"]);
}

#[test]
fn stale_read_is_detected_only_by_real_time() {
    let writes = [ok(0..1, &[write(1, 1)]), ok(2..4, &[write(1, 2)])];
    let with = |reader: Txn| anomalies(&[writes.as_slice(), &[reader]].concat());
    assert_eq!(with(ok(5..6, &[read(1, 1)])), ["G-single-realtime"]);
    assert_eq!(with(ok(5..6, &[read(1, None)])), ["G-single-realtime"]);
    assert!(with(ok(3..6, &[read(1, 1)])).is_empty());
}

#[test]
fn update_of_a_stale_version_is_detected() {
    let stale = |version: Option<u64>| {
        let txns = [
            ok(0..1, &[write(1, 1)]),
            ok(2..3, &[write(1, 2)]),
            ok(4..5, &[read(1, version), write(1, 3)]),
        ];
        anomalies(&txns)
    };
    assert_eq!(stale(Some(1)), ["G-single-realtime"]);
    assert_eq!(stale(None), ["G-single-realtime"]);
    assert!(stale(Some(2)).is_empty());
}

#[test]
fn reading_a_failed_write_is_g1a_and_updating_it_is_a_dirty_update() {
    let failed = with_status(OperationStatus::Fail, ok(0..1, &[write(1, 1)]));
    assert_eq!(
        anomalies(&[failed.clone(), ok(2..3, &[read(1, 1)])]),
        ["G1a"]
    );
    assert_eq!(
        anomalies(&[failed, ok(2..3, &[read(1, 1), write(1, 2)])]),
        ["G1a", "dirty-update"]
    );
}

#[test]
fn read_of_an_intermediate_value_is_g1b() {
    let txns = [
        ok(0..9, &[write(1, 1), write(1, 2)]),
        ok(0..9, &[read(1, 1)]),
    ];
    assert_eq!(anomalies(&txns), ["G1b"]);
}

#[test]
fn two_updates_of_one_version_are_a_lost_update() {
    let txns = [
        ok(0..1, &[write(1, 1)]),
        ok(2..9, &[read(1, 1), write(1, 2)]),
        ok(2..9, &[read(1, 1), write(1, 3)]),
    ];
    assert_eq!(anomalies(&txns), ["lost-update", "G2"]);
}

#[test]
fn transaction_must_see_its_own_writes_and_have_repeatable_reads() {
    assert_eq!(
        anomalies(&[ok(0..1, &[write(1, 1), read(1, None)])]),
        ["internal"]
    );
    let twice = [
        ok(0..9, &[write(1, 1)]),
        ok(0..9, &[read(1, None), read(1, 1)]),
    ];
    assert!(anomalies(&twice).contains(&"internal"));
}

#[test]
fn unwritten_and_reused_values_are_detected() {
    assert_eq!(anomalies(&[ok(0..1, &[read(1, 7)])]), ["garbage-read"]);
    assert_eq!(
        anomalies(&[ok(0..1, &[write(1, 7)]), ok(2..3, &[write(1, 7)])]),
        ["reused-value"]
    );
}

#[test]
fn write_with_unknown_outcome_may_take_effect_late_but_is_then_permanent() {
    let txns = [
        ok(0..1, &[write(1, 1)]),
        with_status(OperationStatus::Info, ok(2..3, &[write(1, 2)])),
        ok(4..5, &[read(1, 1)]),
        ok(6..7, &[read(1, 2)]),
    ];
    assert!(anomalies(&txns).is_empty());
    let back = [txns.as_slice(), &[ok(8..9, &[read(1, 1)])]].concat();
    assert_eq!(anomalies(&back).len(), 1);
}
