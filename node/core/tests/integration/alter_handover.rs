//! Tests that leases and the op ids of transactions survive an alter, such as a change of a
//! keyspace's mode.
//!
//! The cluster has three zones of one node, and messages are delivered without delay.

use bytes::Bytes;
use meridian_causal::{Content, OpId, ZoneId};
use meridian_core::api::lease::{LeaseAcquire, LeaseRef};
use meridian_core::api::request::{
    AlterAction, KeyspaceAlter, Query, Read, ReadLevel, Request, Response, ShardRequest, WriteKind,
};
use meridian_core::api::transaction::{Transaction, TransactionAction};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::{KeyspaceReplacement, Mode, Policy, PolicyChange};
use meridian_core::config::BugSwitch;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::limits::{HANDOVER_LEASE_BYTES_MAX, HANDOVER_OP_IDS_MAX, LEASE_NAME_BYTES_MAX};
use meridian_core::store::keys::{ShardMetaKey, ShardPrefix};
use meridian_core::{Error, Input};

use crate::three_zones::{SimulatedZones, TICK_MS, ZONES};

const SHARDS: u16 = 2;
const TTL_MS: u64 = 20_000;

/// One key in each of the two shards.
const KEYS: [&str; 2] = ["a", "b"];

fn to_bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn policy(mode: Mode) -> Policy {
    Policy {
        mode,
        home: (mode == Mode::Snapshot).then_some(ZoneId(1)),
        interval_ms: if mode == Mode::Snapshot {
            500
        } else {
            Policy::default().interval_ms
        },
        ..Policy::default()
    }
}

pub(crate) fn cluster(mode: Mode) -> SimulatedZones {
    let mut world = SimulatedZones::with_policy(SHARDS, policy(mode));
    world.connect();
    world
}

pub(crate) fn to_mode(mode: Mode) -> PolicyChange {
    PolicyChange {
        mode: Some(mode),
        home: (mode == Mode::Snapshot).then_some(ZoneId(2)),
        ..PolicyChange::default()
    }
}

fn to_zones(zones: &[u16]) -> PolicyChange {
    PolicyChange {
        zones: Some(zones.iter().copied().map(ZoneId).collect()),
        ..PolicyChange::default()
    }
}

/// Returns every change of mode as `(from, to)`. The pair from `Snapshot` to `Snapshot` is a
/// failover.
pub(crate) fn all_mode_changes() -> impl Iterator<Item = (Mode, Mode)> {
    let modes = [Mode::Async, Mode::Sync, Mode::Snapshot];
    let pairs = modes
        .into_iter()
        .flat_map(move |from| modes.map(|to| (from, to)));
    pairs.filter(|(from, to)| from != to || *from == Mode::Snapshot)
}

impl SimulatedZones {
    pub(crate) fn request_at_home(
        &mut self,
        node: usize,
        request: Request,
    ) -> Result<Response, Error> {
        self.request_within(node, request.with_forwarding(true), 2_000)
    }

    pub(crate) fn start_alter(&mut self, action: AlterAction) {
        let alter = KeyspaceAlter {
            name: "default".to_owned(),
            request: action,
            local_zone: ZoneId(1),
        };
        let request = Request::from(alter);
        self.request_within(1, request, 2_000).unwrap();
    }

    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..1_000 {
            if is_done(self) {
                return;
            }
            self.run(TICK_MS);
        }
        panic!("the condition was not reached: {:?}", self.alter_state());
    }

    fn finish_alter(&mut self) {
        let old = self.keyspace(0);
        self.run_until(|world| (0..ZONES).all(|node| world.keyspace(node) != old));
        assert_eq!(self.script.damage_reports, [""; 0]);
    }

    fn alter(&mut self, change: PolicyChange) {
        self.start_alter(AlterAction::Change(change));
        self.finish_alter();
    }

    fn alter_state(&self) -> Option<KeyspaceReplacement> {
        let catalog = self.nodes[0].core.as_ref().unwrap().catalog();
        catalog.keyspace_named("default").unwrap().alter.clone()
    }

    fn is_sealed(&self, node: usize, keyspace: KeyspaceId, shard: u16) -> bool {
        let prefix = ShardPrefix {
            keyspace,
            shard: ShardId(shard),
        };
        let meta = ShardMetaKey::load_latest(&*self.nodes[node].engine, prefix).unwrap();
        meta.is_some_and(|meta| meta.is_sealed())
    }

    pub(crate) fn op_id(&self, id: u128) -> OpId {
        OpId {
            stamp_ms: self.now().wall_ms,
            id: id | 1 << 100,
        }
    }

    fn acquire(&mut self, node: usize, name: &str, owner: u128) -> Result<LeaseRef, Error> {
        let acquire = LeaseAcquire {
            keyspace: self.keyspace(node),
            name: to_bytes(name),
            ttl_ms: TTL_MS,
            op_id: self.op_id(owner),
            wait: false,
        };
        let response =
            self.request_at_home(node, Request::Shard(ShardRequest::LeaseAcquire(acquire)))?;
        let Response::LeaseHeld(grant) = response else {
            panic!("unexpected response: {response:?}")
        };
        Ok(grant.lease)
    }

    fn renew(&mut self, node: usize, lease: &LeaseRef) -> Result<(), Error> {
        let (keyspace, lease) = (self.keyspace(node), lease.clone());
        self.request_at_home(
            node,
            Request::Shard(ShardRequest::LeaseRenew { keyspace, lease }),
        )
        .map(drop)
    }

    fn release(&mut self, node: usize, lease: &LeaseRef) -> Result<(), Error> {
        let (keyspace, lease) = (self.keyspace(node), lease.clone());
        self.request_at_home(
            node,
            Request::Shard(ShardRequest::LeaseEnd { keyspace, lease }),
        )
        .map(drop)
    }

    fn attach(&mut self, node: usize, lease: &LeaseRef, key: &str) {
        let Request::Shard(ShardRequest::Write(write, _)) =
            self.write_request(node, key, "attached")
        else {
            panic!("not a write")
        };
        let lease = lease.clone();
        self.request_at_home(
            node,
            Request::Shard(ShardRequest::Write(write, WriteKind::Leased(lease))),
        )
        .unwrap();
    }

    /// Writes `value` to `keys` in one transaction. Returns whether an earlier attempt had already
    /// committed.
    fn transact(
        &mut self,
        node: usize,
        op_id: OpId,
        keys: &[&str],
        value: &str,
    ) -> Result<bool, Error> {
        let write = |key: &&str| TransactionAction::Write {
            key: to_bytes(key),
            content: Content::Value(to_bytes(value)),
            intent: WriteIntent::Overwrite,
            expires_at_ms: None,
        };
        let transaction = Transaction {
            keyspace: self.keyspace(node),
            op_id,
            compare: Vec::new(),
            then: keys.iter().map(write).collect(),
            otherwise: Vec::new(),
        };
        let response = self.request_at_home(node, Request::from(transaction))?;
        let Response::Transacted(done) = response else {
            panic!("unexpected response: {response:?}")
        };
        Ok(done.repeated)
    }

    /// Returns the values of both `KEYS` in the second zone, which can serve linearizable reads in
    /// every mode that these tests switch to.
    fn values(&mut self) -> [Vec<Bytes>; 2] {
        KEYS.map(|key| self.get(1, key, ReadLevel::Linearizable).unwrap())
    }
}

#[test]
fn transaction_that_commits_during_an_alter_is_not_applied_again_after_it() {
    for (from, to) in all_mode_changes() {
        let mut world = cluster(from);
        world.start_alter(AlterAction::Change(to_mode(to)));
        let old = world.keyspace(0);
        let mut committed = Vec::new();
        for id in 0.. {
            let (op_id, keys) = (world.op_id(id), &KEYS[..=usize::from(id % 2 == 0)]);
            match world.transact(0, op_id, keys, "early") {
                Ok(_) => committed.push((op_id, keys)),
                Err(error) => assert_eq!(error, Error::KeyspaceMoving),
            }
            world.run(TICK_MS);
            if (0..ZONES).all(|node| world.keyspace(node) != old) {
                break;
            }
            assert!(id < 400, "{from:?} to {to:?} does not finish");
        }
        assert_eq!(
            world.transact(1, world.op_id(1_000), &KEYS, "late"),
            Ok(false)
        );
        assert!(committed.len() > 1);
        for (op_id, keys) in committed {
            assert_eq!(
                world.transact(0, op_id, keys, "early"),
                Ok(true),
                "{from:?} to {to:?}"
            );
        }
        world.run(1_000);
        assert_eq!(world.values(), [["late"], ["late"]]);
    }
}

/// Returns whether every child of a split recognizes the retry of a transaction from before the split.
fn children_recognize_transactions(filter_drops_transactions: BugSwitch) -> bool {
    let mut world = cluster(Mode::Async);
    world.script.injected_bugs.op_id_filter_drops_transactions = filter_drops_transactions;
    (0..ZONES).for_each(|node| world.restart(node));
    world.run(5_000);

    let committed: Vec<_> = (0..20)
        .map(|id| (world.op_id(id), format!("k{id}")))
        .collect();
    for (op_id, key) in &committed {
        assert_eq!(world.transact(0, *op_id, &[key], "v"), Ok(false));
    }
    world.start_alter(AlterAction::Split { shards: 3 * SHARDS });
    world.finish_alter();
    world.run(1_000);

    let mut retries = committed.iter();
    retries.all(|(op_id, key)| world.transact(0, *op_id, &[key], "v").unwrap())
}

#[test]
fn every_child_of_a_split_has_the_op_ids_of_transactions() {
    assert!(children_recognize_transactions(BugSwitch::default()));
    assert!(!children_recognize_transactions(BugSwitch::ON));
}

#[test]
fn handover_transfers_all_op_ids_and_leases_across_several_pages() {
    let mut world = SimulatedZones::with_policy(1, policy(Mode::Snapshot));
    world.connect();
    let names: Vec<String> = (0..=HANDOVER_LEASE_BYTES_MAX / LEASE_NAME_BYTES_MAX)
        .map(|n| format!("{n:LEASE_NAME_BYTES_MAX$}"))
        .collect();
    let leases: Vec<LeaseRef> = names
        .iter()
        .map(|name| world.acquire(0, name, 1).unwrap())
        .collect();
    world.start_alter(AlterAction::Change(to_mode(Mode::Sync)));
    // The successor's first anti-entropy round copies the op ids that exist by then, so these
    // commit after it.
    world.run_until(|world| world.alter_state().is_some_and(|alter| alter.sealing > 0));
    let op_ids = (0..=HANDOVER_OP_IDS_MAX).map(|id| world.op_id(id.try_into().unwrap()));
    let op_ids: Vec<OpId> = op_ids.collect();
    for op_id in &op_ids {
        assert_eq!(world.transact(0, *op_id, &["k"], "v"), Ok(false));
    }
    world.finish_alter();
    for op_id in op_ids.iter().step_by(HANDOVER_OP_IDS_MAX / 16) {
        assert_eq!(world.transact(0, *op_id, &["k"], "v"), Ok(true));
    }
    for lease in &leases {
        assert_eq!(world.renew(0, lease), Ok(()));
    }
}

#[test]
fn transaction_in_a_promoted_cut_does_not_run_again_even_if_stamps_are_ahead_of_the_clock() {
    for ahead_ms in [0, 3_600_000] {
        let mut world = cluster(Mode::Snapshot);
        let stamped = |world: &SimulatedZones, id| OpId {
            stamp_ms: world.now().wall_ms + ahead_ms,
            id,
        };
        let op_id = stamped(&world, 1);
        assert_eq!(world.transact(0, op_id, &KEYS, "early"), Ok(false));
        world.run(5_000);
        let issued_ms = stamped(&world, 0).stamp_ms;
        for node in &mut world.nodes {
            node.core.as_mut().unwrap().set_op_id_stamp(issued_ms);
        }
        world.start_alter(AlterAction::Promote {
            zone: ZoneId(2),
            force: true,
        });
        world.finish_alter();
        world.run(10_000);
        assert_eq!(
            world.transact(1, stamped(&world, 2), &KEYS, "late"),
            Ok(false)
        );
        let unknown = Err(Error::OutcomeUnknown { op_id });
        assert_eq!(world.transact(1, op_id, &KEYS[..1], "early"), unknown);
        world.alter(to_mode(Mode::Sync));
        assert_eq!(world.transact(1, op_id, &KEYS[..1], "early"), unknown);
        assert_eq!(world.values(), [["late"], ["late"]]);
    }
}

#[test]
fn no_zone_grants_a_held_lease_until_its_ttl_has_passed_after_the_alter() {
    for (from, to) in all_mode_changes() {
        let mut world = cluster(from);
        let held = world.acquire(0, "job", 1).unwrap();
        world.alter(to_mode(to));
        world.run(TTL_MS - 1_000);
        for node in 0..ZONES {
            assert_eq!(
                world.acquire(node, "job", 2),
                Err(Error::LeaseHeld),
                "{from:?} to {to:?}"
            );
            world.acquire(node, &format!("other {node}"), 2).unwrap();
        }
        world.run(2_000);
        assert!(world.acquire(1, "job", 2).unwrap().token > held.token);
    }
}

#[test]
fn holder_keeps_its_lease_and_attached_keys_if_the_scope_is_unchanged() {
    for (from, change) in [
        (Mode::Sync, to_mode(Mode::Snapshot)),
        (Mode::Snapshot, to_mode(Mode::Snapshot)),
        (Mode::Snapshot, to_mode(Mode::Sync)),
        (Mode::Async, to_zones(&[1, 2])),
    ] {
        let mut world = cluster(from);
        let held = world.acquire(0, "job", 1).unwrap();
        for key in KEYS {
            world.attach(0, &held, key);
        }
        world.alter(change);
        for _ in 0..3 {
            assert_eq!(world.renew(0, &held), Ok(()), "from {from:?}");
            world.run(TTL_MS / 2);
        }
        assert_eq!(world.acquire(0, "job", 1), Ok(held.clone()));
        assert_eq!(world.values(), [["attached"], ["attached"]]);
        world.release(0, &held).unwrap();
        world.run(3_000);
        assert!(world.values().iter().all(Vec::is_empty), "from {from:?}");
    }
}

#[test]
fn holders_cannot_renew_or_release_a_lease_whose_scope_changed() {
    let mut world = cluster(Mode::Async);
    let held = [0, 1].map(|node| world.acquire(node, "job", 1).unwrap());
    world.attach(0, &held[0], KEYS[0]);
    world.alter(to_mode(Mode::Sync));
    for (node, lease) in held.iter().enumerate() {
        assert_eq!(world.renew(node, lease), Err(Error::LeaseLost));
        assert_eq!(world.release(node, lease), Err(Error::LeaseLost));
    }
    assert_eq!(world.acquire(2, "job", 1), Err(Error::LeaseHeld));
    assert!(world.values()[0].is_empty());
}

#[test]
fn lease_of_a_removed_zone_still_blocks_when_the_zone_is_added_again() {
    let mut world = cluster(Mode::Async);
    world.acquire(2, "job", 1).unwrap();
    world.alter(to_zones(&[1, 2]));
    world.alter(to_zones(&[1, 2, 3]));
    assert_eq!(world.acquire(2, "job", 2), Err(Error::LeaseHeld));
}

#[test]
fn sealed_group_renews_nothing_and_an_abandoned_round_leaves_no_leases_behind() {
    let mut world = cluster(Mode::Async);
    let released = world.acquire(0, "released", 1).unwrap();
    world.attach(0, &released, KEYS[0]);
    world.start_alter(AlterAction::Change(to_zones(&[1, 2])));
    world.run_until(|world| world.alter_state().is_some_and(|alter| alter.sealing > 0));
    // The third zone cannot seal, so the round is abandoned after the first zone has adopted its
    // own leases.
    world.isolated[2] = true;
    world.run_until(|world| (0..SHARDS).all(|shard| world.is_sealed(0, world.keyspace(0), shard)));
    assert_eq!(world.renew(0, &released), Err(Error::KeyspaceMoving));
    world.run(10_000);
    assert_eq!(world.values()[0], ["attached"]);
    world.release(0, &released).unwrap();
    let held = world.acquire(0, "held", 1).unwrap();
    world.isolated[2] = false;
    world.finish_alter();
    assert_eq!(world.renew(0, &held), Ok(()));
    assert_eq!(world.renew(0, &released), Err(Error::LeaseLost));
}

/// Delivers messages one at a time until a node satisfies `predicate`, and returns that node. Ticks
/// whenever no message is left.
fn step_until(
    world: &mut SimulatedZones,
    predicate: impl Fn(&SimulatedZones, usize) -> bool,
) -> usize {
    for _ in 0..100_000 {
        if let Some(node) = (0..ZONES).find(|node| predicate(world, *node)) {
            return node;
        }
        if !world.deliver_one() {
            world.now_ms += TICK_MS;
            for node in 0..ZONES {
                world.input(node, Input::Tick);
            }
        }
    }
    panic!("the condition was not reached");
}

#[test]
fn new_leader_rejects_a_read_if_it_applies_a_seal_after_the_read_arrived() {
    let mut world = SimulatedZones::with_policy(1, policy(Mode::Sync));
    world.connect();
    let keyspace = world.keyspace(0);
    world.start_alter(AlterAction::Change(to_mode(Mode::Async)));
    // The leader has committed the `Seal`, and is partitioned before its followers learn of the
    // commit.
    let leader = step_until(&mut world, |world, node| world.is_sealed(node, keyspace, 0));
    world.isolated[leader] = true;
    world.messages.retain(|envelope| envelope.from != leader);
    let elected = step_until(&mut world, |world, node| {
        let core = world.nodes[node].core.as_ref().unwrap();
        let is_leader =
            core.shard_leader(keyspace, ShardId(0)).map(|id| id.0) == u64::try_from(node + 1).ok();
        node != leader && is_leader
    });
    assert!(!world.is_sealed(elected, keyspace, 0));
    let read = Read {
        keyspace,
        level: ReadLevel::Linearizable,
        query: Query::Get { key: to_bytes("k") },
        session: None,
    };
    let id = world.send(elected, Request::from(read));
    assert_eq!(world.take_response(id), Some(Err(Error::KeyspaceMoving)));
}

#[test]
fn successor_grants_no_lease_until_its_own_catalog_has_opened_it() {
    let mut world = cluster(Mode::Snapshot);
    world.acquire(0, "lock", 1).unwrap();
    world.start_alter(AlterAction::Promote {
        zone: ZoneId(2),
        force: true,
    });
    world.run_until(|world| world.alter_state().is_some());
    let successor = world.alter_state().unwrap().successor;
    let mut rejections = Vec::new();
    while world.keyspace(1) != successor {
        // A node whose catalog is newer than that of the successor's leader forwards such a
        // request.
        let acquire = LeaseAcquire {
            keyspace: successor,
            name: to_bytes("lock"),
            ttl_ms: TTL_MS,
            op_id: world.op_id(2),
            wait: false,
        };
        let result = world.request_within(
            1,
            Request::Shard(ShardRequest::LeaseAcquire(acquire)),
            TICK_MS,
        );
        rejections.push(result.unwrap_err());
        world.run(TICK_MS);
    }
    assert!(
        rejections.contains(&Error::KeyspaceMoving),
        "{rejections:?}"
    );
}
