//! Tests that the work of a mirrored shard follows its changes, and not its size.
//!
//! A corrupt record marks a place that must not be read.

use meridian_storage::Batch;

use super::*;
use crate::api::internal_requests::MirrorPartnerFetch;
use crate::api::mirror::MirrorBase;
use crate::limits::{
    MIRROR_LISTED_GENERATIONS_MAX, MIRROR_PAGE_LOOKUPS, MIRROR_SWEEP_KEYS, MIRROR_SWEEP_SCANS,
};
use crate::store::keys::{MirrorChangeKey, MirrorVersionKey};

fn write_keys(home: &mut HomeShard, numbers: impl Iterator<Item = usize>, live: bool) {
    numbers.for_each(|number| home.write(&number.to_be_bytes(), live));
}

/// Takes one step of cleanup, and then finishes it without reading the entries that this has deleted.
fn clean_up_in_one_pass(mirror: &mut TestMirror, generation: u64) {
    assert!(mirror.turn(None));
    let passed = MirrorChangeKey::encode(PLACE, generation, &0_usize.to_be_bytes());
    let mut batch = Batch::new();
    batch.put(passed.clone(), "");
    mirror.engine.write(&batch, Durability::Synced).unwrap();
    mirror.engine.corrupt(&passed);
    mirror.run_until_idle();
}

#[test]
fn garbage_collection_never_returns_to_deleted_entries() {
    let (mut home, mut mirror) = (HomeShard::default(), TestMirror::new());
    for generation in 1..=3 {
        write_keys(&mut home, 0..2 * MIRROR_SWEEP_KEYS, true);
        mirror.receive(&home, order(generation, generation));
    }

    mirror.shard.advance_current(2);
    clean_up_in_one_pass(&mut mirror, 1);
    mirror.set_current(3);
    assert_eq!(mirror.stored_versions(), 4 * MIRROR_SWEEP_KEYS);
    assert_eq!(mirror.visible_keys(3), home.visible_keys());
}

/// Rewrites 300 keys that are `stride` apart, and returns how many old versions the first step of cleanup
/// deletes when `waiting` generations are due.
fn versions_collected_in_one_step(stride: usize, waiting: u64) -> u64 {
    let (mut home, mut mirror) = (HomeShard::default(), TestMirror::new());
    let (keys, last) = (300 * stride, 2 + waiting);
    write_keys(&mut home, 0..keys, true);
    mirror.receive(&home, order(1, 1));
    write_keys(&mut home, (0..keys).step_by(stride), true);
    mirror.receive(&home, order(2, 2));
    mirror.set_current(2);
    for generation in 3..=last {
        mirror.receive(&home, order(generation, generation));
    }

    assert_eq!(mirror.stored_versions(), keys + 300);
    for generation in 3..=last {
        mirror.shard.advance_current(generation);
    }
    assert!(mirror.turn(None));
    let collected = keys + 300 - mirror.stored_versions();

    mirror.run_until_idle();
    assert_eq!(mirror.stored_versions(), keys);
    assert_eq!(mirror.visible_keys(last), home.visible_keys());
    collected as u64
}

#[test]
fn neighbouring_keys_are_collected_in_one_step() {
    assert_eq!(versions_collected_in_one_step(1, 1), 300);
    assert_eq!(versions_collected_in_one_step(5, 1), 300);
}

#[test]
fn distant_keys_are_collected_in_steps_that_grow_with_the_backlog() {
    for waiting in [1, 2] {
        assert_eq!(
            versions_collected_in_one_step(64, waiting),
            waiting * MIRROR_SWEEP_SCANS
        );
    }
}

#[test]
fn each_abandoned_cut_is_rolled_back_in_one_pass() {
    let (mut home, mut mirror) = (HomeShard::default(), TestMirror::new());
    write_keys(&mut home, 0..2 * MIRROR_SWEEP_KEYS, true);
    mirror.shard.set_order(Some(order(1, 1)));

    for next_view in [2, 3] {
        let mut half = home.page(0, true, &Bytes::new());
        half.next = Some("rest".into());
        assert!(mirror.turn(Some(half)));

        mirror.shard.set_order(Some(order(1, next_view)));
        clean_up_in_one_pass(&mut mirror, 1);
        assert_eq!(mirror.stored_versions(), 0);
    }
}

#[test]
fn deleted_and_replaced_keys_of_the_first_generation_are_collected() {
    let (mut home, mut mirror) = (HomeShard::default(), TestMirror::new());
    write_keys(&mut home, 0..3, true);
    write_keys(&mut home, 3..5, false);
    mirror.receive(&home, order(1, 1));
    write_keys(&mut home, 2..4, true);
    mirror.receive(&home, order(2, 2));
    mirror.receive(&home, order(3, 3));

    mirror.set_current(3);
    assert_eq!(mirror.stored_versions(), 4);
    assert_eq!(mirror.visible_keys(2), home.visible_keys());
}

#[test]
fn kept_tombstones_are_dropped_once_they_are_not_needed() {
    let (mut home, mut mirror) = (HomeShard::default(), TestMirror::new());
    for (generation, stored) in [(1, 1), (2, 2), (3, 1), (4, 0)] {
        write_keys(&mut home, 0..usize::from(generation < 3), generation == 1);
        mirror.shard.keeps_tombstones = generation < 4;
        mirror.receive(&home, order(generation, generation));
        mirror.set_current(generation);
        assert_eq!(mirror.stored_versions(), stored);
    }
}

/// Returns the records that a partner with generation 1 is sent for `generation`.
fn partner_records(mirror: &TestMirror, generation: u64) -> Result<codec::KeyedRecords, Error> {
    let (mut records, mut next) = (Vec::new(), Some(Bytes::new()));
    while let Some(from) = next {
        let fetch = MirrorPartnerFetch {
            keyspace: PLACE.keyspace,
            shard: PLACE.shard,
            generation,
            view: generation,
            base: Some(MirrorBase {
                generation: 1,
                view: 1,
                position: (Incarnation::from_raw(9), 1),
            }),
            from,
        };
        let page = mirror.shard.partner_page(&mirror.engine, fetch, false)?;
        records.extend(codec::decode_page(&page.records).unwrap());
        next = page.next;
    }
    Ok(records)
}

fn changes_after_first_write(home: &HomeShard) -> codec::KeyedRecords {
    let changed = home.records.iter().filter(|(_, (index, _))| *index > 1);
    changed
        .map(|(key, (index, live))| (key.clone().into(), record(*index, *live)))
        .collect()
}

#[test]
fn partner_gets_the_newest_changes_without_a_scan_of_the_shard() {
    let (mut home, mut mirror) = (HomeShard::default(), TestMirror::new());
    home.write(b"unchanged", true);
    mirror.receive(&home, order(1, 1));
    for (generation, step) in [(1_000, 2), (2_000, 1), (9_000, 7)] {
        write_keys(&mut home, (0..MIRROR_PAGE_LOOKUPS).step_by(step), step < 7);
        mirror.receive(&home, order(generation, generation));
    }

    mirror
        .engine
        .corrupt(&MirrorVersionKey::encode(PLACE, b"unchanged", 1));
    assert!(partner_records(&mirror, 9_000) == Ok(changes_after_first_write(&home)));

    mirror.engine.corrupt(&MirrorVersionKey::encode(
        PLACE,
        &7_usize.to_be_bytes(),
        9_000,
    ));
    assert!(matches!(
        partner_records(&mirror, 9_000),
        Err(Error::Corruption { .. })
    ));
}

#[test]
fn partner_that_has_missed_very_many_generations_gets_all_their_changes() {
    let (mut home, mut mirror) = (HomeShard::default(), TestMirror::new());
    for number in 0..MIRROR_LISTED_GENERATIONS_MAX + 5 {
        write_keys(&mut home, number..=number, true);
        mirror.receive(&home, order(home.index, home.index));
    }
    assert_eq!(
        partner_records(&mirror, home.index),
        Ok(changes_after_first_write(&home))
    );
}

#[test]
fn scan_of_a_mirror_ends_its_page_among_deleted_keys() {
    use crate::api::request::{Query, ReadResult, ScanFilter};

    let (mut home, mut mirror) = (HomeShard::default(), TestMirror::new());
    let keys =
        (0..crate::limits::PAGE_READ_BYTES_MAX / 1000).map(|number| format!("{number:01000}"));
    for (generation, is_live) in [(1, true), (2, false)] {
        keys.clone()
            .for_each(|key| home.write(key.as_bytes(), is_live));
        mirror.receive(&home, order(generation, generation));
    }

    let query = Query::Scan {
        shard: PLACE.shard,
        from: Bytes::new(),
        to: None,
        limit: 10,
        filter: ScanFilter::Live,
        keys_only: false,
    };
    let stamp = crate::api::mirror::MirrorReadInfo {
        generation: 2,
        view: 2,
        cut_ms: 0,
        age_ms: 0,
    };

    let sharding = crate::catalog::Sharding::by_key(u16::MAX);
    let read = crate::mirror::serve(
        &mirror.engine,
        PLACE.keyspace,
        sharding,
        &query,
        stamp,
        None,
    );
    let ReadResult::Page { keys, more } = read.unwrap().without_mirror_stamp() else {
        panic!("not a page")
    };
    assert_eq!((keys.len(), more), (1, true));
    assert!(
        keys.iter()
            .all(|(_, set)| !set.has_live() && !set.is_empty())
    );
}
