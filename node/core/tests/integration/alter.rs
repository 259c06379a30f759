//! Tests for altering a keyspace while clients write to it.
//!
//! The cluster has three zones of one node, and messages are delivered without delay.

use meridian_causal::ZoneId;
use meridian_core::Error;
use meridian_core::api::request::{AlterAction, KeyspaceAlter, LocalRequest, Request, Response};
use meridian_core::catalog::{Mode, PolicyChange};
use meridian_core::ids::KeyspaceId;
use meridian_core::limits::{ANTI_ENTROPY_QUEUE_RECORDS, ANTI_ENTROPY_WINDOW_RECORDS};
use meridian_core::store::keys::MirrorPointerKey;
use meridian_storage::Read as _;

use crate::three_zones::{SimulatedZones, TICK_MS, ZONES};

/// The keys of the acknowledged writes, all of which must exist at the end of a test.
#[derive(Default)]
struct AckedWrites(Vec<String>);

impl AckedWrites {
    /// Writes one new key in each zone and records the acknowledged keys. A write that is rejected
    /// with `KeyspaceMoving`, because an alter is switching over, is not recorded.
    fn write_in_each_zone(&mut self, world: &mut SimulatedZones) {
        for zone in 0..ZONES {
            let key = format!("z{zone}-{}", self.0.len());
            match world.write(zone, &key, &key) {
                Ok(_) => self.0.push(key),
                Err(Error::KeyspaceMoving) => {}
                Err(error) => panic!("{key} in zone {zone}: {error}"),
            }
        }
    }

    fn assert_all_present(&self, world: &SimulatedZones) {
        for key in &self.0 {
            assert_eq!(world.converged_values(key), [key.as_str()]);
        }
    }
}

pub(crate) fn request_alter(
    world: &mut SimulatedZones,
    action: AlterAction,
) -> Result<Response, Error> {
    let request = Request::from(KeyspaceAlter {
        name: "default".to_owned(),
        request: action,
        local_zone: ZoneId(1),
    });
    world.request(0, request).unwrap()
}

pub(crate) fn change_to(mode: Mode) -> AlterAction {
    AlterAction::Change(PolicyChange {
        mode: Some(mode),
        ..PolicyChange::default()
    })
}

fn mode_at(world: &SimulatedZones, node: usize) -> Mode {
    let core = world.nodes[node].core.as_ref().unwrap();
    let catalog = core.catalog();
    let keyspace = catalog.keyspace_named("default").unwrap();
    keyspace.policy.mode
}

/// Runs the cluster, with clients writing, until the keyspace has the mode `target` in every node's
/// catalog.
fn run_until_mode(world: &mut SimulatedZones, target: Mode, acked: &mut AckedWrites) {
    for _ in 0..400 {
        world.run(50);
        acked.write_in_each_zone(world);
        if (0..ZONES).all(|node| mode_at(world, node) == target) {
            return;
        }
    }
    let core = world.nodes[0].core.as_ref().unwrap();
    let keyspaces = core.catalog().keyspaces.clone();
    let alters = keyspaces.values().map(|keyspace| &keyspace.alter);
    panic!(
        "never became {}: {:?}",
        target.name(),
        alters.collect::<Vec<_>>()
    );
}

#[test]
fn no_acknowledged_write_is_lost_when_altering_to_sync_and_back() {
    let mut world = SimulatedZones::new(2);
    let mut acked = AckedWrites::default();
    for _ in 0..30 {
        acked.write_in_each_zone(&mut world);
    }
    for mode in [Mode::Sync, Mode::Async, Mode::Sync] {
        let before = world.keyspace(0);
        request_alter(&mut world, change_to(mode)).unwrap();
        run_until_mode(&mut world, mode, &mut acked);
        assert_ne!(world.keyspace(0), before);
        for _ in 0..5 {
            acked.write_in_each_zone(&mut world);
        }
        world.run(5_000);
        acked.assert_all_present(&world);
        world.assert_equal_digests();
    }
    assert!(acked.0.len() > 150, "clients went on: {}", acked.0.len());
    assert_eq!(world.script.damage_reports, [""; 0]);
}

/// Overwrites ten keys repeatedly for more than a minute.
fn overwrite_keys(world: &mut SimulatedZones) {
    let value = "v".repeat(8 << 10);
    for n in 0..1_500 {
        world
            .write(n % ZONES, &format!("k{}", n % 10), &value)
            .unwrap();
        world.run(TICK_MS);
    }
}

/// Clients write throughout a change of the keyspace's mode. The period in which neither the old
/// keyspace nor the one that replaces it accepts their writes must be very short.
#[test]
fn alter_does_not_wait_for_overwritten_versions() {
    let mut world = SimulatedZones::new(1);
    overwrite_keys(&mut world);
    request_alter(&mut world, change_to(Mode::Sync)).unwrap();
    let (mut ticks, mut rejected) = (0, 0);
    while (0..ZONES).any(|node| mode_at(&world, node) != Mode::Sync) {
        world.run(TICK_MS);
        ticks += 1;
        rejected += usize::from(world.write(0, "k0", "meanwhile").is_err());
        assert!(ticks < 60, "three seconds");
    }
    assert!(rejected <= 10, "writes were refused for {rejected} ticks");
    world.run(5_000);
    world.assert_equal_digests();
    assert_eq!(world.script.damage_reports, [""; 0]);
}

#[test]
fn siblings_and_deletes_survive_an_alter() {
    let mut world = SimulatedZones::new(2);
    world.write(0, "deleted", "once").unwrap();
    world.write(0, "both", "first").unwrap();
    world.run(1_000);
    world.isolated = vec![true; ZONES];
    world.write(0, "both", "from 1").unwrap();
    world.write(1, "both", "from 2").unwrap();
    world.delete(1, "deleted").unwrap();
    world.isolated = vec![false; ZONES];
    world.run(3_000);
    let mut acked = AckedWrites::default();
    request_alter(&mut world, change_to(Mode::Sync)).unwrap();
    run_until_mode(&mut world, Mode::Sync, &mut acked);
    world.run(3_000);
    assert_eq!(world.converged_values("both"), ["from 1", "from 2"]);
    assert_eq!(world.siblings(2, "deleted"), []);
}

/// Runs until an alter begins to stop writes to (seal) the old keyspace, then isolates the last
/// zone so that the replacement keyspace cannot take over the name. Returns the id of the old
/// keyspace.
fn isolate_zone_while_sealing(world: &mut SimulatedZones) -> KeyspaceId {
    for _ in 0..400 {
        world.run(TICK_MS);
        let catalog = world.nodes[0].core.as_ref().unwrap().catalog();
        let old = catalog.keyspace_named("default").unwrap();
        if old.alter.as_ref().is_some_and(|alter| alter.sealing > 0) {
            world.isolated[2] = true;
            world.run(TICK_MS * 10);
            return old.id;
        }
    }
    panic!("no round of sealing has begun");
}

#[test]
fn sealed_group_rejects_writes_and_views_until_the_round_is_abandoned() {
    let mut world = SimulatedZones::new(2);
    let mut acked = AckedWrites::default();
    acked.write_in_each_zone(&mut world);
    request_alter(&mut world, change_to(Mode::Sync)).unwrap();
    let keyspace = isolate_zone_while_sealing(&mut world);
    let open_view = |world: &mut SimulatedZones| {
        world.request(0, Request::Local(LocalRequest::ViewOpen { keyspace }))
    };
    assert_eq!(open_view(&mut world), Some(Err(Error::KeyspaceMoving)));
    let rejected = world.write(0, "k", "v");
    assert_eq!(rejected, Err(Error::KeyspaceMoving));
    world.run(10_000);
    let opened = open_view(&mut world);
    assert!(
        matches!(opened, Some(Ok(Response::ViewOpened(_)))),
        "{opened:?}"
    );
    world.write(0, "k", "v").unwrap();
}

/// An alter to `snapshot` mode copies the data into a new keyspace, and an isolated zone keeps that
/// copy from completing. The home zone's partial copy is not a consistent snapshot, so no mirror
/// may serve it.
#[test]
fn mirror_does_not_serve_a_successor_before_it_takes_over() {
    let mut world = SimulatedZones::new(2);
    let mut acked = AckedWrites::default();
    acked.write_in_each_zone(&mut world);
    world.isolated[2] = true;
    let snapshot = PolicyChange {
        mode: Some(Mode::Snapshot),
        interval_ms: Some(500),
        ..PolicyChange::default()
    };
    request_alter(&mut world, AlterAction::Change(snapshot)).unwrap();
    let has_mirror = |world: &SimulatedZones| {
        let core = world.nodes[0].core.as_ref().unwrap();
        let newest = core.catalog().keyspaces.keys().copied().max();
        let pointer = MirrorPointerKey::encode(newest.unwrap());
        world.nodes[1].engine.get(&pointer).unwrap().is_some()
    };
    world.run(5_000);
    assert!(!has_mirror(&world));
    world.isolated[2] = false;
    world.run(20_000);
    assert_eq!(mode_at(&world, 1), Mode::Snapshot);
    assert!(has_mirror(&world));
}

#[test]
fn isolated_zone_blocks_an_alter_but_not_clients_and_the_alter_can_be_cancelled() {
    let mut world = SimulatedZones::new(2);
    let mut acked = AckedWrites::default();
    acked.write_in_each_zone(&mut world);
    world.run(1_000);
    world.isolated[2] = true;
    request_alter(&mut world, change_to(Mode::Sync)).unwrap();
    for _ in 0..100 {
        world.run(50);
        let key = format!("meanwhile-{}", acked.0.len());
        world.write(0, &key, &key).unwrap();
        acked.0.push(key);
    }
    assert_eq!(mode_at(&world, 0), Mode::Async);
    request_alter(&mut world, AlterAction::Cancel).unwrap();
    world.isolated[2] = false;
    world.run(10_000);
    assert!(
        (0..ZONES).all(|node| {
            let core = world.nodes[node].core.as_ref().unwrap();
            core.catalog().keyspaces.len() == 1
        }),
        "nothing is left of the successor"
    );
    acked.assert_all_present(&world);
    let again = request_alter(&mut world, AlterAction::Cancel).unwrap_err();
    assert!(matches!(again, Error::InvalidArgument { .. }), "{again}");
}

/// The copy shares each node's event loop with client requests, so it must proceed in small steps.
#[test]
fn large_shard_is_copied_completely_in_small_turns() {
    // Keys without siblings would be staged in pages, and loaded as tables in the background.
    const VERSION_BYTES_MAX: usize = 300;
    const RECORD_BYTES_MAX: usize = 2 * VERSION_BYTES_MAX;
    const KEYS: usize = 3 * ANTI_ENTROPY_QUEUE_RECORDS;
    let (mut world, mut acked) = (
        crate::slow_copies::with_conflicts(1, KEYS),
        AckedWrites::default(),
    );
    world.turn_bytes_max = 0;
    request_alter(&mut world, change_to(Mode::Sync)).unwrap();
    run_until_mode(&mut world, Mode::Sync, &mut acked);
    let max_bytes = world.turn_bytes_max;
    assert!(
        max_bytes <= ANTI_ENTROPY_WINDOW_RECORDS * RECORD_BYTES_MAX,
        "{max_bytes} bytes in a turn"
    );
    world.run(5_000);
    assert!((0..KEYS).all(|key| world.converged_values(&format!("k{key}")) == ["v", "w"]));
    acked.assert_all_present(&world);
    world.assert_equal_digests();
}
