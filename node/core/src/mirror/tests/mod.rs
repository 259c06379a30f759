//! Unit tests of a mirrored shard and of a zone's coordinator, each in isolation. They check which
//! data is visible after each storage write batch, and after a batch is lost.

mod large_shards;

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, Dot, Hlc, Incarnation, Sibling, SiblingSet, VersionVector,
};
use meridian_storage::{Durability, Engine, MemoryEngine};
use proptest::prelude::*;

use super::coordinator::MirrorCoordinator;
use super::page_server::{ChangedPage, changed_records};
use super::reads::MirrorGenerationReader;
use super::replica_progress::ReplicaRole;
use super::shard::{MirrorShard, ReceivedPage};
use super::*;
use crate::api::mirror::Cut;
use crate::api::mirror::MirrorPage;
use crate::api::mirror::MirrorReceiveOrder;
use crate::api::mirror::ShardMirrorReport;
use crate::config::BugSwitch;
use crate::ids::NodeId;
use crate::shard::records::versions;
use crate::store::keys::{ShardPrefix, VersionKey};
use crate::store::record::RecordHeader;

const PLACE: ShardPrefix = ShardPrefix {
    keyspace: KeyspaceId(1),
    shard: ShardId(0),
};

/// The live keys of a shard, each with the write sequence number of its newest version.
type VisibleKeys = BTreeMap<Vec<u8>, u64>;

fn record(index: u64, live: bool) -> Bytes {
    let content = if live {
        Content::Value(Bytes::from(index.to_be_bytes().to_vec()))
    } else {
        Content::Tombstone
    };
    let sibling = Sibling {
        dot: Dot::new(Incarnation::from_raw(9), index),
        content,
        written_at: Hlc(index),
        expires_at_ms: None,
        op_id: None,
        transaction: None,
        ttl_change: None,
    };
    let mut set = SiblingSet::new();
    set.apply(sibling, &CausalContext::new(), &VersionVector::new());
    let header = RecordHeader {
        index,
        hlc: Hlc(index),
    };
    VersionKey::encode_record(header, &set)
}

/// A model of the shard in the home zone.
#[derive(Default)]
struct HomeShard {
    records: BTreeMap<Vec<u8>, (u64, bool)>,
    index: u64,
}

impl HomeShard {
    fn write(&mut self, key: &[u8], live: bool) {
        self.index += 1;
        self.records.insert(key.to_vec(), (self.index, live));
    }

    fn visible_keys(&self) -> VisibleKeys {
        let live = self.records.iter().filter(|(_, (_, live))| *live);
        live.map(|(key, (index, _))| (key.clone(), *index))
            .collect()
    }

    fn page(&self, since: u64, full: bool, from: &Bytes) -> MirrorPage {
        let engine = MemoryEngine::new();
        let mut work = WriteWorkspace::new(&engine, false);
        for (key, (index, live)) in &self.records {
            work.put(VersionKey::encode(PLACE, key), record(*index, *live));
        }
        let ChangedPage { records, next, .. } = changed_records(&work, PLACE, since, from).unwrap();
        MirrorPage {
            received: VersionVector::new(),
            source: Incarnation::from_raw(9),
            index: self.index,
            full,
            from: from.clone(),
            records: codec::encode_page(&records),
            unchanged: Vec::new(),
            next,
        }
    }
}

fn order(generation: u64, view: u64) -> MirrorReceiveOrder {
    let cut = Cut {
        view,
        time_ms: view,
        pins: vec![NodeId(1)],
    };
    MirrorReceiveOrder { generation, cut }
}

/// A mirror of one shard, on a store that can lose unsynced writes.
struct TestMirror {
    engine: MemoryEngine,
    shard: MirrorShard,
}

impl TestMirror {
    fn new() -> Self {
        Self {
            engine: MemoryEngine::new(),
            shard: MirrorShard::default(),
        }
    }

    /// Writes `page`, or does one step of cleanup if there is none, as one iteration of the core's
    /// event loop would. Returns `false` if there was nothing to write.
    fn turn(&mut self, page: Option<MirrorPage>) -> bool {
        let mut work = WriteWorkspace::new(&self.engine, false);
        let page = page.map(|page| ReceivedPage::decode(page).unwrap());
        let written = self.shard.write_turn(PLACE, page, &mut work).unwrap();
        let Some(state) = written else { return false };
        let stored = crate::store::keys::MirrorShardKey::encode(PLACE);
        work.put(
            stored,
            crate::store::keys::MirrorShardKey::encode_record(&state),
        );
        self.engine
            .write(&work.into_batch(), Durability::Synced)
            .unwrap();
        self.shard.set_state(state);
        true
    }

    fn run_until_idle(&mut self) {
        while self.turn(None) {}
    }

    /// Copies the current state of `home` into the mirror, under the generation number in `order`.
    fn receive(&mut self, home: &HomeShard, order: MirrorReceiveOrder) {
        let full = self.shard.newest().is_none();
        let since = self.shard.newest().map_or(0, |stored| stored.index);
        self.shard.set_order(Some(order));
        self.run_until_idle();
        let mut from = Bytes::new();
        loop {
            let page = home.page(since, full, &from);
            let next = page.next.clone();
            assert!(self.turn(Some(page)));
            match next {
                Some(next) => from = next,
                None => return,
            }
        }
    }

    fn set_current(&mut self, generation: u64) {
        self.shard.advance_current(generation);
        self.run_until_idle();
    }

    fn visible_keys(&self, generation: u64) -> VisibleKeys {
        let mut visible = VisibleKeys::new();
        let read = MirrorGenerationReader::new(&self.engine, generation);
        versions::scan(&read, PLACE, (&[], None), &mut |stored, record| {
            let (header, set) = VersionKey::decode_borrowed(stored, record)?;
            if set.has_live() {
                let key = VersionKey::user_key(stored)?;
                visible.insert(key.to_vec(), header.index);
                assert_eq!(versions::load(&read, PLACE, key)?, set);
            }
            Ok(std::ops::ControlFlow::Continue(()))
        })
        .unwrap();
        visible
    }

    fn stored_versions(&self) -> usize {
        let (from, to) = crate::store::keys::MirrorVersionKey::all(PLACE);
        let mut count = 0;
        meridian_storage::Read::scan(&self.engine, &from, &to, &mut |_, _| {
            count += 1;
            std::ops::ControlFlow::Continue(())
        })
        .unwrap();
        count
    }
}

#[test]
fn receiving_a_generation_does_not_change_earlier_ones() {
    let (mut home, mut mirror) = (HomeShard::default(), TestMirror::new());
    home.write(b"a", true);
    home.write(b"b", true);
    mirror.receive(&home, order(1, 10));
    let first = home.visible_keys();
    home.write(b"a", true);
    home.write(b"b", false);
    home.write(b"c", true);
    mirror.receive(&home, order(2, 20));
    assert_eq!(mirror.visible_keys(1), first);
    assert_eq!(mirror.visible_keys(2), home.visible_keys());
}

#[test]
fn changed_key_is_sent_once_and_unchanged_key_is_not_sent() {
    let (mut home, mut mirror) = (HomeShard::default(), TestMirror::new());
    home.write(b"quiet", true);
    mirror.receive(&home, order(1, 10));
    for _ in 0..5 {
        home.write(b"busy", true);
    }
    mirror.receive(&home, order(2, 20));
    assert_eq!(mirror.shard.newest().unwrap().keys, 1);
}

#[test]
fn pages_of_an_abandoned_cut_are_rolled_back() {
    let (mut home, mut mirror) = (HomeShard::default(), TestMirror::new());
    home.write(b"a", true);
    mirror.receive(&home, order(1, 10));
    let first = home.visible_keys();
    home.write(b"a", true);
    let mut half = home.page(1, false, &Bytes::new());
    half.next = Some(Bytes::from_static(b"b"));
    mirror.shard.set_order(Some(order(2, 20)));
    assert!(mirror.turn(Some(half)));
    assert_ne!(
        mirror.visible_keys(2),
        first,
        "half of a generation stands there"
    );
    mirror.shard.set_order(Some(order(3, 30)));
    mirror.run_until_idle();
    assert_eq!(mirror.visible_keys(3), first);
    home.write(b"c", true);
    mirror.receive(&home, order(3, 30));
    assert_eq!(mirror.visible_keys(3), home.visible_keys());
}

#[test]
fn full_page_removes_older_keys_that_it_does_not_contain() {
    let (mut home, mut mirror) = (HomeShard::default(), TestMirror::new());
    home.write(b"a", true);
    home.write(b"b", true);
    mirror.receive(&home, order(1, 10));
    let first = home.visible_keys();
    let mut other = HomeShard::default();
    other.write(b"b", true);
    mirror.shard.set_order(Some(order(2, 20)));
    assert!(mirror.turn(Some(other.page(0, true, &Bytes::new()))));
    assert_eq!(mirror.visible_keys(2), other.visible_keys());
    assert_eq!(mirror.visible_keys(1), first);
}

#[test]
fn gc_keeps_only_the_current_and_previous_generations() {
    let (mut home, mut mirror) = (HomeShard::default(), TestMirror::new());
    let mut visible = vec![VisibleKeys::new()];
    for generation in 1..=6 {
        home.write(b"a", true);
        home.write(b"gone", generation != 3);
        mirror.receive(&home, order(generation, generation * 10));
        mirror.set_current(generation);
        visible.push(home.visible_keys());
        assert_eq!(mirror.visible_keys(generation), home.visible_keys());
        let before = usize::try_from(generation).unwrap() - 1;
        assert_eq!(mirror.visible_keys(generation - 1), visible[before]);
    }
    assert!(mirror.shard.generation(4).is_none());
    assert!(mirror.shard.generation(5).is_some());
    assert_eq!(mirror.stored_versions(), 4);
}

#[test]
fn page_that_does_not_continue_the_previous_one_is_ignored() {
    let (mut home, mut mirror) = (HomeShard::default(), TestMirror::new());
    home.write(b"a", true);
    mirror.shard.set_order(Some(order(1, 10)));
    let page = home.page(0, true, &Bytes::from_static(b"a"));
    assert!(!mirror.turn(Some(page)));
    assert!(mirror.shard.newest().is_none());
}

proptest! {
    #[test]
    fn every_generation_equals_the_state_at_its_cut(
        rounds in prop::collection::vec(prop::collection::vec((0..6_u8, any::<bool>()), 0..8), 1..8),
    ) {
        let (mut home, mut mirror) = (HomeShard::default(), TestMirror::new());
        let mut before = VisibleKeys::new();
        for (generation, writes) in (1..).zip(rounds) {
            for (key, live) in writes {
                home.write(&[key, 0], live);
            }
            mirror.receive(&home, order(generation, generation));
            if generation > 1 {
                prop_assert_eq!(&mirror.visible_keys(generation - 1), &before);
            }
            prop_assert_eq!(mirror.visible_keys(generation), home.visible_keys());
            mirror.set_current(generation);
            prop_assert_eq!(mirror.visible_keys(generation), home.visible_keys());
            before = home.visible_keys();
        }
    }
}

fn durable_report(generation: u64, view: u64) -> ShardMirrorReport {
    ShardMirrorReport {
        durable: (generation, view),
        ..ShardMirrorReport::default()
    }
}

fn coordinator_with_order(reports: [ShardMirrorReport; 2]) -> MirrorCoordinator {
    let mut coordinator = MirrorCoordinator::default();
    for (shard, report) in (0..).map(ShardId).zip(reports) {
        coordinator
            .replicas
            .record(shard, ReplicaRole::Primary, Some(report));
    }
    coordinator.consider_cut(
        Cut {
            view: 7,
            time_ms: 7,
            pins: vec![NodeId(1); 2],
        },
        0,
        2,
    );
    coordinator
}

#[test]
fn pointer_advances_only_when_every_shard_is_durable() {
    let mut coordinator = coordinator_with_order([durable_report(0, 0), durable_report(0, 0)]);
    assert!(coordinator.next_pointer(2, BugSwitch::OFF).is_none());
    coordinator
        .replicas
        .record(ShardId(0), ReplicaRole::Primary, Some(durable_report(1, 7)));
    assert!(coordinator.next_pointer(2, BugSwitch::OFF).is_none());
    assert!(
        coordinator.next_pointer(2, BugSwitch::ON).is_some(),
        "the planted bug"
    );
    coordinator
        .replicas
        .record(ShardId(1), ReplicaRole::Primary, Some(durable_report(1, 6)));
    assert!(
        coordinator.next_pointer(2, BugSwitch::OFF).is_none(),
        "of another cut"
    );
    coordinator
        .replicas
        .record(ShardId(1), ReplicaRole::Primary, Some(durable_report(1, 7)));
    assert_eq!(
        coordinator
            .next_pointer(2, BugSwitch::OFF)
            .map(|visible| visible.generation),
        Some(1)
    );
}

#[test]
fn order_is_abandoned_if_another_cut_has_its_generation_number() {
    let stored = |view| crate::store::keys::CompleteGeneration {
        received: VersionVector::new(),
        generation: 3,
        view,
        cut_ms: 1,
        source: Incarnation::from_raw(9),
        index: 1,
        bytes: 0,
        keys: 0,
    };
    let lost = |view, ordered: MirrorReceiveOrder| {
        let mut shard = MirrorShard::default();
        shard.set_state(crate::store::keys::MirrorShardRecord {
            complete: vec![stored(view)],
            ..crate::store::keys::MirrorShardRecord::default()
        });
        shard.set_order(Some(ordered));
        shard.report().lost
    };
    assert!(!lost(7, order(3, 7)), "it is this cut");
    assert!(lost(8, order(3, 7)), "another cut came to have it");
}

#[test]
fn partly_received_cut_keeps_its_number_and_new_cut_gets_an_unused_one() {
    let number = |reports| coordinator_with_order(reports).ordered_generation();
    assert_eq!(
        number([durable_report(4, 7), durable_report(3, 5)]),
        Some(4)
    );
    assert_eq!(
        number([durable_report(4, 6), durable_report(3, 5)]),
        Some(5)
    );
    assert_eq!(
        number([durable_report(3, 7), durable_report(4, 6)]),
        Some(5)
    );
}

#[test]
fn no_cut_is_accepted_until_every_shard_has_reported() {
    let mut coordinator = MirrorCoordinator::default();
    coordinator
        .replicas
        .record(ShardId(0), ReplicaRole::Primary, Some(durable_report(0, 0)));
    let cut = Cut {
        view: 7,
        time_ms: 7,
        pins: vec![NodeId(1); 2],
    };
    coordinator.consider_cut(cut, 0, 2);
    assert_eq!(coordinator.ordered_generation(), None);
}
