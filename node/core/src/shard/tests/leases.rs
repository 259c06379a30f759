//! Tests of lease operations: grants, fencing tokens, and the deletion of attached keys when a
//! lease ends.

use super::*;
use crate::api::lease::{AcquireLeaseOp, LeaseChange, LeaseOutcome, LeaseRef};
use crate::limits::LEASED_KEYS_DELETED_MAX;

impl TestZone {
    fn try_acquire_lease(&mut self, name: &str, owner: u128) -> LeaseOutcome {
        let op = Op::LeaseAcquire(AcquireLeaseOp {
            name: bytes(name),
            ttl_ms: 1_000,
            owner,
            waiter: ProposalWaiter::default(),
        });
        let mut applied = self.apply(vec![op]);
        applied.leases.pop().unwrap().1
    }

    fn acquire_lease(&mut self, name: &str, owner: u128) -> LeaseRef {
        let outcome = self.try_acquire_lease(name, owner);
        let LeaseOutcome::Granted(grant) = outcome else {
            panic!("not granted: {outcome:?}")
        };
        grant.lease
    }

    fn end_lease(&mut self, lease: &LeaseRef) -> LeaseOutcome {
        let op = Op::LeaseEnd {
            leases: vec![lease.clone()],
            waiter: Some(ProposalWaiter::default()),
        };
        let mut applied = self.apply(vec![op]);
        applied.leases.pop().unwrap().1
    }

    fn put_leased(&mut self, lease: &LeaseRef, home: bool, key: &str, text: &str) -> WriteOutcome {
        let op_id = self.new_op_id();
        let write = WriteOp {
            key: bytes(key),
            content: value(text),
            intent: WriteIntent::Blind,
            op_id,
            expires_at_ms: None,
            waiter: ProposalWaiter::default(),
        };
        let lease = lease.clone();
        let mut applied = self.apply(vec![Op::LeasedWrite {
            lease,
            is_local_lease: home,
            write,
        }]);
        applied.outcomes.pop().unwrap().2
    }
}

#[test]
fn fencing_tokens_increase_across_leases_and_restarts() {
    let mut zone = TestZone::new(1);
    let first = zone.acquire_lease("a", 1);
    let second = zone.acquire_lease("b", 2);
    assert_eq!(zone.end_lease(&first), LeaseOutcome::Ended);
    zone.restart(InjectedBugs::default());
    let third = zone.acquire_lease("a", 3);
    assert!(first.token < second.token && second.token < third.token);
}

#[test]
fn repeated_acquire_returns_the_same_token_and_another_owner_is_rejected() {
    let mut zone = TestZone::new(1);
    let lease = zone.acquire_lease("a", 1);
    assert_eq!(zone.acquire_lease("a", 1), lease);
    assert_eq!(zone.try_acquire_lease("a", 2), LeaseOutcome::HeldByOther);
    assert_eq!(zone.meta().last_fencing_token, 1);
}

#[test]
fn ending_a_lease_requires_its_current_token() {
    let mut zone = TestZone::new(1);
    let old = zone.acquire_lease("a", 1);
    assert_eq!(zone.end_lease(&old), LeaseOutcome::Ended);
    assert_eq!(zone.end_lease(&old), LeaseOutcome::NotHeld);
    zone.acquire_lease("a", 2);
    assert_eq!(zone.end_lease(&old), LeaseOutcome::NotHeld);
    assert_eq!(zone.try_acquire_lease("a", 3), LeaseOutcome::HeldByOther);
}

#[test]
fn lease_changes_report_grants_and_ends_but_not_retries() {
    let mut zone = TestZone::new(1);
    let acquire = |owner| {
        Op::LeaseAcquire(AcquireLeaseOp {
            name: bytes("a"),
            ttl_ms: 1_000,
            owner,
            waiter: ProposalWaiter::default(),
        })
    };
    let granted = zone.apply(vec![acquire(1)]).lease_changes;
    let [LeaseChange::Granted(grant)] = &granted[..] else {
        panic!("one was granted: {granted:?}")
    };
    assert_eq!(zone.apply(vec![acquire(1), acquire(2)]).lease_changes, []);
    let leases = vec![grant.lease.clone()];
    let ended = zone.apply(vec![Op::LeaseEnd {
        leases,
        waiter: None,
    }]);
    assert_eq!(
        ended.lease_changes,
        [LeaseChange::Ended(grant.lease.clone())]
    );
}

#[test]
fn attached_key_is_deleted_in_every_zone_when_its_lease_ends() {
    let mut zones = [TestZone::new(1), TestZone::new(2)];
    let lease = zones[0].acquire_lease("a", 1);
    assert!(matches!(
        zones[0].put_leased(&lease, true, "k", "1"),
        WriteOutcome::Written { .. }
    ));
    replicate(&mut zones);
    assert_eq!(zones[1].values("k"), ["1"]);
    zones[0].end_lease(&lease);
    assert_eq!(zones[0].values("k"), ["-"]);
    replicate(&mut zones);
    assert_eq!(zones[1].values("k"), ["-"]);
    zones.iter().for_each(TestZone::check);
}

#[test]
fn other_writes_to_an_attached_key_survive_the_end_of_the_lease() {
    let mut zones = [TestZone::new(1), TestZone::new(2)];
    let lease = zones[0].acquire_lease("a", 1);
    zones[0].put_leased(&lease, true, "over", "1");
    zones[0].put_leased(&lease, true, "beside", "1");
    zones[0].put("over", "2");
    zones[1].put("beside", "other zone");
    replicate(&mut zones);
    zones[0].end_lease(&lease);
    replicate(&mut zones);
    for zone in &zones {
        assert_eq!(zone.values("over"), ["2"]);
        assert_eq!(zone.values("beside"), ["-", "other zone"]);
        zone.check();
    }
}

#[test]
fn put_with_an_inactive_lease_of_this_shard_is_rejected() {
    let mut zone = TestZone::new(1);
    let lease = zone.acquire_lease("a", 1);
    zone.end_lease(&lease);
    let rejected = zone.put_leased(&lease, true, "k", "1");
    assert_eq!(rejected, WriteOutcome::LeaseNotFound);
    let unknown = LeaseRef {
        name: bytes("never"),
        token: 1,
    };
    let rejected = zone.put_leased(&unknown, true, "k", "1");
    assert_eq!(rejected, WriteOutcome::LeaseNotFound);
    assert_eq!(zone.values("k"), Vec::<String>::new());
    zone.check();
}

#[test]
fn key_attached_to_a_lease_of_another_shard_is_deleted_when_its_end_is_reported() {
    let mut zone = TestZone::new(1);
    let lease = LeaseRef {
        name: bytes("elsewhere"),
        token: 9,
    };
    let newer = LeaseRef {
        token: 10,
        ..lease.clone()
    };
    zone.put_leased(&lease, false, "old", "1");
    zone.put_leased(&newer, false, "new", "1");
    zone.apply(vec![Op::RemoteLeaseEnded {
        lease: lease.clone(),
    }]);
    assert_eq!(
        (zone.values("old"), zone.values("new")),
        (vec!["-".to_owned()], vec!["1".to_owned()])
    );
    // `RemoteLeaseEnded` has no effect if it is repeated, or if it names an active lease of this shard.
    let local_lease = zone.acquire_lease("a", 1);
    zone.put_leased(&local_lease, true, "own", "1");
    zone.apply(vec![
        Op::RemoteLeaseEnded { lease },
        Op::RemoteLeaseEnded {
            lease: local_lease.clone(),
        },
    ]);
    assert_eq!(zone.values("own"), ["1"]);
    zone.check();
}

#[test]
fn attached_keys_over_the_deletion_limit_are_deleted_by_the_next_operation() {
    let mut zone = TestZone::new(1);
    let lease = zone.acquire_lease("a", 1);
    for n in 0..=LEASED_KEYS_DELETED_MAX {
        zone.put_leased(&lease, true, &format!("k{n}"), "1");
    }
    zone.end_lease(&lease);
    assert_eq!(zone.meta().keys, 1);
    zone.apply(vec![Op::RemoteLeaseEnded { lease }]);
    assert_eq!(zone.meta().keys, 0);
    zone.check();
}

#[test]
fn group_restored_from_an_old_copy_does_not_reuse_fencing_tokens() {
    let mut zone = TestZone::new(1);
    zone.acquire_lease("a", 1);
    let (engine, index) = (zone.engine.fork(), zone.index);
    let lost = zone.acquire_lease("b", 2);
    zone.engine = engine;
    zone.index = index;
    zone.restart(InjectedBugs::default());
    let old = zone.meta().incarnation;
    zone.apply(vec![Op::Quarantine {
        incarnation: old,
        resume: 0,
    }]);
    zone.apply(vec![Op::TakeIncarnation {
        old,
        new: Incarnation::new(ZoneId(1), 99),
    }]);
    assert!(zone.acquire_lease("c", 3).token > lost.token);
}

#[test]
fn put_of_a_former_holder_is_rejected_once_its_successor_has_written_to_the_shard() {
    let [mut zone, _] = concurrent_zones::zones();
    let lease = |name, token| LeaseRef {
        name: bytes(name),
        token,
    };
    zone.put_leased(&lease("leader", 2), false, "k", "successor");

    let late = zone.put_leased(&lease("leader", 1), false, "k", "former");
    assert_eq!(late, WriteOutcome::LeaseNotFound);
    assert_eq!(zone.values("k"), ["successor"]);

    for other in [lease("leader", 2), lease("leadeq", 1)] {
        let outcome = zone.put_leased(&other, false, "other", "1");
        assert!(matches!(outcome, WriteOutcome::Written { .. }));
    }
}
