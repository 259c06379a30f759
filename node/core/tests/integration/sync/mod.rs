//! Tests for the groups of a `sync` keyspace, which span zones: when writes are acknowledged, how a
//! partitioned zone responds, and which node leads.

mod cluster;

use bytes::Bytes;
use cluster::{ELECTION_MS, SyncCluster, TICK_MS};
use meridian_causal::{Content, OpId, ZoneId};
use meridian_core::Error;
use meridian_core::api::lease::LeaseAcquire;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::read_levels::AnnotatedRead;
use meridian_core::api::request::{
    LocalRequest, ReadLevel, ReadResult, Request, Response, ShardRequest, ZoneLag,
};
use meridian_core::api::transaction::{Transaction, TransactionAction};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::{AckRequirement, OnZoneLoss, Policy, shard_of};
use meridian_core::error::EffectStatus;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::limits::{COMMIT_NOTIFY_DELAY_MS, MULTI_ZONE_WAIT_MS_MAX};
use meridian_storage::Durability;

const ALL_ZONES: [ZoneId; 3] = [ZoneId(1), ZoneId(2), ZoneId(3)];

fn ack_all_policy(on_zone_loss: OnZoneLoss) -> Policy {
    Policy {
        ack: AckRequirement::All,
        on_zone_loss,
        ..Policy::default()
    }
}

#[test]
fn write_through_any_node_reaches_two_zones_and_is_readable_through_every_node() {
    let mut world = SyncCluster::new(2, Policy::default());
    for node in 0..6 {
        let value = format!("by {node}");
        let receipt = world.put_ok(node, &value);
        assert!(receipt.zones.len() >= 2 && !receipt.degraded, "{receipt:?}");
        for reader in 0..6 {
            let found = world.get_ok(reader, ReadLevel::Linearizable);
            assert_eq!(found, std::slice::from_ref(&value));
        }
    }
}

#[test]
fn node_without_a_replica_serves_eventual_reads_from_the_replica_in_its_zone() {
    let mut world = SyncCluster::new(2, Policy::default());
    world.put_ok(0, "v");
    world.run(200);
    let non_replicas: Vec<usize> = (0..6)
        .filter(|node| world.groups(*node).is_empty())
        .collect();
    assert_eq!(non_replicas.len(), 3);
    for node in non_replicas {
        assert_eq!(world.get_ok(node, ReadLevel::Eventual), ["v"]);
    }
}

#[test]
fn followers_learn_of_a_commit_quickly_without_a_further_append() {
    let mut world = SyncCluster::new(1, Policy::default());
    let leader = world.leader().unwrap();
    world.put_ok(leader, "old");
    world.run(200);
    // With these messages, a follower would commit by itself.
    world.script.delay_if = Some(|_, sent| matches!(sent.message, PeerMessage::FastPath { .. }));
    world.put_ok(leader, "new");
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    for node in &others {
        let found = world.get_ok(*node, ReadLevel::Eventual);
        assert_eq!(found, ["old"], "the next append was to tell it");
    }
    world.wake_after(COMMIT_NOTIFY_DELAY_MS);
    for node in others {
        assert_eq!(world.get_ok(node, ReadLevel::Eventual), ["new"]);
    }
}

#[test]
fn response_does_not_wait_for_the_fsync_of_a_later_write() {
    let mut world = SyncCluster::new(1, Policy::default());
    let leader = world.leader().unwrap();
    let first = world.submit_put(leader, "first");
    // Both followers persist the entry. Their acknowledgements are still in flight.
    let drop_fast_path = |world: &mut SyncCluster| {
        world
            .messages
            .retain(|sent| !matches!(sent.message, PeerMessage::FastPath { .. }));
    };
    drop_fast_path(&mut world);
    world.deliver_some(2);
    drop_fast_path(&mut world);
    let (durability, second) = world.deliver_with_put("second");
    assert_eq!(durability, Durability::Buffered);
    assert!(matches!(world.take_response(first), Some(Ok(_))));
    assert!(world.take_response(second).is_none());
    world.wake_after(0);
    assert!(matches!(world.take_response(second), Some(Ok(_))));
}

#[test]
fn isolated_leader_fails_requests_in_bounded_time_and_still_serves_eventual_reads() {
    let mut world = SyncCluster::new(1, Policy::default());
    world.put_ok(0, "old");
    let old = world.leader().unwrap();
    world.run(200);
    world.isolated[old] = true;
    let (write, read) = (
        world.put(old, "lost"),
        world.get(old, ReadLevel::Linearizable),
    );
    assert!(
        world.take_response(write).is_none(),
        "it is in nobody else's log"
    );
    world.run(MULTI_ZONE_WAIT_MS_MAX + TICK_MS);
    let unknown = world.take_response(write).unwrap().unwrap_err();
    assert!(
        matches!(unknown, Error::OutcomeUnknown { .. }),
        "{unknown:?}"
    );
    assert_eq!(world.take_response(read), Some(Err(Error::NoQuorum)));
    world.run(ELECTION_MS);
    for id in [
        world.put(old, "late"),
        world.get(old, ReadLevel::Linearizable),
    ] {
        assert_eq!(world.take_response(id), Some(Err(Error::NoQuorum)));
    }
    assert_eq!(world.get_ok(old, ReadLevel::Eventual), ["old"]);
}

#[test]
fn majority_serves_again_within_three_election_timeouts() {
    let mut world = SyncCluster::new(1, Policy::default());
    world.put_ok(0, "old");
    let old = world.leader().unwrap();
    world.isolated[old] = true;
    world.run(3 * ELECTION_MS);
    let next = world.leader().unwrap();
    for node in (0..3).filter(|node| *node != old) {
        let receipt = world.put_ok(node, "new");
        assert_eq!(receipt.zones.len(), 2);
        assert_eq!(world.get_ok(next, ReadLevel::Linearizable), ["new"]);
    }
    world.isolated[old] = false;
    world.run(2 * ELECTION_MS);
    assert_eq!(world.get_ok(old, ReadLevel::Linearizable), ["new"]);
}

#[test]
fn nodes_of_an_isolated_zone_return_no_quorum_even_without_a_replica() {
    let mut world = SyncCluster::new(2, Policy::default());
    world.put_ok(0, "v");
    let leader = world.leader().unwrap();
    // Isolate both nodes of a zone other than the leader's. They reach no node, not even each
    // other.
    let zone = (leader / 2 + 1) % 3;
    let isolated = [zone * 2, zone * 2 + 1];
    for node in isolated {
        world.isolated[node] = true;
    }
    world.run(3 * ELECTION_MS);
    for node in isolated {
        let read = world.get(node, ReadLevel::Linearizable);
        world.run(MULTI_ZONE_WAIT_MS_MAX + TICK_MS);
        assert_eq!(world.take_response(read), Some(Err(Error::NoQuorum)));
    }
}

#[test]
fn ack_all_write_is_rejected_without_effect_while_a_zone_is_unreachable() {
    let mut world = SyncCluster::new(1, ack_all_policy(OnZoneLoss::Refuse));
    assert_eq!(world.put_ok(0, "whole").zones, ALL_ZONES);
    let leader = world.leader().unwrap();
    let missing = (leader + 1) % 3;
    world.isolated[missing] = true;
    world.run(2 * ELECTION_MS);
    let id = world.put(leader, "short");
    let zone = ZoneId(u16::try_from(missing).unwrap() + 1);
    let zones = ALL_ZONES
        .iter()
        .copied()
        .filter(|other| *other != zone)
        .collect();
    assert_eq!(
        world.take_response(id),
        Some(Err(Error::ZonesShort { zones, need: 3 }))
    );
    assert_eq!(world.get_ok(leader, ReadLevel::Linearizable), ["whole"]);
    world.isolated[missing] = false;
    world.run(2 * ELECTION_MS);
    assert_eq!(world.put_ok(leader, "again").zones, ALL_ZONES);
}

#[test]
fn ack_all_write_that_misses_a_zone_stays_committed_and_returns_level_not_reached() {
    let mut world = SyncCluster::new(1, ack_all_policy(OnZoneLoss::Refuse));
    world.put_ok(0, "old");
    let leader = world.leader().unwrap();
    let missing = (leader + 1) % 3;
    world.isolated[missing] = true;
    let id = world.put(leader, "new");
    assert!(world.take_response(id).is_none(), "one zone has not got it");
    assert_eq!(world.get_ok(leader, ReadLevel::Linearizable), ["new"]);
    world.run(MULTI_ZONE_WAIT_MS_MAX + TICK_MS);
    let Some(Err(Error::LevelNotReached { zones, need, .. })) = world.take_response(id) else {
        panic!("it stands in two zones of three");
    };
    assert_eq!((zones.len(), need), (2, 3));
    assert!(!zones.contains(&ALL_ZONES[missing]));
}

#[test]
fn ack_all_degrades_to_a_majority_and_recovers_when_the_zone_returns() {
    let mut world = SyncCluster::new(1, ack_all_policy(OnZoneLoss::Degrade));
    assert!(!world.put_ok(0, "whole").degraded);
    let leader = world.leader().unwrap();
    let missing = (leader + 1) % 3;
    world.isolated[missing] = true;
    let waiting = world.put(leader, "waits");
    world.run(2 * ELECTION_MS);
    let Some(Ok(Response::Written(receipt))) = world.take_response(waiting) else {
        panic!("what waited for the zone is let go when the group degrades");
    };
    assert!(receipt.degraded && receipt.zones.len() == 2, "{receipt:?}");
    assert_eq!(world.groups(leader)[0].degraded, [ALL_ZONES[missing]]);
    assert!(world.put_ok(leader, "majority").degraded);
    world.isolated[missing] = false;
    world.run(4 * ELECTION_MS);
    assert_eq!(world.groups(leader)[0].degraded, []);
    let receipt = world.put_ok(leader, "whole again");
    assert!(
        !receipt.degraded && receipt.zones == ALL_ZONES,
        "{receipt:?}"
    );
}

#[test]
fn leadership_moves_to_the_zone_that_writes_and_stays_there() {
    let mut world = SyncCluster::new(1, Policy::default());
    let first = world.leader().unwrap();
    let writer = (first + 1) % 3;
    for _ in 0..10 {
        for _ in 0..40 {
            world.put_ok(writer, "w");
        }
        world.run(5 * ELECTION_MS);
    }
    assert_eq!(world.leader(), Some(writer));
    for node in [first, writer] {
        world.put_ok(node, "w");
    }
    world.run(25 * ELECTION_MS);
    assert_eq!(world.leader(), Some(writer));
}

#[test]
fn home_zone_regains_leadership_after_a_partition() {
    let home = Policy {
        home: Some(ZoneId(3)),
        ..Policy::default()
    };
    let mut world = SyncCluster::new(1, home);
    assert_eq!(world.leader(), Some(2));
    world.isolated[2] = true;
    world.run(3 * ELECTION_MS);
    assert_ne!(world.leader(), Some(2));
    world.isolated[2] = false;
    world.run(10 * ELECTION_MS);
    assert_eq!(world.leader(), Some(2));
}

#[test]
fn home_zone_with_a_full_disk_regains_leadership_once_space_is_free() {
    let home = Policy {
        home: Some(ZoneId(3)),
        ..Policy::default()
    };
    let mut world = SyncCluster::new(1, home);
    assert_eq!(world.leader(), Some(2));
    world.set_condition(2, NodeCondition::DiskLow);
    world.run(ELECTION_MS);
    let next = world.leader().unwrap();
    assert_ne!(next, 2);
    world.put_ok(next, "elsewhere");
    world.run(20 * ELECTION_MS);
    assert_eq!(world.leader(), Some(next));
    world.set_condition(2, NodeCondition::Healthy);
    world.run(10 * ELECTION_MS);
    assert_eq!(world.leader(), Some(2));
    world.put_ok(2, "at home");
}

/// Returns the replication lag of `zone`, as reported by the leader.
fn zone_lag(world: &mut SyncCluster, leader: usize, zone: ZoneId) -> ZoneLag {
    let lag = Request::Shard(ShardRequest::Lag {
        keyspace: KeyspaceId::DEFAULT,
        shard: ShardId(SyncCluster::shard()),
    });
    let id = world.send(leader, lag);
    let Some(Ok(Response::Lag(lags))) = world.take_response(id) else {
        panic!("a leader tells the lag of the other zones");
    };
    *lags.iter().find(|lag| lag.to == zone).unwrap()
}

#[test]
fn leader_reports_the_lag_of_an_unreachable_zone() {
    let mut world = SyncCluster::new(1, Policy::default());
    world.put_ok(0, "old");
    let leader = world.leader().unwrap();
    let isolated = (leader + 1) % 3;
    world.isolated[isolated] = true;
    for _ in 0..5 {
        world.put_ok(leader, "new");
    }
    world.run(200);
    let lagging = zone_lag(&mut world, leader, ALL_ZONES[isolated]);
    assert!(lagging.entries >= 5 && lagging.bytes > 0, "{lagging:?}");
    assert!(lagging.lag_ms >= 200, "{lagging:?}");
    assert!(lagging.is_reported());
    let connected = zone_lag(&mut world, leader, ALL_ZONES[(leader + 2) % 3]);
    assert_eq!(connected.entries, 0);
}

#[test]
fn new_leader_reports_the_lag_of_a_zone_as_unknown_until_that_zone_responds() {
    let mut world = SyncCluster::new(1, Policy::default());
    for _ in 0..5 {
        world.put_ok(0, "old");
    }
    let old = world.leader().unwrap();
    world.isolated[old] = true;
    world.run(3 * ELECTION_MS);
    let next = world.leader().unwrap();
    assert!(!zone_lag(&mut world, next, ALL_ZONES[old]).is_reported());
    let third = 3 - old - next;
    let connected = zone_lag(&mut world, next, ALL_ZONES[third]);
    assert!(
        connected.is_reported() && connected.entries == 0,
        "{connected:?}"
    );
    world.isolated[old] = false;
    world.run(ELECTION_MS);
    let next = world.leader().unwrap();
    let reconnected = zone_lag(&mut world, next, ALL_ZONES[(next + 1) % 3]);
    assert!(
        reconnected.is_reported() && reconnected.entries == 0,
        "{reconnected:?}"
    );
}

#[test]
fn lease_acquired_in_one_zone_excludes_all_zones_until_it_expires() {
    let mut world = SyncCluster::new(2, Policy::default());
    let acquire = |world: &mut SyncCluster, node: usize| {
        let acquire = LeaseAcquire {
            keyspace: KeyspaceId::DEFAULT,
            name: Bytes::from_static(b"lock"),
            ttl_ms: 1_000,
            op_id: OpId {
                stamp_ms: 1,
                id: u128::try_from(node).unwrap(),
            },
            wait: false,
        };
        let id = world.send(node, Request::Shard(ShardRequest::LeaseAcquire(acquire)));
        world.take_response(id).unwrap()
    };
    let first = acquire(&mut world, 0).unwrap();
    let Response::LeaseHeld(grant) = first else {
        panic!("the lease is free: {first:?}");
    };
    for node in 1..6 {
        assert_eq!(acquire(&mut world, node), Err(Error::LeaseHeld));
    }
    world.run(900);
    let renew = Request::Shard(ShardRequest::LeaseRenew {
        keyspace: KeyspaceId::DEFAULT,
        lease: grant.lease.clone(),
    });
    let id = world.send(5, renew);
    assert!(matches!(
        world.take_response(id),
        Some(Ok(Response::LeaseHeld(_)))
    ));
    world.run(900);
    assert_eq!(acquire(&mut world, 3), Err(Error::LeaseHeld));
    world.run(400);
    let next = acquire(&mut world, 3).unwrap();
    assert!(matches!(next, Response::LeaseHeld(next) if next.lease.token > grant.lease.token));
}

#[test]
fn view_opened_in_any_zone_includes_earlier_writes_and_no_later_ones() {
    let mut world = SyncCluster::new(2, Policy::default());
    for node in 0..6 {
        world.put_ok(0, "before");
        let keyspace = KeyspaceId::DEFAULT;
        let id = world.send(node, Request::Local(LocalRequest::ViewOpen { keyspace }));
        let Some(Ok(Response::ViewOpened(view))) = world.take_response(id) else {
            panic!("a view is opened at node {node}");
        };
        world.put_ok(3, "after");
        let level = ReadLevel::View {
            id: view.id,
            node: view.pins[0],
        };
        assert_eq!(world.get_ok(node, level), ["before"]);
        assert_eq!(world.get_ok(node, ReadLevel::Linearizable), ["after"]);
        world.send(node, Request::Local(LocalRequest::ViewClose { view }));
    }
}

fn values(annotated: &AnnotatedRead) -> Vec<Bytes> {
    let ReadResult::Key(set) = &annotated.result else {
        panic!("{annotated:?}");
    };
    let values = set.siblings().iter();
    values
        .filter_map(|sibling| sibling.content.value().cloned())
        .collect()
}

#[test]
fn write_waits_for_the_requested_zones_regardless_of_the_ack_policy() {
    let mut world = SyncCluster::new(1, Policy::default());
    for node in 0..3 {
        for zones in [1, 2, 3] {
            let id = world.put_to_zones(node, &format!("{node} {zones}"), zones);
            let receipt = match world.take_response(id) {
                Some(Ok(Response::Written(receipt))) => receipt,
                other => panic!("{zones} zones by way of {node}: {other:?}"),
            };
            assert!(
                receipt.zones.len() >= usize::from(zones.max(2)),
                "{receipt:?}"
            );
        }
    }
    let four = world.put_to_zones(0, "four", 4);
    let rejected = world.take_response(four).unwrap().unwrap_err();
    assert!(
        matches!(rejected, Error::InvalidArgument { .. }),
        "{rejected:?}"
    );
}

#[test]
fn write_that_misses_its_level_stays_committed_and_lists_the_zones_that_have_it() {
    for forwarded in [false, true] {
        let mut world = SyncCluster::new(1, Policy::default());
        world.put_ok(0, "old");
        world.run(200);
        let leader = world.leader().unwrap();
        let missing = (leader + 1) % 3;
        let via = if forwarded { (leader + 2) % 3 } else { leader };
        world.isolated[missing] = true;
        let id = world.put_to_zones(via, "new", 3);
        assert!(world.take_response(id).is_none(), "a zone does not have it");
        world.run(MULTI_ZONE_WAIT_MS_MAX - TICK_MS);
        let error = world.take_response(id).unwrap().unwrap_err();
        let Error::LevelNotReached { zones, need, .. } = error else {
            panic!("{error:?}");
        };
        assert_eq!((zones.len(), need), (2, 3));
        assert_eq!(world.get_ok(leader, ReadLevel::Linearizable), ["new"]);
    }
}

#[test]
fn write_to_more_zones_than_are_reachable_is_rejected_without_effect() {
    let mut world = SyncCluster::new(1, Policy::default());
    world.put_ok(0, "old");
    let leader = world.leader().unwrap();
    world.isolated[(leader + 1) % 3] = true;
    world.run(2 * ELECTION_MS);
    let rejected = world.put_to_zones(leader, "new", 3);
    let rejected = world.take_response(rejected).unwrap().unwrap_err();
    let Error::ZonesShort { zones, need } = rejected else {
        panic!("{rejected:?}");
    };
    assert_eq!((zones.len(), need), (2, 3));
    assert_eq!(world.get_ok(leader, ReadLevel::Linearizable), ["old"]);
    let id = world.put_to_zones(leader, "two", 2);
    assert!(
        matches!(world.take_response(id), Some(Ok(_))),
        "two are there"
    );
}

#[test]
fn multi_zone_read_through_any_node_returns_a_write_acknowledged_by_two_zones() {
    let mut world = SyncCluster::new(2, Policy::default());
    for node in 0..6 {
        // Read right after the write. The followers have the entry by then, but learn of its commit
        // only later.
        let value = format!("by {node}");
        world.put_ok(node, &value);
        let annotated = world.read_zones(node, 2, TICK_MS * 4).unwrap();
        assert_eq!(values(&annotated), std::slice::from_ref(&value));
        assert!(annotated.zones.len() >= 2, "{annotated:?}");
    }
    let annotated = world.read_zones(0, 3, TICK_MS * 4).unwrap();
    assert_eq!(annotated.zones, ALL_ZONES);
    let [(_, holders)] = annotated.sibling_zones.as_slice() else {
        panic!("{annotated:?}");
    };
    assert_eq!(holders, &ALL_ZONES);
    let four = world.read_zones(0, 4, TICK_MS).unwrap_err();
    assert!(matches!(four, Error::InvalidArgument { .. }), "{four:?}");
}

#[test]
fn multi_zone_read_with_too_few_responses_lists_the_zones_that_responded() {
    let mut world = SyncCluster::new(1, Policy::default());
    world.put_ok(0, "v");
    world.run(200);
    let leader = world.leader().unwrap();
    let isolated = (leader + 1) % 3;
    world.isolated[isolated] = true;
    let error = world
        .read_zones(leader, 3, MULTI_ZONE_WAIT_MS_MAX)
        .unwrap_err();
    let Error::ZonesShort { zones, need } = error else {
        panic!("{error:?}");
    };
    assert_eq!((zones.len(), need), (2, 3));
    assert_eq!(
        values(&world.read_zones(leader, 2, TICK_MS).unwrap()),
        ["v"]
    );
    let alone = world.read_zones(isolated, 1, TICK_MS).unwrap();
    assert_eq!(values(&alone), ["v"], "what it holds itself");
}

#[test]
fn multi_zone_read_does_not_return_an_uncommitted_write() {
    let mut world = SyncCluster::new(1, Policy::default());
    world.put_ok(0, "old");
    world.run(200);
    let leader = world.leader().unwrap();
    world.isolated[leader] = true;
    world.put(leader, "nobody's");
    let error = world
        .read_zones(leader, 1, MULTI_ZONE_WAIT_MS_MAX)
        .unwrap_err();
    assert!(matches!(error, Error::ZonesShort { .. }), "{error:?}");
}

/// Returns a transaction that writes one key in each of two shards.
fn two_shard_transaction() -> Transaction {
    let key = |shard: u16| {
        let keys = (0..100).map(|number| format!("k{number}"));
        let mut in_shard = keys.filter(|key| shard_of(key.as_bytes(), 2).0 == shard);
        Bytes::from(in_shard.next().unwrap())
    };
    let put = |shard| TransactionAction::Write {
        key: key(shard),
        content: Content::Value(Bytes::from_static(b"v")),
        intent: WriteIntent::Overwrite,
        expires_at_ms: None,
    };
    Transaction {
        keyspace: KeyspaceId::DEFAULT,
        compare: Vec::new(),
        then: vec![put(0), put(1)],
        otherwise: Vec::new(),
        op_id: OpId {
            stamp_ms: 1,
            id: 77,
        },
    }
}

#[test]
fn cross_shard_ack_all_transaction_waits_for_all_zones_whenever_a_partition_starts() {
    let (mut acknowledged, mut unknown) = (0, 0);
    for delivered in 0..120 {
        let mut world = SyncCluster::with_shards(1, ack_all_policy(OnZoneLoss::Refuse), 2);
        let leader = world.leader().unwrap();
        let id = world.submit(leader, Request::from(two_shard_transaction()));
        world.deliver_some(delivered);
        let response = world.take_response(id);
        if response.is_none() {
            world.isolated[(leader + 1) % 3] = true;
            world.run(MULTI_ZONE_WAIT_MS_MAX + 2 * TICK_MS);
        }
        match response.or_else(|| world.take_response(id)) {
            Some(Ok(Response::Transacted(transacted))) => {
                assert_eq!(transacted.zones, ALL_ZONES, "after {delivered} messages");
                acknowledged += 1;
            }
            Some(Err(Error::OutcomeUnknown { .. })) => unknown += 1,
            Some(Err(error)) => assert_eq!(error.effect(), EffectStatus::None, "{error:?}"),
            other => panic!("{other:?} after {delivered} messages"),
        }
    }
    assert!(
        acknowledged > 0 && unknown > 0,
        "{acknowledged} and {unknown}"
    );
}
