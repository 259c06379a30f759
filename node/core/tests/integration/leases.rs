//! Tests for leases in a zone of three nodes with several shards.

use bytes::Bytes;
use meridian_causal::{Content, Hlc, OpId};
use meridian_core::api::lease::{LeaseAcquire, LeaseRecord, LeaseRef};
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::request::{
    Query, ReadResult, Request, Response, ShardRequest, Write, WriteKind,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::Sharding;
use meridian_core::catalog::{Policy, shard_of};
use meridian_core::error::EffectStatus;
use meridian_core::ids::{KeyspaceId, NodeId, RequestId, ShardId};
use meridian_core::limits::{LEASE_TTL_MS_MAX, LEASES_MAX};
use meridian_core::reads::serve;
use meridian_core::scripted::ScriptedNode;
use meridian_core::store::keys::{LeaseKey, ShardPrefix};
use meridian_core::store::record::RecordHeader;
use meridian_core::{Error, Input};
use meridian_storage::{Batch, Durability, Engine};

use crate::cores::{Cluster, RequestResult, TICK_MS, TestScript, wraps_cluster};

const NODES: usize = 3;
const SHARDS: u16 = 4;

struct LeaseCluster {
    cluster: Cluster,
}

wraps_cluster!(LeaseCluster);

fn to_bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Builds a request to acquire a lease. Its op id consists of the owner and the attempt number.
fn attempt(name: &str, owner: u128, number: u64, wait: bool) -> LeaseAcquire {
    LeaseAcquire {
        keyspace: KeyspaceId::DEFAULT,
        name: to_bytes(name),
        ttl_ms: 1_000,
        op_id: OpId {
            stamp_ms: number,
            id: owner,
        },
        wait,
    }
}

fn waiting(owner: u128, number: u64) -> ShardRequest {
    ShardRequest::LeaseAcquire(attempt("a", owner, number, true))
}

fn ending(lease: LeaseRef) -> ShardRequest {
    ShardRequest::LeaseEnd {
        keyspace: KeyspaceId::DEFAULT,
        lease,
    }
}

impl LeaseCluster {
    fn new() -> Self {
        let script = TestScript::new(1, NODES, SHARDS, Policy::default());
        Self {
            cluster: script.bootstrap(1_000, 10_000),
        }
    }

    /// Returns the leader of the shard that holds `name`, according to the nodes that are not
    /// isolated.
    fn leader(&self, name: &str) -> usize {
        let shard = ShardId(shard_of(name.as_bytes(), SHARDS).0);
        let connected = (0..NODES).filter(|node| !self.isolated[*node]);
        let leaders: Vec<NodeId> = connected
            .filter_map(|node| self.nodes[node].core.as_ref())
            .filter_map(|core| core.shard_leader(KeyspaceId::DEFAULT, shard))
            .collect();
        usize::try_from(leaders.first().unwrap().0).unwrap() - 1
    }

    fn acquire(&mut self, node: usize, name: &str, owner: u128, wait_ms: u64) -> RequestId {
        let acquire = attempt(name, owner, 1, wait_ms > 0);
        self.send_within(
            node,
            Request::Shard(ShardRequest::LeaseAcquire(acquire)),
            wait_ms.max(1_000),
        )
    }

    /// Hands requests to the leader of the lease "a" before any message is delivered, as if they
    /// arrived within one round of replication.
    fn send_together<const N: usize>(&mut self, requests: [ShardRequest; N]) -> [RequestId; N] {
        let node = self.leader("a");
        let ids = requests.map(|request| {
            let (id, input) = self.next_request(node, Request::Shard(request), 20_000);
            self.input(node, input);
            id
        });
        self.deliver_all();
        ids
    }

    /// Asserts that `waiters` receive the lease one after another.
    fn expect_granted_in_order(&mut self, waiters: &[RequestId]) {
        for id in waiters {
            let lease = self.expect_granted(*id);
            self.release(&lease);
        }
    }

    fn release(&mut self, lease: &LeaseRef) {
        let request = Request::Shard(ending(lease.clone()));
        let node = self.leader("a");
        let ended = self.send_within(node, request, 1_000);
        assert_eq!(self.take_response(ended), Some(Ok(Response::LeaseEnded)));
    }

    /// Withdraws an acquire attempt, as the node that received it does when its client stops
    /// waiting.
    fn withdraw(&mut self, node: usize, attempt: LeaseAcquire) -> RequestResult {
        let request = Request::Shard(ShardRequest::LeaseAcquire(attempt.into_cancellation()));
        let id = self.send_within(node, request, 1_000);
        self.take_response(id).unwrap()
    }

    fn renew(&mut self, node: usize, lease: &LeaseRef) -> RequestId {
        let request = Request::Shard(ShardRequest::LeaseRenew {
            keyspace: KeyspaceId::DEFAULT,
            lease: lease.clone(),
        });
        self.send_within(node, request, 1_000)
    }

    fn expect_granted(&mut self, id: RequestId) -> LeaseRef {
        match self.take_response(id) {
            Some(Ok(Response::LeaseHeld(grant))) => grant.lease,
            other => panic!("not granted: {other:?}"),
        }
    }

    fn acquire_now(&mut self, name: &str, owner: u128) -> LeaseRef {
        let node = self.leader(name);
        let id = self.acquire(node, name, owner, 0);
        self.expect_granted(id)
    }

    fn put(&mut self, lease: &LeaseRef, key: &str) -> RequestResult {
        let node = self.leader(key);
        let write = Write {
            keyspace: KeyspaceId::DEFAULT,
            key: to_bytes(key),
            content: Content::Value(to_bytes("v")),
            intent: WriteIntent::Blind,
            op_id: OpId {
                stamp_ms: self.now().wall_ms,
                id: u128::from(self.requests) + 1_000,
            },
            expires_at_ms: None,
        };
        let lease = lease.clone();
        let id = self.send_within(
            node,
            Request::Shard(ShardRequest::Write(write, WriteKind::Leased(lease))),
            1_000,
        );
        self.take_response(id).unwrap()
    }

    fn is_live(&self, node: usize, key: &str) -> bool {
        let query = Query::Get { key: to_bytes(key) };
        let response = serve(
            &*self.nodes[node].engine,
            KeyspaceId::DEFAULT,
            Sharding::by_key(SHARDS),
            &query,
        )
        .unwrap();
        let ReadResult::Key(set) = response else {
            panic!("another answer: {response:?}")
        };
        set.has_live()
    }
}

#[test]
fn unrenewed_lease_expires_and_the_next_holder_gets_a_greater_token() {
    let mut world = LeaseCluster::new();
    let first = world.acquire_now("a", 1);
    world.run(900);
    let node = world.leader("a");
    let rejected = world.acquire(node, "a", 2, 0);
    assert_eq!(world.take_response(rejected), Some(Err(Error::LeaseHeld)));
    world.run(200);
    let second = world.acquire_now("a", 2);
    assert!(second.token > first.token);
    let lost = world.renew(node, &first);
    assert_eq!(world.take_response(lost), Some(Err(Error::LeaseLost)));
}

#[test]
fn lease_stays_held_while_it_is_renewed() {
    let mut world = LeaseCluster::new();
    let lease = world.acquire_now("a", 1);
    let node = world.leader("a");
    for _ in 0..10 {
        world.run(500);
        let renewed = world.renew(node, &lease);
        assert_eq!(world.expect_granted(renewed), lease);
    }
    world.run(1_200);
    world.acquire_now("a", 2);
}

#[test]
fn any_node_accepts_lease_requests() {
    let mut world = LeaseCluster::new();
    let other = (world.leader("a") + 1) % NODES;
    let id = world.acquire(other, "a", 1, 0);
    let lease = world.expect_granted(id);
    let renewed = world.renew(other, &lease);
    assert_eq!(world.expect_granted(renewed), lease);
}

#[test]
fn waiters_get_the_lease_in_arrival_order() {
    let mut world = LeaseCluster::new();
    let mut holder = world.acquire_now("a", 1);
    let node = world.leader("a");
    let waiting: Vec<RequestId> = (2..5)
        .map(|owner| world.acquire(node, "a", owner, 20_000))
        .collect();
    for id in waiting {
        assert_eq!(world.take_response(id), None);
        world.release(&holder);
        let next = world.expect_granted(id);
        assert!(next.token > holder.token);
        holder = next;
    }
}

#[test]
fn waiter_that_arrives_or_retries_during_a_release_overtakes_no_other() {
    let mut world = LeaseCluster::new();
    let holder = world.acquire_now("a", 1);
    let [first, replaced] = world.send_together([waiting(2, 1), waiting(3, 1)]);

    let [_, third, second] = world.send_together([ending(holder), waiting(4, 1), waiting(3, 2)]);
    assert_eq!(world.take_response(replaced), Some(Err(Error::LeaseHeld)));
    world.expect_granted_in_order(&[first, second, third]);
}

#[test]
fn waiters_that_all_arrive_during_a_release_keep_their_order() {
    let mut world = LeaseCluster::new();
    let holder = world.acquire_now("a", 1);

    let requests = [ending(holder), waiting(2, 1), waiting(3, 1), waiting(4, 1)];
    let [_, waiters @ ..] = world.send_together(requests);
    world.expect_granted_in_order(&waiters);
}

#[test]
fn first_waiter_stays_first_if_a_request_that_does_not_wait_takes_the_lease() {
    let mut world = LeaseCluster::new();
    let holder = world.acquire_now("a", 1);
    let [first, second] = world.send_together([waiting(2, 1), waiting(3, 1)]);

    let not_waiting = ShardRequest::LeaseAcquire(attempt("a", 4, 1, false));
    let [_, taker] = world.send_together([ending(holder), not_waiting]);
    world.expect_granted_in_order(&[taker, first, second]);
}

#[test]
fn retry_of_an_acquisition_that_is_being_granted_receives_the_lease() {
    let mut world = LeaseCluster::new();
    world.acquire_now("b", 1);

    let [first, other, retry] = world.send_together([waiting(2, 1), waiting(3, 1), waiting(2, 2)]);
    assert_eq!(world.expect_granted(first), world.expect_granted(retry));
    assert_eq!(world.take_response(other), None);
}

#[test]
fn retried_acquisition_is_not_granted_a_lease_that_ends_in_the_same_turn() {
    let mut world = LeaseCluster::new();
    let [first] = world.send_together([waiting(1, 1)]);
    let lease = world.expect_granted(first);

    // The first request is in flight while the other two are queued, so those share a log entry.
    let requests = [waiting(1, 2), waiting(1, 3), ending(lease.clone())];
    let [_, retry, ended] = world.send_together(requests);

    assert_eq!(world.take_response(ended), Some(Ok(Response::LeaseEnded)));
    assert!(world.expect_granted(retry).token > lease.token);
}

#[test]
fn waiter_that_times_out_is_rejected_without_effect() {
    let mut world = LeaseCluster::new();
    let lease = world.acquire_now("a", 1);
    let node = world.leader("a");
    let waiting = world.acquire(node, "a", 2, 1_000);
    world.run(950);
    assert_eq!(world.take_response(waiting), Some(Err(Error::LeaseHeld)));
    let renewed = world.renew(node, &lease);
    assert_eq!(world.expect_granted(renewed), lease);
}

#[test]
fn withdrawn_request_leaves_the_queue_and_the_next_waiter_gets_the_lease() {
    let mut world = LeaseCluster::new();
    let holder = world.acquire_now("a", 1);
    let node = (world.leader("a") + 1) % NODES;
    let abandoned = world.acquire(node, "a", 2, 20_000);
    let next = world.acquire(node, "a", 3, 20_000);
    let result = world.withdraw(node, attempt("a", 2, 1, true));
    assert_eq!(result, Err(Error::LeaseLost), "nothing was granted to it");
    assert_eq!(world.take_response(abandoned), Some(Err(Error::LeaseHeld)));
    world.release(&holder);
    assert!(world.expect_granted(next).token > holder.token);
}

#[test]
fn withdrawal_releases_a_lease_that_no_client_has_received() {
    let mut world = LeaseCluster::new();
    for node in 0..NODES {
        // The lease is granted, but its client disconnects before the response arrives.
        let undelivered = world.acquire(node, "a", 2, 0);
        let lease = world.expect_granted(undelivered);
        let next = world.acquire(node, "a", 3, 20_000);
        let ended = world.withdraw(node, attempt("a", 2, 1, false));
        assert_eq!(ended, Ok(Response::LeaseEnded));
        let next = world.expect_granted(next);
        assert!(next.token > lease.token);
        world.release(&next);
    }
}

#[test]
fn withdrawal_keeps_a_lease_that_a_later_attempt_has_received() {
    let mut world = LeaseCluster::new();
    let node = world.leader("a");
    let undelivered = world.acquire(node, "a", 2, 0);
    let lease = world.expect_granted(undelivered);
    let retry = Request::Shard(ShardRequest::LeaseAcquire(attempt("a", 2, 2, true)));
    let retried = world.send_within((node + 1) % NODES, retry, 1_000);
    assert_eq!(world.expect_granted(retried), lease);
    for number in [1, 2] {
        let result = world.withdraw(node, attempt("a", 2, number, true));
        assert_eq!(result, Err(Error::LeaseLost), "attempt {number}");
    }
    let renewed = world.renew(node, &lease);
    assert_eq!(world.expect_granted(renewed), lease);
}

#[test]
fn retry_of_a_waiting_request_takes_over_its_queue_position() {
    let mut world = LeaseCluster::new();
    let holder = world.acquire_now("a", 1);
    let node = world.leader("a");
    let first = world.acquire(node, "a", 2, 20_000);
    let other = world.acquire(node, "a", 3, 20_000);
    let retry = Request::Shard(ShardRequest::LeaseAcquire(attempt("a", 2, 2, true)));
    let second = world.send_within(node, retry, 20_000);
    assert_eq!(world.take_response(first), Some(Err(Error::LeaseHeld)));
    world.release(&holder);
    assert!(world.expect_granted(second).token > holder.token);
    assert_eq!(world.take_response(other), None);
}

#[test]
fn leader_without_a_quorum_cannot_renew_and_a_new_leader_restarts_every_ttl() {
    let mut world = LeaseCluster::new();
    let lease = world.acquire_now("a", 1);
    world.run(400);
    let old = world.leader("a");
    world.isolate(old);
    let renewal = world.renew(old, &lease);
    let mut elected_ms = 0;
    while world.leader("a") == old {
        world.run(TICK_MS);
        elected_ms += TICK_MS;
        assert!(elected_ms < 10_000, "a new leader is elected");
    }
    assert!(!matches!(world.take_response(renewal), Some(Ok(_))));
    // The TTL has long passed on the old leader, but the new leader starts it again.
    world.run(800);
    let node = world.leader("a");
    let rejected = world.acquire(node, "a", 2, 0);
    assert_eq!(world.take_response(rejected), Some(Err(Error::LeaseHeld)));
    world.run(400);
    assert!(world.acquire_now("a", 2).token > lease.token);
}

#[test]
fn waiters_get_an_error_when_their_leader_steps_down() {
    let mut world = LeaseCluster::new();
    world.acquire_now("a", 1);
    let old = world.leader("a");
    let waiting = world.acquire(old, "a", 2, 60_000);
    world.isolate(old);
    world.run(3_000);
    let response = world.take_response(waiting);
    assert!(
        matches!(
            response,
            Some(Err(Error::NotLeader { .. } | Error::OutcomeUnknown { .. }))
        ),
        "{response:?}"
    );
}

#[test]
fn attached_keys_in_every_shard_are_deleted_when_their_lease_expires() {
    let mut world = LeaseCluster::new();
    let lease = world.acquire_now("a", 1);
    let keys: Vec<String> = (0..20).map(|n| format!("k{n}")).collect();
    for key in &keys {
        assert!(matches!(world.put(&lease, key), Ok(Response::Written(_))));
    }
    let node = world.leader("a");
    for _ in 0..6 {
        world.run(500);
        let renewed = world.renew(node, &lease);
        assert_eq!(world.expect_granted(renewed), lease);
    }
    assert!(keys.iter().all(|key| world.is_live(0, key)));
    world.run(4_000);
    for node in 0..NODES {
        let remaining: Vec<_> = keys.iter().filter(|key| world.is_live(node, key)).collect();
        assert!(remaining.is_empty(), "{remaining:?}");
    }
}

#[test]
fn version_with_a_ttl_expires_on_every_node() {
    let mut world = LeaseCluster::new();
    let node = world.leader("k");
    let write = Write {
        keyspace: KeyspaceId::DEFAULT,
        key: to_bytes("k"),
        content: Content::Value(to_bytes("v")),
        intent: WriteIntent::Blind,
        op_id: OpId {
            stamp_ms: world.now().wall_ms,
            id: 7,
        },
        expires_at_ms: Some(world.now().wall_ms + 2_000),
    };
    let written = world.send_within(node, Request::from(write), 1_000);
    assert!(matches!(
        world.take_response(written),
        Some(Ok(Response::Written(_)))
    ));
    world.run(1_900);
    assert!((0..NODES).all(|node| world.is_live(node, "k")));
    world.run(1_500);
    assert!((0..NODES).all(|node| !world.is_live(node, "k")));
}

#[test]
fn acquire_with_an_invalid_name_or_ttl_is_rejected_immediately() {
    let mut world = LeaseCluster::new();
    for (name, ttl_ms) in [
        ("a".to_owned(), 1),
        ("a".to_owned(), u64::MAX),
        (String::new(), 1_000),
        ("a".repeat(2_000), 1_000),
    ] {
        let node = world.leader(&name);
        let request = Request::Shard(ShardRequest::LeaseAcquire(LeaseAcquire {
            keyspace: KeyspaceId::DEFAULT,
            name: to_bytes(&name),
            ttl_ms,
            op_id: OpId { stamp_ms: 1, id: 1 },
            wait: false,
        }));
        let id = world.send_within(node, request, 1_000);
        let response = world.take_response(id);
        assert!(
            matches!(
                response,
                Some(Err(Error::InvalidArgument { .. } | Error::TooLarge { .. }))
            ),
            "{response:?}"
        );
    }
}

#[test]
fn new_leader_reports_an_unreadable_lease_record() {
    let mut world = LeaseCluster::new();
    world.acquire_now("a", 1);
    world.run(200);
    let prefix = ShardPrefix {
        keyspace: KeyspaceId::DEFAULT,
        shard: shard_of(b"a", SHARDS),
    };
    for ScriptedNode { engine, .. } in &world.nodes {
        let mut batch = Batch::default();
        batch.put(LeaseKey::encode(prefix, b"a"), to_bytes("not a record"));
        engine.write(&batch, Durability::Synced).unwrap();
    }
    world.script.allows_damage = true;
    let leader = world.leader("a");
    world.isolate(leader);
    world.run(5_000);
    assert_ne!(world.script.damage_reports, [""; 0]);
}

#[test]
fn full_lease_table_accepts_the_retry_of_an_owner_but_no_new_lease() {
    let mut world = LeaseCluster::new();
    let shard = shard_of(b"a", SHARDS);
    let prefix = ShardPrefix {
        keyspace: KeyspaceId::DEFAULT,
        shard,
    };
    let lease = LeaseRecord {
        token: 1,
        ttl_ms: LEASE_TTL_MS_MAX,
        owner: 9,
        acquired: Hlc::new(1, 0),
    };
    let record = LeaseKey::encode_record(RecordHeader::default(), &lease);
    let mut batch = Batch::default();
    for number in 1..LEASES_MAX {
        batch.put(
            LeaseKey::encode(prefix, &number.to_be_bytes()),
            record.clone(),
        );
    }
    for ScriptedNode { engine, .. } in &world.nodes {
        engine.write(&batch, Durability::Synced).unwrap();
    }
    // The next leader loads the stored leases.
    let leader = world.leader("a");
    world.isolate(leader);
    world.run(5_000);

    let last = world.acquire_now("a", 1);
    assert_eq!(world.acquire_now("a", 1), last);

    let mut names = (0..100).map(|number| format!("new{number}"));
    let name = names.find(|name| shard_of(name.as_bytes(), SHARDS) == shard);
    let id = world.acquire(world.leader("a"), &name.unwrap(), 2, 0);
    let response = world.take_response(id);
    assert!(
        matches!(response, Some(Err(Error::Overloaded { .. }))),
        "{response:?}"
    );
}

/// Makes the leader of the lease "a" hand its shards to other nodes.
fn transfer_leadership(world: &mut LeaseCluster) {
    let old = world.leader("a");
    for condition in [NodeCondition::DiskLow, NodeCondition::Healthy] {
        let node = crate::cores::node_id(old);
        (0..NODES).for_each(|core| world.input(core, Input::NodeCondition { node, condition }));
        world.run(1_000);
    }
    assert_ne!(world.leader("a"), old);
}

/// Returns a cluster in which the lease "a" was just granted for 10 s.
fn cluster_with_long_lease() -> (LeaseCluster, LeaseRef) {
    let mut world = LeaseCluster::new();
    crate::cores::announce_release(&mut world);
    world.run(2_000);
    let acquire = LeaseAcquire {
        ttl_ms: 10_000,
        ..attempt("a", 1, 1, false)
    };
    let id = world.send(0, Request::Shard(ShardRequest::LeaseAcquire(acquire)));
    let lease = world.expect_granted(id);
    (world, lease)
}

fn is_held(world: &mut LeaseCluster) -> bool {
    let id = world.acquire(world.leader("a"), "a", 2, 0);
    world.take_response(id) == Some(Err(Error::LeaseHeld))
}

#[test]
fn planned_leader_changes_neither_extend_nor_shorten_a_lease() {
    let (mut world, _) = cluster_with_long_lease();
    (0..4).for_each(|_| transfer_leadership(&mut world));

    world.run(1_900);
    assert!(is_held(&mut world));
    world.run(500);
    assert!(!is_held(&mut world));
}

#[test]
fn renewal_before_a_planned_leader_change_keeps_its_full_ttl() {
    let (mut world, lease) = cluster_with_long_lease();
    world.run(8_000);
    let renewal = world.renew(0, &lease);
    assert!(world.take_response(renewal).unwrap().is_ok());
    transfer_leadership(&mut world);

    world.run(7_900);
    assert!(is_held(&mut world));
}

#[test]
fn release_that_a_leadership_transfer_interrupts_does_not_claim_to_have_had_no_effect() {
    let (mut world, lease) = cluster_with_long_lease();
    let old = world.leader("a");
    let (node, condition) = (crate::cores::node_id(old), NodeCondition::DiskLow);
    world.input(old, Input::NodeCondition { node, condition });
    // The transfer begins, and cannot finish.
    world.isolate(old);
    world.run(2 * TICK_MS);

    let release = world.send_within(old, Request::Shard(ending(lease)), 1_000);
    let error = world.take_response(release).unwrap().unwrap_err();
    assert_eq!(error.effect(), EffectStatus::Unknown, "{error:?}");
    assert!(error.is_retryable());
}
