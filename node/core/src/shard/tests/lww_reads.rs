//! Tests that with `--conflicts newest` (last-writer-wins), every read path returns at most one
//! version, regardless of concurrent writes.

use meridian_causal::{FieldChange, GroupedVersion, MapChange, SiblingDedup, UpdateError};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::api::request::{Query, ReadResult, ScanFilter};
use crate::api::transaction::TransactionComparison;
use crate::catalog::Sharding;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;
use crate::reads::serve_at;
use crate::reads::watch::{self, ChangePosition, WatchPageLimits, WatchResult, WatchSelection};

const LWW: ConflictPolicy = ConflictPolicy::Newest { keep_ms: 1_000_000 };

#[derive(Clone, Debug)]
enum ZoneAction {
    /// Writes the content, with an optional TTL in milliseconds.
    Write(Content, Option<u64>),
    /// Replicates all writes from the zone with this index.
    Pull(usize),
    /// Logs the expiry of every version that is due.
    Expire,
}

fn any_content() -> impl Strategy<Value = Content> {
    let field = |name: &str, change| {
        Content::Fields(Box::new(MapChange {
            fields: [(bytes(name), change)].into_iter().collect(),
            renews: false,
        }))
    };
    prop::sample::select(vec![
        value("hello"),
        value("hello"),
        value("other"),
        value("5"),
        Content::Tombstone,
        Content::Add(1),
        Content::AddAndExpire(2),
        Content::SetExpiry,
        field("f", FieldChange::Put(bytes("hello"))),
        field("f", FieldChange::Delete),
        field("n", FieldChange::Add(1)),
    ])
}

fn any_action() -> impl Strategy<Value = ZoneAction> {
    let ttl_ms = prop::option::of(prop::sample::select(vec![25, 60, 600_000]));
    prop_oneof![
        5 => (any_content(), ttl_ms).prop_map(|(content, ttl_ms)| ZoneAction::Write(content, ttl_ms)),
        3 => (0..3_usize).prop_map(ZoneAction::Pull),
        1 => Just(ZoneAction::Expire),
    ]
}

fn lww_zones<const N: usize>(level: FeatureLevel) -> [TestZone; N] {
    std::array::from_fn(|index| {
        let mut zone = TestZone::new(u16::try_from(index).unwrap() + 1);
        zone.apply(vec![Op::RaiseLevel { level }, Op::SetConflictPolicy(LWW)]);
        zone
    })
}

fn write(zone: &mut TestZone, content: Content, expires_at_ms: Option<u64>) -> WriteOutcome {
    let op = WriteOp {
        key: bytes("k"),
        content,
        intent: WriteIntent::Blind,
        op_id: zone.new_op_id(),
        expires_at_ms,
        waiter: ProposalWaiter::default(),
    };
    zone.apply(vec![Op::Write(op)]).outcomes.remove(0).2
}

fn expire(zone: &mut TestZone, now_ms: u64) {
    zone.clock_ms = zone.clock_ms.max(now_ms);
    let keys = zone.shard.due_keys(&zone.engine, now_ms, 100).unwrap();
    zone.apply(vec![Op::Expire { keys }]);
}

fn query(zone: &TestZone, query: &Query, now_ms: Option<u64>) -> ReadResult {
    serve_at(
        &zone.engine,
        SHARD_PREFIX.keyspace,
        Sharding::by_key(1),
        query,
        now_ms,
    )
    .unwrap()
}

/// Returns the key's stored sibling set, as a get, a transaction's read and the Redis commands
/// receive it.
fn get(zone: &TestZone, now_ms: Option<u64>) -> SiblingSet {
    let ReadResult::Key(set) = query(zone, &Query::Get { key: bytes("k") }, now_ms) else {
        panic!("a get returns a key");
    };
    set
}

/// Returns the key's stored sibling set, as scans, parallel reads and exports receive it.
fn scan(zone: &TestZone, keys_only: bool, now_ms: Option<u64>) -> SiblingSet {
    let scan = Query::Scan {
        shard: SHARD_PREFIX.shard,
        from: Bytes::new(),
        to: None,
        limit: 10,
        filter: ScanFilter::Live,
        keys_only,
    };
    let ReadResult::Page { mut keys, .. } = query(zone, &scan, now_ms) else {
        panic!("a scan returns a page");
    };
    keys.pop().map(|(_, set)| set).unwrap_or_default()
}

/// Returns the value and the expiry time that a client receives, after checking that there is no
/// second version.
fn visible(stored: &SiblingSet) -> Option<(Bytes, Option<u64>)> {
    let read = LWW.read(stored);
    assert!(
        !read.is_conflict() && !LWW.is_conflict(stored),
        "{stored:?}"
    );
    let version = read.versions().into_iter().find(GroupedVersion::is_live)?;
    Some((version.value()?, version.expires_at_ms()))
}

fn check_reads(zone: &TestZone, now_ms: Option<u64>) {
    let found = visible(&get(zone, now_ms));
    assert_eq!(visible(&scan(zone, false, now_ms)), found);
    let keys_only = scan(zone, true, now_ms);
    let keys_only = LWW.read_by(&keys_only, SiblingDedup::Operation);
    assert!(
        !keys_only.is_conflict_by(SiblingDedup::Operation),
        "{keys_only:?}"
    );
    assert_eq!(keys_only.has_live(), found.is_some());
}

/// Reads the key, and asserts that a transaction condition that expects the value read, or its
/// absence, holds.
fn check_comparison(zone: &TestZone) {
    let key = bytes("k");
    let compare = match visible(&get(zone, None)) {
        Some((value, _)) => TransactionComparison::Value { key, value },
        None => TransactionComparison::Absent { key },
    };
    let validate = Query::Validate {
        shard: SHARD_PREFIX.shard,
        compare: vec![compare],
    };
    assert_eq!(query(zone, &validate, None), ReadResult::Validated(true));
}

/// Returns, for each watch event of the key, whether the event reports a value.
fn watch_events(zone: &TestZone) -> Vec<bool> {
    let group = zone.shard.group();
    let present = watch::current_position(&zone.engine, group)
        .unwrap()
        .unwrap();
    let start = ChangePosition {
        change: 0,
        ..present
    };
    let limits = WatchPageLimits {
        changes: u64::MAX,
        bytes: usize::MAX,
    };
    let page = watch::read_page(
        &zone.engine,
        group,
        start,
        &WatchSelection::Key(bytes("k")),
        limits,
    );
    let WatchResult::Page { changes, .. } = page.unwrap() else {
        panic!("no change was trimmed");
    };
    changes
        .iter()
        .map(|change| change.content.is_live())
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, rng_seed: RngSeed::Fixed(61), ..ProptestConfig::default() })]

    #[test]
    fn no_read_returns_a_conflict(steps in prop::collection::vec((0..3_usize, any_action()), 1..24)) {
        let mut zones = lww_zones::<3>(FeatureLevel::NEWEST);
        for (now_ms, (at, action)) in (10_000..).step_by(10).zip(steps) {
            zones[at].clock_ms = now_ms;
            match action {
                ZoneAction::Write(content, ttl_ms) => {
                    let outcome = write(&mut zones[at], content, ttl_ms.map(|ttl_ms| now_ms + ttl_ms));
                    prop_assert_ne!(outcome, WriteOutcome::UpdateFailed(UpdateError::Conflict));
                }
                ZoneAction::Pull(from) => {
                    if let Ok([zone, source]) = zones.get_disjoint_mut([at, from]) {
                        zone.pull_all(source);
                    }
                }
                ZoneAction::Expire => expire(&mut zones[at], now_ms),
            }
            check_reads(&zones[at], None);
            check_reads(&zones[at], Some(now_ms));
            check_comparison(&zones[at]);
        }
        replicate(&mut zones);
        for zone in &zones {
            check_reads(zone, None);
            check_comparison(zone);
        }
    }
}

/// Makes two concurrent writes in two zones. Returns the zone of the later write, after it has
/// received the earlier one.
fn write_concurrently(level: FeatureLevel, writes: [(Content, Option<u64>); 2]) -> TestZone {
    let mut zones = lww_zones::<2>(level);
    for ((zone, clock_ms), (content, expires_at_ms)) in
        zones.iter_mut().zip([5_000, 6_000]).zip(writes)
    {
        zone.clock_ms = clock_ms;
        write(zone, content, expires_at_ms);
    }
    replicate(&mut zones);
    let [_, later] = zones;
    later
}

fn write_equal_values(level: FeatureLevel, expiries: [Option<u64>; 2]) -> TestZone {
    write_concurrently(level, expiries.map(|expiry| (value("hello"), expiry)))
}

#[test]
fn equal_values_use_the_expiry_time_of_the_newest() {
    let mut zone = write_equal_values(FeatureLevel::NEWEST, [None, Some(9_000)]);
    assert_eq!(
        visible(&get(&zone, None)),
        Some((bytes("hello"), Some(9_000)))
    );
    expire(&mut zone, 9_000);
    assert_eq!(visible(&get(&zone, None)), None);
    assert_eq!(watch_events(&zone).last(), Some(&false));
}

#[test]
fn write_with_a_read_context_replaces_all_equal_values() {
    let mut zone = write_equal_values(FeatureLevel::NEWEST, [Some(8_000), Some(9_000)]);
    let context = LWW.read(&get(&zone, None)).read_context();
    zone.write_ok("k", value("next"), WriteIntent::IfContext(context));
    assert_eq!(zone.values("k"), ["next"]);
}

#[test]
fn value_condition_holds_for_equal_values_from_the_single_version_feature_level() {
    let is_written = |level, expected| {
        let mut zone = write_equal_values(level, [Some(8_000), Some(9_000)]);
        let outcome = zone.write("k", value("next"), WriteIntent::IfValue(bytes(expected)));
        matches!(outcome, WriteOutcome::Written { .. })
    };
    assert!(is_written(FeatureLevel::SINGLE_VERSION, "hello"));
    assert!(!is_written(FeatureLevel::SINGLE_VERSION, "other"));
    assert!(!is_written(FeatureLevel::AGREED_TIME, "hello"));
}

#[test]
fn watch_reports_neither_the_expiry_nor_the_delete_of_a_loser() {
    let mut zone = write_equal_values(FeatureLevel::NEWEST, [Some(8_000), Some(900_000)]);
    expire(&mut zone, 8_000);
    assert_eq!(watch_events(&zone), [true]);
    let writes = [(Content::Tombstone, None), (value("hello"), None)];
    assert_eq!(
        watch_events(&write_concurrently(FeatureLevel::NEWEST, writes)),
        [true]
    );
}
