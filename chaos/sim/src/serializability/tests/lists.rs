//! Tests of anomaly detection in list-append histories.

use super::*;

#[test]
fn sequential_transactions_pass() {
    let txns = [
        ok(0..1, &[append(1, 1), append(2, 1)]),
        ok(2..3, &[list(1, &[1]), append(1, 2), list(1, &[1, 2])]),
        ok(4..5, &[list(1, &[1, 2]), list(2, &[1]), list(3, &[])]),
    ];
    assert!(anomalies(&txns).is_empty());
}

#[test]
fn writes_that_interleave_on_two_keys_are_g0() {
    let txns = [
        ok(0..9, &[append(1, 1), append(2, 1)]),
        ok(0..9, &[append(1, 2), append(2, 2)]),
        ok(10..11, &[list(1, &[1, 2]), list(2, &[2, 1])]),
    ];
    assert_eq!(anomalies(&txns), ["G0"]);
}

#[test]
fn transactions_that_read_each_others_writes_are_g1c() {
    let txns = [
        ok(0..9, &[append(1, 1), list(2, &[1])]),
        ok(0..9, &[append(2, 1), list(1, &[1])]),
    ];
    assert_eq!(anomalies(&txns), ["G1c"]);
}

#[test]
fn partially_observed_transaction_is_g_single() {
    let txns = [
        ok(0..9, &[append(1, 1), append(2, 1)]),
        ok(0..9, &[list(1, &[1]), list(2, &[])]),
        ok(10..11, &[list(2, &[1])]),
    ];
    assert_eq!(anomalies(&txns), ["G-single"]);
}

#[test]
fn cycle_is_explained_with_keys_and_values() {
    let txns = [
        ok(0..9, &[append(1, 1), append(2, 1)]),
        ok(0..9, &[list(1, &[1]), list(2, &[])]),
        ok(10..11, &[list(2, &[1])]),
    ];
    let finding = finding_named("G-single", &txns);
    assert_eq!(
        finding.details,
        [
            "T1 = process 1001 ok [[:r 1 [1]] [:r 2 []]]",
            "T0 = process 1000 ok [[:append 1 1] [:append 2 1]]",
            "T1 < T0: T1 read nothing from key 2 and missed 1, which T0 wrote",
            "T0 < T1: T1 read 1 from key 1, which T0 wrote",
        ]
    );
}

#[test]
fn write_skew_is_g2() {
    let txns = [
        ok(0..9, &[list(1, &[]), append(2, 1)]),
        ok(0..9, &[list(2, &[]), append(1, 1)]),
        ok(10..11, &[list(1, &[1]), list(2, &[1])]),
    ];
    assert_eq!(anomalies(&txns), ["G2"]);
}

#[test]
fn write_skew_is_detected_without_a_final_read() {
    let txns = [
        ok(0..9, &[list(1, &[]), append(2, 1)]),
        ok(0..9, &[list(2, &[]), append(1, 1)]),
    ];
    assert_eq!(anomalies(&txns), ["G2"]);
}

#[test]
fn long_fork_is_g2() {
    let txns = [
        ok(0..9, &[append(1, 1)]),
        ok(0..9, &[append(2, 1)]),
        ok(0..9, &[list(1, &[1]), list(2, &[])]),
        ok(0..9, &[list(1, &[]), list(2, &[1])]),
    ];
    assert_eq!(anomalies(&txns), ["G2"]);
}

#[test]
fn read_that_misses_a_completed_append_is_detected_only_by_real_time() {
    let append_1 = ok(0..1, &[append(1, 1)]);
    assert_eq!(
        anomalies(&[append_1.clone(), ok(2..3, &[list(1, &[])])]),
        ["G-single-realtime"]
    );
    assert!(anomalies(&[append_1, ok(1..3, &[list(1, &[])])]).is_empty());
}

#[test]
fn process_that_misses_its_own_write_is_g_single_process() {
    let txns = [
        with_process(1, ok(0..1, &[append(1, 1)])),
        with_process(1, ok(1..3, &[list(1, &[])])),
    ];
    assert_eq!(anomalies(&txns), ["G-single-process"]);
}

#[test]
fn writes_that_contradict_real_time_are_g0_realtime() {
    let txns = [
        ok(0..1, &[append(1, 1)]),
        ok(2..3, &[append(1, 2)]),
        ok(2..9, &[list(1, &[2, 1])]),
    ];
    assert_eq!(anomalies(&txns), ["G0-realtime"]);
}

#[test]
fn lost_acknowledged_append_is_detected() {
    let txns = [
        ok(0..1, &[append(1, 1)]),
        ok(2..3, &[append(1, 2)]),
        ok(4..5, &[list(1, &[1])]),
    ];
    assert_eq!(anomalies(&txns), ["G-single-realtime"]);
}

#[test]
fn read_of_an_append_is_g1a_if_it_failed_but_not_if_its_outcome_is_unknown() {
    let writer = ok(0..1, &[append(1, 1)]);
    let reader = ok(2..3, &[list(1, &[1])]);
    let failed = with_status(OperationStatus::Fail, writer.clone());
    assert_eq!(anomalies(&[failed, reader.clone()]), ["G1a"]);
    let unknown = with_status(OperationStatus::Info, writer);
    assert!(anomalies(&[unknown.clone(), reader]).is_empty());
    assert!(anomalies(&[unknown, ok(2..3, &[list(1, &[])])]).is_empty());
}

#[test]
fn observed_transaction_with_unknown_outcome_must_be_atomic_and_permanent() {
    let unknown = with_status(
        OperationStatus::Info,
        ok(0..1, &[append(1, 1), append(2, 1)]),
    );
    let half = ok(2..3, &[list(1, &[1]), list(2, &[])]);
    assert_eq!(anomalies(&[unknown.clone(), half]), ["G-single"]);
    let lost = [
        unknown,
        ok(2..3, &[list(1, &[1])]),
        ok(4..5, &[list(1, &[])]),
    ];
    assert_eq!(anomalies(&lost), ["G-single-realtime"]);
}

#[test]
fn successful_append_after_a_failed_one_is_a_dirty_update() {
    let txns = [
        with_status(OperationStatus::Fail, ok(0..1, &[append(1, 1)])),
        ok(2..3, &[append(1, 2)]),
        ok(4..5, &[list(1, &[1, 2])]),
    ];
    assert_eq!(anomalies(&txns), ["G1a", "dirty-update"]);
}

#[test]
fn read_between_two_appends_of_one_transaction_is_g1b() {
    let txns = [
        ok(0..9, &[append(1, 1), append(1, 2)]),
        ok(0..9, &[list(1, &[1])]),
        ok(10..11, &[list(1, &[1, 2])]),
    ];
    assert!(anomalies(&txns).contains(&"G1b"));
}

#[test]
fn reads_that_disagree_on_the_order_are_incompatible() {
    let txns = [
        ok(0..9, &[append(1, 1)]),
        ok(0..9, &[append(1, 2)]),
        ok(0..9, &[list(1, &[1, 2])]),
        ok(0..9, &[list(1, &[2])]),
    ];
    assert_eq!(anomalies(&txns), ["incompatible-order"]);
}

#[test]
fn duplicate_unwritten_and_reused_values_are_detected() {
    let writer = ok(0..1, &[append(1, 1)]);
    assert_eq!(
        anomalies(&[writer.clone(), ok(2..3, &[list(1, &[1, 1])])]),
        ["duplicate-element"]
    );
    assert_eq!(
        anomalies(&[writer.clone(), ok(2..3, &[list(1, &[1, 7])])]),
        ["garbage-read"]
    );
    assert_eq!(anomalies(&[writer.clone(), writer]), ["reused-value"]);
}

#[test]
fn transaction_must_see_its_own_appends_and_have_repeatable_reads() {
    let unseen = ok(0..1, &[append(1, 1), list(1, &[])]);
    assert!(anomalies(&[unseen]).contains(&"internal"));
    let twice = [
        ok(0..9, &[append(1, 1)]),
        ok(0..9, &[list(1, &[]), list(1, &[1])]),
    ];
    assert!(anomalies(&twice).contains(&"internal"));
}

#[test]
fn two_appends_after_reading_the_same_list_are_a_lost_update() {
    let txns = [
        ok(0..9, &[list(1, &[]), append(1, 1)]),
        ok(0..9, &[list(1, &[]), append(1, 2)]),
        ok(10..11, &[list(1, &[1])]),
    ];
    let names = anomalies(&txns);
    assert!(names.contains(&"lost-update"), "{names:?}");
    assert!(names.iter().any(|name| name.starts_with('G')), "{names:?}");
}
