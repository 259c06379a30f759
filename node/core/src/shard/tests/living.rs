//! Tests of counter TTLs. An expiry time that one zone sets also applies to the increments of other
//! zones.

use super::*;
use crate::catalog::conflicts::Conflicts;
use crate::catalog::level::Level;

impl Zone {
    /// Sets the expiry time of a key without changing its value.
    pub(super) fn end_at(&mut self, key: &str, expires_at_ms: u64) {
        let op_id = self.new_op_id();
        let op = WriteOp {
            key: bytes(key),
            content: Content::Same,
            intent: WriteIntent::Blind,
            op_id,
            expires_at_ms: Some(expires_at_ms),
            waiter: Waiter::default(),
        };
        self.entry(vec![Op::Write(op)]);
    }

    /// Runs expiry rounds, as a leader does when its clock reads `now_ms`, and asserts that no
    /// version remains due.
    pub(super) fn pass(&mut self, now_ms: u64) {
        self.clock_ms = self.clock_ms.max(now_ms);
        for _ in 0..4 {
            let keys = self.shard.due(&self.engine, now_ms, 100).unwrap();
            self.entry(vec![Op::Expire { keys }]);
        }
        let left = self.shard.due(&self.engine, now_ms, 100).unwrap();
        assert_eq!(left, [], "nothing is looked at for ever");
    }
}

/// Returns two zones that were partitioned from each other while a counter had the value 1.
///
/// The first zone has expired the counter at 5,000 ms. The second zone has incremented it both
/// before and after that time.
fn ended_in_one(level: Level) -> [Zone; 2] {
    let mut zones = [Zone::new(1), Zone::new(2)];
    for zone in &mut zones {
        zone.entry(vec![Op::Rise { level }]);
    }
    zones[0].add("k", 1);
    replicate(&mut zones);
    zones[0].end_at("k", 5_000);
    assert_eq!(zones[1].add("k", 1), 2);
    zones[0].pass(5_000);
    zones[1].pass(6_000);
    assert_eq!(zones[1].add("k", 1), 3);
    zones
}

#[test]
fn what_others_add_ends_with_the_end_that_a_zone_has_given() {
    let mut zones = ended_in_one(Level::AGREED_TIME);
    replicate(&mut zones);
    for _ in 0..2 {
        for zone in &mut zones {
            zone.pass(6_000);
        }
        replicate(&mut zones);
    }
    assert_eq!(zones[0].set("k"), zones[1].set("k"));
    for zone in &mut zones {
        assert!(!zone.set("k").has_live(), "{:?}", zone.set("k"));
        assert_eq!(zone.add("k", 1), 1, "another window begins");
        zone.check();
    }
}

#[test]
fn groups_of_a_level_before_go_by_the_longest_time() {
    let mut zones = ended_in_one(Level(Level::AGREED_TIME.0 - 1));
    replicate(&mut zones);
    for zone in &mut zones {
        zone.pass(6_000);
        assert_eq!(zone.found("k"), ["2"]);
        zone.check();
    }
}

#[test]
fn a_client_that_adds_first_begins_another_window() {
    let mut zones = ended_in_one(Level::AGREED_TIME);
    replicate(&mut zones);
    zones[0].agreed_ms = Some(6_000);
    assert_eq!(zones[0].add("k", 1), 1);
    zones[0].check();
}

/// The counter may be an LWW loser. Its expiry is not a client write, so it must not change which
/// version wins.
#[test]
fn a_count_that_ends_takes_nothing_from_what_a_key_shows() {
    let mut zones = ended_in_one(Level::AGREED_TIME);
    let shows = Conflicts::Newest { keep_ms: 0 };
    for zone in &mut zones {
        zone.entry(vec![Op::Conflicts(shows)]);
    }
    let apart = WriteIntent::Context(CausalContext::new());
    zones[0].clock_ms = 7_000;
    zones[0].written("k", value("text"), apart);
    replicate(&mut zones);
    for zone in &mut zones {
        zone.pass(8_000);
        let set = zone.set("k");
        let shown = shows.shown(&set).into_owned();
        let shown = shown.versions();
        assert_eq!(shown.len(), 1, "{set:?}");
        assert_eq!(shown[0].value(), Some(bytes("text")));
    }
}
