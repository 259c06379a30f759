//! Tests the initial copy of a split or an alter, which stages pages and loads them.

use meridian_causal::Content;
use meridian_core::api::request::{AlterAction, ReadLevel, Write};
use meridian_core::catalog::Mode;
use meridian_core::config::BugSwitch;
use meridian_core::limits::PLAIN_RECORD_BYTES_MAX;
use meridian_core::shard::load_meta;
use meridian_core::store::meta::ShardMeta;

use crate::alter::{change_to, request_alter};
use crate::slow_copies::with_keys;
use crate::three_zones::{SimulatedZones, TICK_MS};

const KEYS: u64 = 300;

/// Returns a cluster in which a shard of `KEYS` keys takes several tables.
fn with_small_tables() -> SimulatedZones {
    let mut world = with_keys(1, usize::try_from(KEYS).unwrap());
    world.script.bounds.snapshot_page_bytes = 256;
    world.script.bounds.table_pages = 4;
    (0..3).for_each(|node| world.restart(node));
    world.run(5_000);
    world
}

/// Returns the metadata of the current keyspace's shards on a node.
fn shards(world: &SimulatedZones, node: usize) -> Vec<ShardMeta> {
    let catalog = world.catalog();
    let groups = catalog.keyspaces[&world.keyspace(node)].groups.iter();
    let stored =
        groups.filter_map(|group| load_meta(&*world.nodes[node].engine, group.id).unwrap());
    stored.collect()
}

#[test]
fn children_of_a_split_divide_the_keys_and_op_ids_and_recognize_retries() {
    let mut world = with_small_tables();
    let first = world.build_write(0, "k1", Content::Value("first".into()));
    world.send_write(0, first.clone()).unwrap();
    world.write(0, "k1", "second").unwrap();
    request_alter(&mut world, AlterAction::Split { shards: 9 }).unwrap();
    world.run(20_000);

    let children = shards(&world, 0);
    assert_eq!(children.len(), 9);
    assert_eq!(children.iter().map(|meta| meta.keys).sum::<u64>(), KEYS);
    assert_eq!(
        children.iter().map(|meta| meta.op_count).sum::<u64>(),
        KEYS + 2
    );
    assert!(
        children
            .iter()
            .all(|meta| meta.staged.first > 0 && meta.staged.pages == 0)
    );

    let keyspace = world.keyspace(0);
    world.send_write(0, Write { keyspace, ..first }).unwrap();
    assert_eq!(world.get(0, "k1", ReadLevel::Eventual).unwrap(), ["second"]);
}

#[test]
fn load_that_a_crash_separates_from_its_entry_counts_each_key_once() {
    let mut world = with_small_tables();
    let old = world.keyspace(0);
    world.nodes[1].engine.hold_background_reads(true);
    request_alter(&mut world, change_to(Mode::Sync)).unwrap();
    world.run(2_000);

    // The load ends, and the node crashes before it notices.
    let stored = world.nodes[1].engine.len();
    world.nodes[1].engine.hold_background_reads(false);
    assert!(world.nodes[1].engine.len() > stored);
    world.restart(1);
    world.run(30_000);

    assert_ne!(world.keyspace(1), old);
    let (own, other) = (shards(&world, 1).remove(0), shards(&world, 0).remove(0));
    assert_eq!((own.keys, own.live_bytes), (KEYS, other.live_bytes));
}

/// Restarts a copy after the first key of its staged pages has changed. Returns whether the copy has that change.
fn restarted_copy_is_current(keeps_staged_pages: BugSwitch) -> bool {
    let mut world = with_keys(1, usize::try_from(KEYS).unwrap());
    world.script.bounds.snapshot_page_bytes = 256;
    world.script.bounds.table_pages = 1_000;
    world.script.injected_bugs.resume_copy_from_other_view = keeps_staged_pages;
    (0..3).for_each(|node| world.restart(node));
    world.run(5_000);

    let hold = |world: &SimulatedZones, is_held| {
        let engines = world.nodes.iter().map(|node| &node.engine);
        engines.for_each(|engine| engine.hold_background_reads(is_held));
    };
    hold(&world, true);
    request_alter(&mut world, change_to(Mode::Sync)).unwrap();
    let alter = world.catalog().keyspaces[&world.keyspace(0)].alter.clone();
    let successor = alter.unwrap().successor;
    let group = world.catalog().keyspaces[&successor].groups[0].id;
    let has_staged_pages = (0..500).any(|_| {
        // Each call runs the reads that are waiting, so the copy advances by one page at a time.
        hold(&world, true);
        world.run(TICK_MS);
        let meta = load_meta(&*world.nodes[0].engine, group).unwrap();
        meta.is_some_and(|meta| meta.staged.pages > 0)
    });
    assert!(has_staged_pages);

    // A large value is joined at once, and so precedes the installation of the old page.
    let large = "v".repeat(PLAIN_RECORD_BYTES_MAX);
    world.write(0, "k0", &large).unwrap();
    world.run(1_000);
    hold(&world, false);
    (0..3).for_each(|node| world.restart(node));
    world.run(30_000);

    assert_eq!(world.keyspace(0), successor);
    world.get(0, "k0", ReadLevel::Linearizable).unwrap() == [large]
}

#[test]
fn round_that_restarts_discards_the_pages_of_the_older_view() {
    assert!(restarted_copy_is_current(BugSwitch::default()));
    assert!(!restarted_copy_is_current(BugSwitch::ON));
}

#[test]
fn copied_keys_still_expire() {
    let mut world = with_small_tables();
    world.write_with_ttl(0, "k1", "short", 30_000);
    request_alter(&mut world, change_to(Mode::Sync)).unwrap();
    world.run(20_000);
    assert_eq!(shards(&world, 0)[0].keys, KEYS);

    world.run(20_000);
    assert_eq!(shards(&world, 0)[0].keys, KEYS - 1);
}
