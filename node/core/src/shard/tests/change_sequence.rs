//! Tests of the changes that a watcher receives. A watcher gets every change exactly once, in the
//! order of the group's log, or is notified that its position was compacted.

use meridian_storage::Batch;
use proptest::prelude::*;

use super::*;
use crate::consensus::log::GroupLog;
use crate::reads::watch::{
    self, ChangePosition, WatchPageLimits, WatchResult, WatchSelection, WatchedChange,
};
use crate::shard::applier::Applier;
use crate::store::keys::{LocalChange, OutboxKey};
use crate::store::record::RecordHeader;

const NO_LIMITS: WatchPageLimits = WatchPageLimits {
    changes: u64::MAX,
    bytes: usize::MAX,
};

fn all_keys() -> WatchSelection {
    WatchSelection::Prefix(Bytes::new())
}

impl TestZone {
    fn position(&self, change: u64) -> ChangePosition {
        let present = watch::current_position(&self.engine, self.shard.group()).unwrap();
        ChangePosition {
            change,
            ..present.unwrap()
        }
    }

    fn read_change_page(
        &self,
        after: u64,
        selection: &WatchSelection,
        limits: WatchPageLimits,
    ) -> WatchResult {
        let (group, after) = (self.shard.group(), self.position(after));
        watch::read_page(&self.engine, group, after, selection, limits).unwrap()
    }

    /// Reads the shard's changes as a watcher does, page by page, starting after the change number
    /// `after`.
    fn watch(
        &self,
        after: u64,
        selection: &WatchSelection,
        limits: WatchPageLimits,
    ) -> Vec<WatchedChange> {
        let mut all = Vec::new();
        let mut cursor = after;
        loop {
            let page = self.read_change_page(cursor, selection, limits);
            let WatchResult::Page {
                changes,
                through,
                more,
            } = page
            else {
                panic!("{page:?} after {cursor}")
            };
            assert!(through.change > cursor || !more, "a page goes on");
            all.extend(changes);
            cursor = through.change;
            if !more {
                assert_eq!(cursor, self.meta().changes);
                return all;
            }
        }
    }

    fn is_compacted(&self, after: u64) -> bool {
        match self.read_change_page(after, &all_keys(), NO_LIMITS) {
            WatchResult::Compacted(_) => true,
            WatchResult::Page { .. } => false,
            other @ (WatchResult::NoReplica
            | WatchResult::Feed(_)
            | WatchResult::Events(_)
            | WatchResult::Inheritance(_)) => panic!("{other:?}"),
        }
    }

    fn record_expiry(&mut self, key: &str, dot: Dot) {
        let header = RecordHeader {
            index: self.index,
            hlc: Hlc(5),
        };
        self.run_turn(|shard, work| {
            let mut applier = Applier::new(shard, header, None, work);
            let key = bytes(key);
            applier.record_local_change(&LocalChange { key, dot });
            applier.finish();
        });
    }
}

fn keys(changes: &[WatchedChange]) -> Vec<String> {
    let text = |change: &WatchedChange| String::from_utf8(change.key.to_vec()).unwrap();
    changes.iter().map(text).collect()
}

fn numbers(changes: &[WatchedChange]) -> Vec<u64> {
    changes.iter().map(|change| change.number).collect()
}

/// Returns a zone whose log interleaves its own writes, the writes of two other zones, and
/// expiries.
fn zone_with_mixed_changes() -> TestZone {
    let [mut a, mut b, mut c] = [1, 2, 3].map(TestZone::new);
    for round in 0..4 {
        a.put(&format!("a{round}"), "mine");
        b.put(&format!("b{round}"), "theirs");
        let (dot, _) = a.put("brief", "mine");
        c.delete(&format!("c{round}"));
        a.pull_all(&b);
        a.pull_all(&c);
        a.record_expiry("brief", dot);
    }
    a
}

#[test]
fn changes_from_all_zones_are_returned_in_log_order_with_their_origin() {
    let a = zone_with_mixed_changes();
    let events = a.watch(0, &all_keys(), NO_LIMITS);
    let rounds = (0..4).flat_map(|round| {
        let keys = ["a", "brief", "b", "c", "brief"];
        keys.map(|key| match key {
            "brief" => key.to_owned(),
            key => format!("{key}{round}"),
        })
    });
    assert_eq!(keys(&events), rounds.collect::<Vec<_>>());
    assert!(numbers(&events).into_iter().eq(1..=20));
    let zones: Vec<u16> = events[..5]
        .iter()
        .map(|change| change.dot.incarnation.zone().0)
        .collect();
    assert_eq!(zones, [1, 1, 2, 3, 1]);
    let expired: Vec<bool> = events[..5].iter().map(|change| change.expired).collect();
    assert_eq!(expired, [false, false, false, false, true]);
    assert_eq!(events[0].content, value("mine"));
    assert_eq!(events[3].content, Content::Tombstone);
    a.check();
}

#[test]
fn replicas_assign_the_same_change_numbers_despite_restarts() {
    let write = |n: u64| {
        let key = Bytes::from(format!("k{}", n % 7));
        Op::Write(WriteOp {
            key,
            content: value("v"),
            intent: WriteIntent::Blind,
            op_id: OpId {
                stamp_ms: 1_000,
                id: u128::from(n),
            },
            expires_at_ms: None,
            waiter: ProposalWaiter::default(),
        })
    };
    let [mut first, mut second] = [TestZone::new(1), TestZone::new(1)];
    for n in 0..30 {
        let ops = vec![write(2 * n), write(2 * n + 1)];
        first.apply(ops.clone());
        second.apply(ops);
        if n % 4 == 0 {
            second.restart(InjectedBugs::default());
        }
    }
    let events = first.watch(0, &all_keys(), NO_LIMITS);
    assert_eq!(events.len(), 60);
    assert_eq!(events, second.watch(0, &all_keys(), NO_LIMITS));
}

#[test]
fn key_or_prefix_watch_skips_other_keys_and_still_advances() {
    let a = zone_with_mixed_changes();
    let limits = WatchPageLimits {
        changes: 3,
        bytes: usize::MAX,
    };
    let key = a.watch(0, &WatchSelection::Key(bytes("b2")), limits);
    assert_eq!(keys(&key), ["b2"]);
    let prefix = a.watch(7, &WatchSelection::Prefix(bytes("b")), limits);
    assert_eq!(
        keys(&prefix),
        [
            "b1", "brief", "brief", "b2", "brief", "brief", "b3", "brief"
        ]
    );
    assert!(a.watch(20, &all_keys(), NO_LIMITS).is_empty());
}

proptest! {
    #[test]
    fn pages_of_any_size_from_any_position_return_the_same_changes(
        changes in 1..8_u64, bytes in 0..900_usize, after in 0..20_u64,
    ) {
        let a = zone_with_mixed_changes();
        let shown = a.watch(after, &all_keys(), WatchPageLimits { changes, bytes });
        let expected = a.watch(0, &all_keys(), NO_LIMITS).split_off(usize::try_from(after).unwrap());
        prop_assert_eq!(shown, expected);
    }
}

#[test]
fn replica_behind_the_watch_position_returns_an_empty_page() {
    let mut a = TestZone::new(1);
    a.put("k", "1");
    let ahead = a.read_change_page(5, &all_keys(), NO_LIMITS);
    let through = a.position(5);
    let empty_page = WatchResult::Page {
        changes: Vec::new(),
        through,
        more: false,
    };
    assert_eq!(ahead, empty_page);
}

#[test]
fn outbox_trim_compacts_only_the_changes_up_to_the_trimmed_effect() {
    let mut a = zone_with_mixed_changes();
    let through = VersionVector::from_iter([(incarnation(1), 5)]);
    a.apply(vec![Op::TrimOutbox { through }]);
    // The fifth local write was change 11. The outbox still has earlier effects of the other zones,
    // but watchers cannot use them.
    assert_eq!(a.meta().changes_floor, 11);
    assert!(a.is_compacted(0) && a.is_compacted(10));
    let events = a.watch(11, &all_keys(), NO_LIMITS);
    assert!(numbers(&events).into_iter().eq(12..=20));
    a.check();
    a.trim_outbox();
    assert_eq!(a.meta().changes_floor, 19, "the last change was an end");
    a.check();
}

#[test]
fn anti_entropy_that_changes_keys_invalidates_watch_positions() {
    let [mut a, mut b] = [1, 2].map(TestZone::new);
    b.put("theirs", "1");
    b.put("theirs too", "2");
    b.trim_outbox();
    a.put("mine", "1");
    let before = a.meta().changes;
    assert!(!a.is_compacted(before));
    a.run_anti_entropy(&b, |_, _| {});
    assert!(a.is_compacted(before));
    a.check();
    let after = a.meta().changes;
    b.put("theirs", "3");
    a.pull_all(&b);
    assert_eq!(keys(&a.watch(after, &all_keys(), NO_LIMITS)), ["theirs"]);
    a.check();
}

#[test]
fn anti_entropy_that_changes_nothing_keeps_watch_positions_valid() {
    let [mut a, mut b] = [1, 2].map(TestZone::new);
    b.put("theirs", "1");
    a.pull_all(&b);
    a.run_anti_entropy(&b, |_, _| {});
    assert!(!a.is_compacted(0));
    assert_eq!(keys(&a.watch(0, &all_keys(), NO_LIMITS)), ["theirs"]);
}

#[test]
fn new_incarnation_invalidates_watch_positions() {
    let mut a = TestZone::new(1);
    a.put("k", "1");
    a.put("k", "2");
    let old_position = a.position(2);
    let (old, new) = (incarnation(1), Incarnation::new(ZoneId(1), 99));
    a.apply(vec![Op::Quarantine {
        incarnation: old,
        resume: 1,
    }]);
    a.apply(vec![Op::TakeIncarnation { old, new }]);
    a.check();
    for _ in 0..3 {
        a.put("k", "3");
    }
    let group = a.shard.group();
    let page = watch::read_page(&a.engine, group, old_position, &all_keys(), NO_LIMITS).unwrap();
    let floor = a.position(a.meta().changes_floor);
    assert_eq!(page, WatchResult::Compacted(floor));
    assert_eq!(a.watch(floor.change, &all_keys(), NO_LIMITS).len(), 3);
}

#[test]
fn missing_change_is_reported_as_corruption_instead_of_skipped() {
    let a = zone_with_mixed_changes();
    let mut batch = Batch::new();
    batch.delete(OutboxKey::encode(SHARD_PREFIX, Dot::new(incarnation(2), 2)));
    a.engine.write(&batch, Durability::Buffered).unwrap();
    let (group, start) = (a.shard.group(), a.position(0));
    let page = watch::read_page(&a.engine, group, start, &all_keys(), NO_LIMITS);
    assert!(matches!(page, Err(Error::Corruption { .. })), "{page:?}");
}

#[test]
fn replica_that_is_missing_or_installing_a_snapshot_is_reported_absent() {
    let a = zone_with_mixed_changes();
    let missing_group = GroupId {
        shard: ShardId(9),
        ..a.shard.group()
    };
    let page =
        |group| watch::read_page(&a.engine, group, a.position(0), &all_keys(), NO_LIMITS).unwrap();
    assert_eq!(page(missing_group), WatchResult::NoReplica);
    let group = a.shard.group();
    let members = raft::eraftpb::ConfState {
        voters: vec![1],
        ..Default::default()
    };
    let mut log = GroupLog::create(group, members);
    for installing in [true, false] {
        log.set_installing(installing);
        let mut work = WriteWorkspace::new(&a.engine, false);
        log.save(&mut work);
        let batch = work.into_batch();
        a.engine.write(&batch, Durability::Buffered).unwrap();
        let after = ChangePosition::default();
        let page = watch::read_page(&a.engine, group, after, &all_keys(), NO_LIMITS).unwrap();
        assert_eq!(page == WatchResult::NoReplica, installing);
        assert_eq!(
            watch::current_position(&a.engine, group).unwrap().is_none(),
            installing
        );
    }
}

#[test]
fn outbox_retains_about_the_requested_bytes_for_watchers() {
    let [mut a, mut b] = [1, 2].map(TestZone::new);
    for n in 0..200 {
        a.put(&format!("k{n}"), &"v".repeat(50));
        b.put(&format!("k{n}"), &"v".repeat(20));
        if n % 3 == 0 {
            a.pull_all(&b);
        }
    }
    let trim_limit = |a: &TestZone, keep_bytes| {
        outbox::watch_trim_limit(&a.engine, a.meta(), a.shard.group(), keep_bytes).unwrap()
    };
    let before = a.meta().outbox_bytes;
    assert_eq!(trim_limit(&a, before), VersionVector::new());
    assert_eq!(
        trim_limit(&a, before / 8 * 7 + before),
        VersionVector::new()
    );
    let through = trim_limit(&a, 4_000);
    a.apply(vec![Op::TrimOutbox { through }]);
    let retained_bytes = a.meta().outbox_bytes;
    assert!(
        (4_000..4_500).contains(&retained_bytes),
        "{retained_bytes} of {before}"
    );
    assert_eq!(trim_limit(&a, 4_000), VersionVector::new());
    a.check();
    let floor = a.meta().changes_floor;
    let events = a.watch(floor, &all_keys(), NO_LIMITS);
    assert!(
        numbers(&events)
            .into_iter()
            .eq(floor + 1..=a.meta().changes)
    );
    assert_eq!(trim_limit(&a, 0), *a.received());
    assert_eq!(b.meta().changes, 200);
}
