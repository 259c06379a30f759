//! Tests that writes and transactions treat a version as expired once the agreed time reaches its
//! expiry time, even if no expiry round has run yet.

use super::*;
use crate::catalog::level::Level;

impl Zone {
    /// Creates a zone in which the key `k` has the value 100 and expires at 5,000 ms. Later entries
    /// carry `agreed_ms` as the agreed time.
    fn with_an_end(agreed_ms: Option<u64>) -> Self {
        let mut zone = Self::new(1);
        let level = Level::NEWEST;
        zone.entry(vec![Op::Rise { level }]);
        zone.put_until("k", "100", 5_000);
        zone.agreed_ms = agreed_ms;
        zone
    }

    fn added(&mut self, by: i64) -> Option<i64> {
        let outcome = self.write("k", Content::Add(by), WriteIntent::Blind);
        let WriteOutcome::Written { number, .. } = outcome else {
            return None;
        };
        number
    }

    /// Runs a transaction with one comparison and one put. Returns whether its `then` branch ran.
    fn holds(&mut self, compare: Compare) -> bool {
        let write = Action::Write {
            key: bytes("k"),
            content: value("2"),
            intent: WriteIntent::Overwrite,
            expires_at_ms: None,
        };
        let get = Action::Get { key: bytes("k") };
        let part = Part {
            compare: vec![compare],
            then: vec![write],
            otherwise: vec![get],
        };
        self.transact(part).unwrap().succeeded
    }
}

const IN_TIME: Option<u64> = Some(4_999);
const OVER: Option<u64> = Some(5_000);

#[test]
fn a_key_whose_time_is_up_is_free_for_a_put_that_wants_nothing_there() {
    for (agreed_ms, written) in [(IN_TIME, false), (OVER, true), (None, false)] {
        let mut zone = Zone::with_an_end(agreed_ms);
        // A clock that was ahead has advanced the log's timestamps. They must not cause the key to
        // expire.
        zone.clock_ms = 90_000;
        let outcome = zone.write("k", value("mine"), WriteIntent::IfAbsent);
        let was_written = matches!(outcome, WriteOutcome::Written { .. });
        assert_eq!(was_written, written, "{agreed_ms:?}: {outcome:?}");
        zone.check();
    }
}

#[test]
fn a_count_whose_time_is_up_begins_anew_and_has_no_end() {
    let mut zone = Zone::with_an_end(IN_TIME);
    assert_eq!(zone.added(1), Some(101));
    zone.agreed_ms = OVER;
    assert_eq!(zone.added(1), Some(1));
    assert!(
        zone.set("k")
            .siblings()
            .iter()
            .all(|one| !one.is_live() || one.expires_at_ms.is_none())
    );
    zone.check();
}

#[test]
fn another_end_does_not_bring_back_what_is_over() {
    let mut zone = Zone::with_an_end(OVER);
    let outcome = zone.write("k", Content::Same, WriteIntent::Blind);
    assert!(
        matches!(outcome, WriteOutcome::NotCounted(_)),
        "{outcome:?}"
    );
    assert!(!zone.set("k").has_live());
    zone.check();
}

#[test]
fn comparisons_find_nothing_where_time_is_up() {
    let key = || bytes("k");
    let value = bytes("100");
    let compare: [(&dyn Fn() -> Compare, bool); 3] = [
        (&|| Compare::Absent { key: key() }, true),
        (&|| Compare::Exists { key: key() }, false),
        (
            &|| Compare::Value {
                key: key(),
                value: value.clone(),
            },
            false,
        ),
    ];
    for (compare, when_over) in compare {
        assert_eq!(Zone::with_an_end(IN_TIME).holds(compare()), !when_over);
        assert_eq!(Zone::with_an_end(OVER).holds(compare()), when_over);
    }
}

#[test]
fn a_key_that_a_transaction_holds_stays_as_it_is() {
    let mut zone = Zone::with_an_end(IN_TIME);
    let get = Action::Get { key: bytes("k") };
    zone.prepare(
        7,
        Part {
            then: vec![get],
            ..Part::default()
        },
    );
    zone.agreed_ms = OVER;
    let op = WriteOp {
        key: bytes("k"),
        content: value("mine"),
        intent: WriteIntent::IfAbsent,
        op_id: zone.new_op_id(),
        expires_at_ms: None,
        waiter: Waiter::default(),
    };
    assert_eq!(zone.entry(vec![Op::Write(op)]).locked.len(), 1);
    assert_eq!(zone.values("k"), ["100"]);
    zone.check();
}
