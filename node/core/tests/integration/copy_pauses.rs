//! Tests that planned copies pause while a receiving node is short of disk space, and can be
//! cancelled on full disks.

use meridian_causal::ZoneId;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::node_requests::NodeRequest;
use meridian_core::api::request::{AlterAction, KeyspaceAlter, Request};
use meridian_core::catalog::{Catalog, Mode, Policy, PolicyChange};
use meridian_core::copy_forecast::{forecast_alter, forecast_drain};
use meridian_core::ids::KeyspaceId;
use meridian_core::store::keys::keyspace_data_ranges;
use meridian_core::{Input, remaining_moves};
use meridian_storage::Read as _;

use crate::cores;
use crate::slow_copies::with_policy_and_keys;
use crate::three_zones::SimulatedZones;

const KEYS: usize = 20;

/// Reports the condition of `node` to every node.
pub(crate) fn set_condition(world: &mut SimulatedZones, node: usize, condition: NodeCondition) {
    let node = cores::node_id(node);
    for to in 0..world.nodes.len() {
        world.input(to, Input::NodeCondition { node, condition });
    }
}

fn cluster(per_zone: usize, mode: Mode) -> SimulatedZones {
    let policy = Policy {
        mode,
        ..Policy::default()
    };
    let mut world = SimulatedZones::with_zone_size(per_zone, 1, policy);
    world.connect();
    for key in 0..KEYS {
        world.write(0, &format!("k{key}"), "v").unwrap();
    }
    world.run(1_000);
    world
}

fn catalog(world: &SimulatedZones) -> std::sync::Arc<Catalog> {
    world.nodes[0].core.as_ref().unwrap().catalog()
}

fn alter(action: AlterAction) -> KeyspaceAlter {
    KeyspaceAlter {
        name: "default".to_owned(),
        request: action,
        local_zone: ZoneId(1),
    }
}

fn submit(world: &mut SimulatedZones, request: Request) {
    let response = world.request(0, request);
    assert!(matches!(response, Some(Ok(_))), "{response:?}");
}

fn start_alter(world: &mut SimulatedZones, action: AlterAction) -> KeyspaceId {
    let successor = catalog(world).next_keyspace;
    submit(world, Request::from(alter(action)));
    successor
}

/// Returns the size of the records that `node` stores for `keyspace`.
fn stored_bytes(world: &SimulatedZones, node: usize, keyspace: KeyspaceId) -> usize {
    let mut bytes = 0;
    for (from, to) in keyspace_data_ranges(keyspace) {
        let mut add = |_: &[u8], record: &[u8]| {
            bytes += record.len();
            std::ops::ControlFlow::Continue(())
        };
        world.nodes[node].engine.scan(&from, &to, &mut add).unwrap();
    }
    bytes
}

#[test]
fn split_pauses_while_a_node_is_short_of_space_and_clients_keep_writing() {
    for mode in [Mode::Async, Mode::Sync] {
        let mut world = cluster(1, mode);
        set_condition(&mut world, 2, NodeCondition::DiskTight);

        let successor = start_alter(&mut world, AlterAction::Split { shards: 3 });
        world.run(15_000);
        world.write(2, "during", "v").unwrap();
        world.run(1_000);
        assert_eq!(stored_bytes(&world, 2, successor), 0, "{mode:?}");
        assert_ne!(world.keyspace(0), successor);

        set_condition(&mut world, 2, NodeCondition::Healthy);
        world.run(15_000);
        assert_eq!(world.keyspace(0), successor, "{mode:?}");
        assert_ne!(stored_bytes(&world, 2, successor), 0);
    }
}

#[test]
fn node_that_is_down_does_not_pause_a_sync_split() {
    let mut world = cluster(1, Mode::Sync);
    set_condition(&mut world, 2, NodeCondition::DiskTight);
    world.isolated[2] = true;
    world.run(15_000);

    let successor = start_alter(&mut world, AlterAction::Split { shards: 3 });
    world.run(20_000);

    assert_eq!(world.keyspace(0), successor);
}

#[test]
fn split_follows_the_disk_space_of_a_node_that_its_leader_reaches_only_through_a_relay() {
    for (before, after) in [
        (NodeCondition::DiskTight, NodeCondition::Healthy),
        (NodeCondition::Healthy, NodeCondition::DiskTight),
    ] {
        let policy = Policy {
            mode: Mode::Sync,
            home: Some(ZoneId(1)),
            ..Policy::default()
        };
        let mut world = with_policy_and_keys(policy, 1, KEYS);
        set_condition(&mut world, 2, before);
        world.blocked_links = [(0, 2), (2, 0)].into();
        world.run(15_000);
        for to in [1, 2] {
            let (node, condition) = (cores::node_id(2), after);
            world.input(to, Input::NodeCondition { node, condition });
        }
        world.run(1_000);

        let successor = start_alter(&mut world, AlterAction::Split { shards: 3 });
        world.run(30_000);
        let has_space = after == NodeCondition::Healthy;
        assert_eq!(world.keyspace(0) == successor, has_space, "{after:?}");
        assert_eq!(stored_bytes(&world, 2, successor) > 0, has_space);

        world.blocked_links.clear();
        set_condition(&mut world, 2, NodeCondition::Healthy);
        world.run(30_000);
        assert_eq!(world.keyspace(0), successor, "{after:?}");
    }
}

#[test]
fn cancel_commits_on_full_disks_and_deletes_the_copy() {
    let mut world = cluster(1, Mode::Async);
    set_condition(&mut world, 2, NodeCondition::DiskTight);
    let successor = start_alter(&mut world, AlterAction::Split { shards: 3 });
    world.run(10_000);
    assert_ne!(stored_bytes(&world, 0, successor), 0);

    (0..3).for_each(|node| set_condition(&mut world, node, NodeCondition::DiskFull));
    world.run(1_000);
    submit(&mut world, Request::from(alter(AlterAction::Cancel)));
    world.run(1_000);

    assert_eq!(
        [0, 1, 2].map(|node| stored_bytes(&world, node, successor)),
        [0; 3]
    );
}

#[test]
fn replica_move_pauses_while_its_target_is_short_of_space() {
    let mut world = cluster(2, Mode::Async);
    let keyspace = world.keyspace(0);
    // The zone starts with a replica on each node.
    let name = || "n1".to_owned();
    for request in [
        NodeRequest::Drain { name: name() },
        NodeRequest::Resume { name: name() },
    ] {
        submit(&mut world, Request::from(request));
        world.run(10_000);
    }

    let forecast = forecast_drain(&catalog(&world), "n0", [].into());
    assert_eq!(
        forecast.iter().map(|copy| copy.node).collect::<Vec<_>>(),
        [cores::node_id(1)]
    );
    set_condition(&mut world, 1, NodeCondition::DiskTight);

    let name = "n0".to_owned();
    submit(&mut world, Request::from(NodeRequest::Drain { name }));
    world.run(20_000);
    assert_eq!(stored_bytes(&world, 1, keyspace), 0);
    world.write(1, "during", "v").unwrap();

    set_condition(&mut world, 1, NodeCondition::Healthy);
    world.run(20_000);
    assert_eq!(remaining_moves(&catalog(&world)), 0);
    assert_eq!(world.siblings(1, "during").len(), 1);
}

#[test]
fn first_copy_of_a_mirror_pauses_and_later_snapshots_wait_only_for_a_full_disk() {
    let mut world = cluster(1, Mode::Snapshot);
    let keyspace = world.keyspace(0);
    let interval_ms = catalog(&world).keyspaces[&keyspace].policy.interval_ms;
    world.run(interval_ms + 5_000);
    let before = stored_bytes(&world, 2, keyspace);
    set_condition(&mut world, 1, NodeCondition::DiskLow);
    set_condition(&mut world, 2, NodeCondition::DiskFull);

    let value = "v".repeat(500_000);
    for key in 0..10 {
        world.write(0, &format!("large{key}"), &value).unwrap();
    }
    world.run(interval_ms + 5_000);
    assert!(stored_bytes(&world, 1, keyspace) > 10 * value.len());
    assert_eq!(stored_bytes(&world, 2, keyspace), before);

    let successor = start_alter(&mut world, AlterAction::Split { shards: 2 });
    world.run(interval_ms + 15_000);
    assert!(stored_bytes(&world, 1, successor) < 10 * value.len());

    set_condition(&mut world, 1, NodeCondition::Healthy);
    world.run(interval_ms + 15_000);
    assert!(stored_bytes(&world, 1, successor) > 10 * value.len());
}

#[test]
fn forecast_lists_replicas_and_mirrors_only_for_an_alter_that_starts_a_copy() {
    let mut world = cluster(1, Mode::Snapshot);
    let split = alter(AlterAction::Split { shards: 3 });
    let copies = forecast_alter(&catalog(&world), &split);
    assert_eq!(
        copies
            .iter()
            .map(|copy| (copy.shards, copy.of_shards))
            .collect::<Vec<_>>(),
        [(3, 3); 3]
    );

    let promote = AlterAction::Promote {
        zone: ZoneId(2),
        force: true,
    };
    let no_change = AlterAction::Change(PolicyChange::default());
    for action in [
        promote,
        no_change,
        AlterAction::Cancel,
        AlterAction::Split { shards: 0 },
    ] {
        assert_eq!(forecast_alter(&catalog(&world), &alter(action)), []);
    }

    start_alter(&mut world, split.request.clone());
    assert_eq!(forecast_alter(&catalog(&world), &split), []);
}

#[test]
fn slow_disk_stops_balancing_only_while_a_direct_link_can_report_its_recovery() {
    for is_relayed in [false, true] {
        let policy = Policy {
            mode: Mode::Sync,
            ..Policy::default()
        };
        let mut world = SimulatedZones::with_zone_size(2, 4, policy);
        world.connect();
        let name = || "n5".to_owned();
        submit(&mut world, NodeRequest::Drain { name: name() }.into());
        world.run(20_000);

        set_condition(&mut world, 5, NodeCondition::Slow);
        if is_relayed {
            world.blocked_links = (0..4).flat_map(|other| [(other, 5), (5, other)]).collect();
        }
        world.run(15_000);
        submit(&mut world, NodeRequest::Resume { name: name() }.into());
        world.run(20_000);

        let catalog = catalog(&world);
        let groups = &catalog.keyspaces[&KeyspaceId::DEFAULT].groups;
        let voters = groups.iter().flat_map(|group| &group.voters);
        let replicas = voters.filter(|voter| voter.node() == cores::node_id(5));
        assert_eq!(replicas.count(), if is_relayed { 2 } else { 0 });
    }
}
