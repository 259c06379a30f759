//! Tests that writes and transactions treat a version as expired once the time on which the nodes'
//! clocks agree reaches its expiry time, even if the periodic expiry scan has not run yet.

use super::*;
use crate::catalog::feature_level::FeatureLevel;

impl TestZone {
    /// Creates a zone in which the key `k` has the value 100 and expires at 5,000 ms. Later log
    /// entries carry `agreed_ms` as the time on which the nodes' clocks agree.
    fn with_expiring_key(agreed_ms: Option<u64>) -> Self {
        let mut zone = Self::new(1);
        let level = FeatureLevel::NEWEST;
        zone.apply(vec![Op::RaiseLevel { level }]);
        zone.put_with_expiry("k", "100", 5_000);
        zone.agreed_ms = agreed_ms;
        zone
    }

    fn try_increment(&mut self, delta: i64) -> Option<i64> {
        let outcome = self.write("k", Content::Add(delta), WriteIntent::Blind);
        let WriteOutcome::Written { number, .. } = outcome else {
            return None;
        };
        number
    }

    /// Runs a transaction with one comparison and one put. Returns whether its `then` branch ran.
    fn comparison_holds(&mut self, compare: TransactionComparison) -> bool {
        let write = TransactionAction::Write {
            key: bytes("k"),
            content: value("2"),
            intent: WriteIntent::Overwrite,
            expires_at_ms: None,
        };
        let get = TransactionAction::Get { key: bytes("k") };
        let part = TransactionPart {
            compare: vec![compare],
            then: vec![write],
            otherwise: vec![get],
        };
        self.transact(part).unwrap().succeeded
    }
}

const BEFORE_EXPIRY: Option<u64> = Some(4_999);
const AT_EXPIRY: Option<u64> = Some(5_000);

#[test]
fn if_absent_holds_once_the_agreed_time_reaches_the_expiry_time() {
    for (agreed_ms, should_write) in [(BEFORE_EXPIRY, false), (AT_EXPIRY, true), (None, false)] {
        let mut zone = TestZone::with_expiring_key(agreed_ms);
        // A clock that was ahead has advanced the log's timestamps. They must not cause the key to
        // expire.
        zone.clock_ms = 90_000;
        let outcome = zone.write("k", value("mine"), WriteIntent::IfAbsent);
        let was_written = matches!(outcome, WriteOutcome::Written { .. });
        assert_eq!(was_written, should_write, "{agreed_ms:?}: {outcome:?}");
        zone.check();
    }
}

#[test]
fn increment_of_an_expired_counter_restarts_it_without_a_ttl() {
    let mut zone = TestZone::with_expiring_key(BEFORE_EXPIRY);
    assert_eq!(zone.try_increment(1), Some(101));
    zone.agreed_ms = AT_EXPIRY;
    assert_eq!(zone.try_increment(1), Some(1));
    assert!(
        zone.sibling_set("k")
            .siblings()
            .iter()
            .all(|sibling| !sibling.is_live() || sibling.expires_at_ms.is_none())
    );
    zone.check();
}

#[test]
fn changing_the_ttl_does_not_revive_an_expired_key() {
    let mut zone = TestZone::with_expiring_key(AT_EXPIRY);
    let outcome = zone.write("k", Content::SetExpiry, WriteIntent::Blind);
    assert!(
        matches!(outcome, WriteOutcome::UpdateFailed(_)),
        "{outcome:?}"
    );
    assert!(!zone.sibling_set("k").has_live());
    zone.check();
}

#[test]
fn comparisons_treat_an_expired_key_as_absent() {
    let key = || bytes("k");
    let value = bytes("100");
    let compare: [(&dyn Fn() -> TransactionComparison, bool); 3] = [
        (&|| TransactionComparison::Absent { key: key() }, true),
        (&|| TransactionComparison::Exists { key: key() }, false),
        (
            &|| TransactionComparison::Value {
                key: key(),
                value: value.clone(),
            },
            false,
        ),
    ];
    for (compare, holds_when_expired) in compare {
        assert_eq!(
            TestZone::with_expiring_key(BEFORE_EXPIRY).comparison_holds(compare()),
            !holds_when_expired
        );
        assert_eq!(
            TestZone::with_expiring_key(AT_EXPIRY).comparison_holds(compare()),
            holds_when_expired
        );
    }
}

#[test]
fn write_does_not_expire_a_key_locked_by_a_transaction() {
    let mut zone = TestZone::with_expiring_key(BEFORE_EXPIRY);
    let get = TransactionAction::Get { key: bytes("k") };
    zone.prepare(
        7,
        TransactionPart {
            then: vec![get],
            ..TransactionPart::default()
        },
    );
    zone.agreed_ms = AT_EXPIRY;
    let op = WriteOp {
        key: bytes("k"),
        content: value("mine"),
        intent: WriteIntent::IfAbsent,
        op_id: zone.new_op_id(),
        expires_at_ms: None,
        waiter: ProposalWaiter::default(),
    };
    assert_eq!(zone.apply(vec![Op::Write(op)]).blocked_writes.len(), 1);
    assert_eq!(zone.values("k"), ["100"]);
    zone.check();
}
