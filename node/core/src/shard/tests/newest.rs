//! Tests of last-writer-wins (LWW) keyspaces. A losing version is hidden, but is kept until the
//! conflict is resolved, its retention time ends, or a write needs its space.

use super::*;
use crate::catalog::conflicts::Conflicts;
use crate::catalog::level::Level;
use crate::limits::SIBLINGS_MAX;
use crate::shard::lost::{self, Asked};

const KEEP_MS: u64 = 1_000;

impl Zone {
    fn show_newest(&mut self) {
        let level = Level::NEWEST;
        let shows = Conflicts::Newest { keep_ms: KEEP_MS };
        self.entry(vec![Op::Rise { level }, Op::Conflicts(shows)]);
    }

    /// Returns the values that are visible to readers.
    fn shown(&self, key: &str) -> Vec<String> {
        let set = self.set(key);
        let shown = self.meta().shows.shown(&set);
        let values = shown.siblings().iter();
        let values = values.filter_map(|sibling| sibling.content.value());
        values
            .map(|value| String::from_utf8(value.to_vec()).unwrap())
            .collect()
    }

    /// Starts the retention time of new losers and drops overdue ones, as a leader does at `now_ms`
    /// if every zone has received `stable`.
    fn tend_lost(&mut self, now_ms: u64, stable: &VersionVector) {
        let asked = Asked {
            from: b"",
            now_ms,
            keep_ms: KEEP_MS,
            stable,
            by_age: BugSwitch::OFF,
        };
        let found = lost::look(&self.engine, PLACE, self.meta(), asked).unwrap();
        self.agreed_ms = Some(now_ms);
        let (lost, overdue) = (found.lost, found.overdue);
        self.entry(vec![
            Op::Lost { keys: lost },
            Op::DropLost { keys: overdue },
        ]);
    }
}

/// Returns two zones that wrote one key concurrently and then replicated. The write of the second
/// zone has the later timestamp.
fn in_conflict() -> [Zone; 2] {
    let mut zones = [Zone::new(1), Zone::new(2)];
    zones.iter_mut().for_each(Zone::show_newest);
    zones[0].put("k", "first");
    zones[1].clock_ms = 5_000;
    zones[1].put("k", "second");
    replicate(&mut zones);
    zones
}

/// Readers do not see a delete that lost to a newer value. The context of the read still covers the
/// delete, so a write with that context replaces it too.
#[test]
fn a_delete_that_has_lost_is_no_conflict_for_readers() {
    let mut zones = [Zone::new(1), Zone::new(2)];
    zones.iter_mut().for_each(Zone::show_newest);
    zones[0].put("k", "first");
    zones[0].delete("k");
    zones[1].clock_ms = 5_000;
    zones[1].put("k", "second");
    replicate(&mut zones);
    let set = zones[0].set("k");
    let read = zones[0].meta().shows.read(&set);
    assert!(set.is_conflict() && !read.is_conflict());
    assert_eq!(read.siblings().len(), 1);
    assert!(
        set.siblings()
            .iter()
            .all(|one| read.context().covers(one.dot))
    );
}

/// Returns two zones in which a delete by the first zone has lost to a later put by the second.
fn deleted_and_put() -> [Zone; 2] {
    let mut zones = [Zone::new(1), Zone::new(2)];
    zones.iter_mut().for_each(Zone::show_newest);
    let level = Level::AGREED_TIME;
    for zone in &mut zones {
        zone.entry(vec![Op::Rise { level }]);
    }
    zones[0].put("k", "first");
    zones[0].delete("k");
    zones[1].clock_ms = 5_000;
    zones[1].put("k", "second");
    replicate(&mut zones);
    zones
}

#[test]
fn a_delete_that_has_lost_stands_in_no_comparison() {
    let [mut zone, _] = deleted_and_put();
    let second = WriteIntent::IfValue(Bytes::from_static(b"second"));
    let other = WriteIntent::IfValue(Bytes::from_static(b"first"));
    assert!(matches!(
        zone.write("k", value("third"), other),
        WriteOutcome::VersionMismatch { .. }
    ));
    assert!(matches!(
        zone.write("k", value("third"), second),
        WriteOutcome::Written { .. }
    ));
    assert_eq!(zone.shown("k"), ["third"]);
}

#[test]
fn a_delete_that_has_lost_goes_like_other_losers() {
    let [mut zone, _] = deleted_and_put();
    let everywhere = zone.received().clone();
    assert_eq!(zone.meta().conflicts, 1);
    zone.tend_lost(900_000, &everywhere);
    zone.tend_lost(901_000, &everywhere);
    assert_eq!(
        (zone.meta().conflicts, zone.set("k").siblings().len()),
        (0, 1)
    );
    assert_eq!(zone.shown("k"), ["second"]);
    zone.check();
}

#[test]
fn the_newest_shows_and_what_lost_outlives_later_writes() {
    let mut zones = in_conflict();
    assert_eq!(zones[0].shown("k"), ["second"]);
    assert_eq!(zones[1].shown("k"), ["second"]);
    zones[0].put("k", "third");
    replicate(&mut zones);
    assert_eq!(zones[1].shown("k"), ["third"]);
    assert_eq!(zones[1].values("k"), ["first", "third"]);
    assert_eq!(zones[1].meta().conflicts, 1);
    zones[1].check();
}

#[test]
fn a_write_is_younger_than_what_it_replaces_whatever_the_clock_says() {
    let mut zones = in_conflict();
    assert!(zones[0].clock_ms < 5_000);
    zones[0].put("k", "third");
    let written = zones[0].set("k").written_last().unwrap();
    assert!(written.wall_ms() >= 5_000);
    assert_eq!(zones[0].shown("k"), ["third"]);
    zones[0].put("other", "1");
    let written = zones[0].set("other").written_last().unwrap();
    assert!(
        written.wall_ms() < 5_000,
        "a wrong clock spreads no further"
    );
}

#[test]
fn what_lost_goes_once_its_time_is_over_and_every_zone_has_it() {
    let [mut zone, _] = in_conflict();
    let everywhere = zone.received().clone();
    // The loser was written long ago, but its retention time does not start while a zone may be
    // missing the winner.
    zone.tend_lost(800_000, &VersionVector::new());
    zone.tend_lost(900_000, &everywhere);
    zone.tend_lost(900_999, &everywhere);
    assert_eq!(zone.values("k").len(), 2, "its time is to come");
    zone.tend_lost(901_000, &everywhere);
    assert_eq!(zone.values("k"), ["second"]);
    assert_eq!(zone.meta().conflicts, 0);
    zone.check();
}

#[test]
fn an_old_conflict_is_kept_for_its_time_from_when_the_newest_counts() {
    let [mut zone, _] = in_conflict();
    let everywhere = zone.received().clone();
    zone.tend_lost(10_000, &everywhere);
    zone.agreed_ms = Some(20_000);
    zone.entry(vec![Op::Conflicts(Conflicts::Siblings)]);
    zone.agreed_ms = Some(30_000);
    let shows = Conflicts::Newest { keep_ms: KEEP_MS };
    zone.entry(vec![Op::Conflicts(shows)]);
    zone.tend_lost(30_999, &everywhere);
    assert_eq!(zone.values("k").len(), 2);
    zone.tend_lost(31_000, &everywhere);
    assert_eq!(zone.values("k"), ["second"]);
}

#[test]
fn the_oldest_that_lost_makes_place_for_a_write() {
    let mut zone = Zone::new(1);
    zone.show_newest();
    for number in 0..=SIBLINGS_MAX {
        let apart = WriteIntent::Context(CausalContext::new());
        zone.written("k", value(&number.to_string()), apart);
    }
    let values = zone.values("k");
    assert_eq!(values.len(), SIBLINGS_MAX);
    assert_eq!(values.first().map(String::as_str), Some("1"));
    assert_eq!(zone.shown("k"), [SIBLINGS_MAX.to_string()]);
    zone.check();
}
