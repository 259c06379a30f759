//! Tests that op ids make a retried operation take effect at most once.

use super::*;
use crate::shard::op_ids::{OpIdEvictionLimits, plan_eviction};
use crate::shard::replication::anti_entropy::{decode_op_id, read_op_ids};

/// Returns limits that evict all but the newest `op_ids` op ids, however recent the others are.
const fn retain_at_most(op_ids: u64) -> OpIdEvictionLimits {
    OpIdEvictionLimits {
        max_retained: op_ids,
        excess_bytes: 0,
        settled_through: u64::MAX,
        aged_through: 0,
    }
}

fn evict(zone: &mut TestZone, limits: OpIdEvictionLimits) -> bool {
    let (group, entries_max) = (zone.shard.group(), crate::limits::OP_ID_EVICTIONS_MAX);
    let plan = plan_eviction(&zone.engine, zone.meta(), group, limits, entries_max).unwrap();
    let has_evicted = !plan.ops.is_empty();
    zone.apply(plan.ops);
    has_evicted
}

#[test]
fn retry_returns_the_result_of_the_first_attempt() {
    let mut zone = TestZone::new(1);
    let op_id = zone.new_op_id();
    let first = zone.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    let WriteOutcome::Written {
        dot,
        context,
        repeated: false,
        ..
    } = first
    else {
        panic!("{first:?}")
    };
    zone.put("k", "2");
    zone.restart(InjectedBugs::default());
    let retry = zone.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    assert_eq!(
        retry,
        WriteOutcome::Written {
            results: Vec::new(),
            dot,
            context,
            repeated: true,
            number: None,
        }
    );
    assert_eq!(zone.values("k"), ["2"]);
}

#[test]
fn retry_within_one_entry_takes_effect_once() {
    let mut zone = TestZone::new(1);
    let op_id = zone.new_op_id();
    let op = Op::Write(WriteOp {
        key: bytes("k"),
        content: value("1"),
        intent: WriteIntent::Blind,
        op_id,
        expires_at_ms: None,
        waiter: ProposalWaiter::default(),
    });
    let applied = zone.apply(vec![op.clone(), op]);
    let repeats: Vec<_> = applied
        .outcomes
        .iter()
        .map(|(_, _, outcome)| matches!(outcome, WriteOutcome::Written { repeated: true, .. }))
        .collect();
    assert_eq!((repeats, applied.effects.len()), (vec![false, true], 1));
}

#[test]
fn op_id_reused_for_another_key_is_rejected() {
    let mut zone = TestZone::new(1);
    let op_id = zone.new_op_id();
    zone.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    assert_eq!(
        zone.write_with_op_id(op_id, "other", value("1"), WriteIntent::Blind),
        WriteOutcome::OpIdReused
    );
    assert!(zone.sibling_set("other").is_empty());
}

#[test]
fn retry_in_a_zone_that_has_merged_the_first_attempt_has_no_effect() {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    let op_id = a.new_op_id();
    let first = a.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    b.pull_all(&a);
    let retry = b.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    let (
        WriteOutcome::Written { dot, .. },
        WriteOutcome::Written {
            dot: retry_dot,
            repeated: true,
            ..
        },
    ) = (first, retry)
    else {
        panic!("both attempts stand")
    };
    assert_eq!((dot, b.received().get(incarnation(2))), (retry_dot, 0));
}

#[test]
fn attempts_applied_in_two_zones_count_as_one_version() {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    let op_id = a.new_op_id();
    a.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    b.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    a.pull_all(&b);
    b.pull_all(&a);
    for zone in [&a, &b] {
        assert_eq!(
            (
                zone.sibling_set("k").siblings().len(),
                zone.meta().conflicts,
                zone.meta().op_count
            ),
            (2, 0, 1)
        );
        zone.check();
    }
}

#[test]
fn oldest_op_ids_over_the_limit_are_evicted_and_raise_the_floor() {
    let mut zone = TestZone::new(1);
    let ids: Vec<_> = (0..10)
        .map(|_| {
            let op_id = zone.new_op_id();
            zone.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
            op_id
        })
        .collect();
    assert!(evict(&mut zone, retain_at_most(4)));
    assert_eq!(zone.meta().op_count, 4);
    let outcomes: Vec<_> = ids
        .iter()
        .map(|id| zone.write_with_op_id(*id, "k", value("1"), WriteIntent::Blind))
        .collect();
    for (n, outcome) in outcomes.iter().enumerate() {
        let repeated = matches!(outcome, WriteOutcome::Written { repeated: true, .. });
        let is_expected = if n < 6 {
            *outcome == WriteOutcome::OutcomeUnknown
        } else {
            repeated
        };
        assert!(is_expected, "retry {n}: {outcome:?}");
    }
    assert!(
        !evict(&mut zone, retain_at_most(4)),
        "there is nothing left to forget"
    );
    zone.check();
}

#[test]
fn op_ids_are_evicted_by_age_regardless_of_log_timestamps() {
    let mut zone = TestZone::new(1);
    zone.put("k", "1");
    let aged = |aged_through| OpIdEvictionLimits {
        aged_through,
        ..retain_at_most(100)
    };
    let applied = zone.meta().applied;
    assert!(!evict(&mut zone, aged(applied - 1)));
    assert!(evict(&mut zone, aged(applied)));
    assert_eq!((zone.meta().op_count, zone.meta().op_floor_ms), (0, 1_001));
    zone.put("k", "2");
    zone.check();
}

#[test]
fn oldest_op_ids_are_evicted_when_their_records_are_too_large() {
    let mut zone = TestZone::with_counters(1);
    for _ in 0..3 {
        zone.increment("k", 1);
    }
    let before = zone.shard.op_id_bytes();
    let limits = OpIdEvictionLimits {
        excess_bytes: 1,
        ..retain_at_most(100)
    };
    assert!(evict(&mut zone, limits));
    assert_eq!(zone.meta().op_count, 2);

    let after = zone.shard.op_id_bytes();
    assert!(0 < after && after < before);
    zone.restart(InjectedBugs::default());
    assert_eq!(zone.shard.op_id_bytes(), after);
}

#[test]
fn recently_applied_op_ids_are_retained_even_over_the_limit() {
    let mut zone = TestZone::new(1);
    for _ in 0..10 {
        zone.put("k", "1");
    }
    let settled_through = zone.meta().applied - 3;
    let limits = OpIdEvictionLimits {
        settled_through,
        ..retain_at_most(0)
    };
    assert!(evict(&mut zone, limits));
    assert_eq!(zone.meta().op_count, 3);
    zone.check();
}

#[test]
fn max_op_id_time_covers_retained_and_evicted_op_ids_after_a_restart() {
    let mut zone = TestZone::new(1);
    let ahead = OpId {
        stamp_ms: 86_400_000,
        id: 1,
    };
    zone.write_with_op_id(ahead, "k", value("1"), WriteIntent::Blind);
    zone.restart(InjectedBugs::default());
    assert_eq!(zone.shard.max_op_id_time_ms(), ahead.stamp_ms);
    assert!(evict(&mut zone, retain_at_most(0)));
    zone.restart(InjectedBugs::default());
    assert_eq!(zone.shard.max_op_id_time_ms(), ahead.stamp_ms + 1);
}

#[test]
fn eviction_raises_the_floor_even_if_it_specifies_none() {
    let mut zone = TestZone::new(1);
    let op_id = zone.new_op_id();
    zone.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    zone.apply(vec![Op::EvictOpIds {
        through_index: u64::MAX,
        floor_ms: 0,
    }]);
    assert_eq!(
        zone.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind),
        WriteOutcome::OutcomeUnknown
    );
    zone.put("k", "2");
    assert_eq!(zone.meta().op_count, 1);
    zone.check();
}

#[test]
fn injected_bug_loses_op_ids_on_restart() {
    let mut zone = TestZone::new(1);
    let op_id = zone.new_op_id();
    zone.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    zone.restart(InjectedBugs {
        forget_op_ids_at_restart: BugSwitch::ON,
        ..InjectedBugs::default()
    });
    let retry = zone.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    assert!(
        matches!(
            retry,
            WriteOutcome::Written {
                repeated: false,
                ..
            }
        ),
        "{retry:?}"
    );
}

#[test]
fn anti_entropy_transfers_the_op_ids_of_replaced_versions() {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    let op_id = b.new_op_id();
    let first = b.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    let WriteOutcome::Written { dot, .. } = first else {
        panic!("{first:?}")
    };
    for n in 0..10 {
        b.put("k", &format!("later {n}"));
    }
    b.trim_outbox();
    a.run_anti_entropy(&b, |_, _| {});
    let retry = a.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    assert!(
        matches!(retry, WriteOutcome::Written { dot: retry_dot, repeated: true, .. } if retry_dot == dot),
        "{retry:?}"
    );
    assert_eq!(a.values("k"), ["later 9"]);
}

#[test]
fn anti_entropy_adopts_the_op_id_floor_of_the_source() {
    let (mut a, mut b) = (TestZone::new(1), TestZone::new(2));
    let op_id = b.new_op_id();
    b.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    for n in 0..10 {
        b.put("k", &format!("later {n}"));
    }
    assert!(evict(&mut b, retain_at_most(2)));
    b.trim_outbox();
    a.run_anti_entropy(&b, |_, _| {});
    let retry = a.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    assert_eq!(retry, WriteOutcome::OutcomeUnknown);
}

#[test]
fn malformed_op_id_records_are_skipped() {
    let mut zone = TestZone::new(1);
    let snapshot = VersionVector::new();
    let damaged = (bytes("id"), bytes("record"));
    zone.apply(vec![
        Op::AntiEntropyBegin {
            source: ZoneId(2),
            snapshot: snapshot.clone(),
        },
        Op::AntiEntropyOpIds {
            snapshot,
            floor_ms: 0,
            operations: vec![damaged],
        },
    ]);
    assert_eq!(zone.meta().op_count, 0);
}

#[test]
fn op_id_pages_can_resume_in_the_middle_of_an_entry() {
    let mut zone = TestZone::new(1);
    let ids: Vec<OpId> = (0..10).map(|_| zone.new_op_id()).collect();
    for chunk in ids.chunks(4) {
        let writes = chunk.iter().map(|op_id| {
            Op::Write(WriteOp {
                key: bytes("k"),
                content: value("1"),
                intent: WriteIntent::Blind,
                op_id: *op_id,
                expires_at_ms: None,
                waiter: ProposalWaiter::default(),
            })
        });
        zone.apply(writes.collect());
    }
    let (mut returned, mut from) = (Vec::new(), Bytes::new());
    loop {
        let empty = VersionVector::new();
        let group = zone.shard.group();
        let page = read_op_ids(&zone.engine, (group, KeyFilter::All), (&from, &empty), 3).unwrap();
        assert!(page.operations.len() <= 3);
        let records = page.operations.iter();
        returned.extend(records.map(|(id, operation)| decode_op_id(id, operation).unwrap().0));
        if page.next.is_empty() {
            break;
        }
        from = page.next;
    }
    assert_eq!(returned, ids);
    let group = zone.shard.group();
    let all = (&Bytes::new()[..], zone.received());
    assert_eq!(
        read_op_ids(&zone.engine, (group, KeyFilter::All), all, 100)
            .unwrap()
            .operations,
        []
    );
}

#[test]
fn retry_is_recognized_by_its_id_regardless_of_its_timestamp() {
    let mut zone = TestZone::new(1);
    let op_id = zone.new_op_id();
    zone.write_with_op_id(op_id, "k", value("1"), WriteIntent::Blind);
    let later = OpId {
        stamp_ms: op_id.stamp_ms + 5,
        ..op_id
    };
    let retry = zone.write_with_op_id(later, "k", value("1"), WriteIntent::Blind);
    let repeated = matches!(retry, WriteOutcome::Written { repeated: true, .. });
    assert!(repeated, "{retry:?}");
}

/// The op id index has false positives. If one points to the entry that is being applied, the
/// lookup must not read that entry's record, which is not stored yet.
#[test]
fn index_false_positive_within_the_same_entry_is_treated_as_a_new_op_id() {
    let write = |id: u128| {
        Op::Write(WriteOp {
            key: bytes("k"),
            content: value("1"),
            intent: WriteIntent::Blind,
            op_id: OpId { stamp_ms: 1, id },
            expires_at_ms: None,
            waiter: ProposalWaiter::default(),
        })
    };
    let ids = 0..1_000_u128;
    let mut zone = TestZone::new(1);
    zone.apply(ids.clone().map(write).collect());
    let index = &zone.shard.op_index;
    let colliding = (1_000..10_000_000).find(|id| index.candidates(*id).next().is_some());
    let colliding = colliding.expect("some id looks like another");
    let mut zone = TestZone::new(1);
    let applied = zone.apply(ids.chain([colliding]).map(write).collect());
    assert_eq!(applied.effects.len(), 1_001);
}
