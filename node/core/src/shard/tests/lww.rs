//! Tests of last-writer-wins (LWW) keyspaces. A losing version is hidden, but is kept until the
//! conflict is resolved, its retention time ends, or a write needs its space.

use super::*;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;
use crate::limits::SIBLINGS_MAX;
use crate::shard::cleanup::lww_losers::{self, LoserScanParams};

const RETENTION_MS: u64 = 1_000;

impl TestZone {
    fn enable_lww(&mut self) {
        let level = FeatureLevel::NEWEST;
        let policy = ConflictPolicy::Newest {
            keep_ms: RETENTION_MS,
        };
        self.apply(vec![
            Op::RaiseLevel { level },
            Op::SetConflictPolicy(policy),
        ]);
    }

    /// Returns the values that are visible to readers.
    fn visible_values(&self, key: &str) -> Vec<String> {
        let set = self.sibling_set(key);
        let visible = self.meta().conflict_policy.without_losers(&set);
        let values = visible.siblings().iter();
        let values = values.filter_map(|sibling| sibling.content.value());
        values
            .map(|value| String::from_utf8(value.to_vec()).unwrap())
            .collect()
    }

    /// Starts the retention time of versions that newly lost under last-writer-wins, and drops
    /// those whose time has ended, as a leader does at `now_ms` if every zone has received
    /// `stable`.
    fn run_loser_retention(&mut self, now_ms: u64, stable: &VersionVector) {
        let scan = LoserScanParams {
            from: b"",
            now_ms,
            retention_ms: RETENTION_MS,
            stable,
            retain_by_write_time: BugSwitch::OFF,
        };
        let actions =
            lww_losers::scan_losers(&self.engine, SHARD_PREFIX, self.meta(), scan).unwrap();
        self.agreed_ms = Some(now_ms);
        let (new_losers, overdue) = (actions.new_losers, actions.overdue);
        self.apply(vec![
            Op::MarkLwwLosers { keys: new_losers },
            Op::DropLwwLosers { keys: overdue },
        ]);
    }
}

/// Returns two zones that wrote one key concurrently and then replicated. The write of the second
/// zone has the later timestamp.
fn zones_in_conflict() -> [TestZone; 2] {
    let mut zones = [TestZone::new(1), TestZone::new(2)];
    zones.iter_mut().for_each(TestZone::enable_lww);
    zones[0].put("k", "first");
    zones[1].clock_ms = 5_000;
    zones[1].put("k", "second");
    replicate(&mut zones);
    zones
}

/// Readers do not see a delete that lost to a newer value. The context of the read still covers the
/// delete, so a write with that context replaces it too.
#[test]
fn losing_delete_is_not_a_conflict_for_readers() {
    let mut zones = [TestZone::new(1), TestZone::new(2)];
    zones.iter_mut().for_each(TestZone::enable_lww);
    zones[0].put("k", "first");
    zones[0].delete("k");
    zones[1].clock_ms = 5_000;
    zones[1].put("k", "second");
    replicate(&mut zones);
    let set = zones[0].sibling_set("k");
    let read = zones[0].meta().conflict_policy.read(&set);
    assert!(set.is_conflict() && !read.is_conflict());
    assert_eq!(read.siblings().len(), 1);
    assert!(
        set.siblings()
            .iter()
            .all(|sibling| read.context().covers(sibling.dot))
    );
}

/// Returns two zones in which a delete by the first zone has lost to a later put by the second.
fn zones_with_losing_delete() -> [TestZone; 2] {
    let mut zones = [TestZone::new(1), TestZone::new(2)];
    zones.iter_mut().for_each(TestZone::enable_lww);
    let level = FeatureLevel::AGREED_TIME;
    for zone in &mut zones {
        zone.apply(vec![Op::RaiseLevel { level }]);
    }
    zones[0].put("k", "first");
    zones[0].delete("k");
    zones[1].clock_ms = 5_000;
    zones[1].put("k", "second");
    replicate(&mut zones);
    zones
}

#[test]
fn value_condition_ignores_a_losing_delete() {
    let [mut zone, _] = zones_with_losing_delete();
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
    assert_eq!(zone.visible_values("k"), ["third"]);
}

#[test]
fn losing_delete_is_dropped_like_other_losers() {
    let [mut zone, _] = zones_with_losing_delete();
    let stable = zone.received().clone();
    assert_eq!(zone.meta().conflicts, 1);
    zone.run_loser_retention(900_000, &stable);
    zone.run_loser_retention(901_000, &stable);
    assert_eq!(
        (
            zone.meta().conflicts,
            zone.sibling_set("k").siblings().len()
        ),
        (0, 1)
    );
    assert_eq!(zone.visible_values("k"), ["second"]);
    zone.check();
}

#[test]
fn newest_version_is_visible_and_the_loser_survives_later_writes() {
    let mut zones = zones_in_conflict();
    assert_eq!(zones[0].visible_values("k"), ["second"]);
    assert_eq!(zones[1].visible_values("k"), ["second"]);
    zones[0].put("k", "third");
    replicate(&mut zones);
    assert_eq!(zones[1].visible_values("k"), ["third"]);
    assert_eq!(zones[1].values("k"), ["first", "third"]);
    assert_eq!(zones[1].meta().conflicts, 1);
    zones[1].check();
}

#[test]
fn write_gets_a_later_timestamp_than_the_version_it_replaces_despite_clock_skew() {
    let mut zones = zones_in_conflict();
    assert!(zones[0].clock_ms < 5_000);
    zones[0].put("k", "third");
    let written_at = zones[0].sibling_set("k").last_written_at().unwrap();
    assert!(written_at.wall_ms() >= 5_000);
    assert_eq!(zones[0].visible_values("k"), ["third"]);
    zones[0].put("other", "1");
    let written_at = zones[0].sibling_set("other").last_written_at().unwrap();
    assert!(
        written_at.wall_ms() < 5_000,
        "a wrong clock spreads no further"
    );
}

#[test]
fn loser_retention_starts_when_every_zone_has_the_winner() {
    let [mut zone, _] = zones_in_conflict();
    let stable = zone.received().clone();
    // The loser was written long ago, but its retention time does not start while a zone may be
    // missing the winner.
    zone.run_loser_retention(800_000, &VersionVector::new());
    zone.run_loser_retention(900_000, &stable);
    zone.run_loser_retention(900_999, &stable);
    assert_eq!(zone.values("k").len(), 2, "its time is to come");
    zone.run_loser_retention(901_000, &stable);
    assert_eq!(zone.values("k"), ["second"]);
    assert_eq!(zone.meta().conflicts, 0);
    zone.check();
}

#[test]
fn loser_retention_restarts_when_the_keyspace_switches_to_lww() {
    let [mut zone, _] = zones_in_conflict();
    let stable = zone.received().clone();
    zone.run_loser_retention(10_000, &stable);
    zone.agreed_ms = Some(20_000);
    zone.apply(vec![Op::SetConflictPolicy(ConflictPolicy::Siblings)]);
    zone.agreed_ms = Some(30_000);
    let policy = ConflictPolicy::Newest {
        keep_ms: RETENTION_MS,
    };
    zone.apply(vec![Op::SetConflictPolicy(policy)]);
    zone.run_loser_retention(30_999, &stable);
    assert_eq!(zone.values("k").len(), 2);
    zone.run_loser_retention(31_000, &stable);
    assert_eq!(zone.values("k"), ["second"]);
}

#[test]
fn oldest_loser_is_dropped_when_a_write_reaches_the_sibling_limit() {
    let mut zone = TestZone::new(1);
    zone.enable_lww();
    for number in 0..=SIBLINGS_MAX {
        let concurrent = WriteIntent::Context(CausalContext::new());
        zone.write_ok("k", value(&number.to_string()), concurrent);
    }
    let values = zone.values("k");
    assert_eq!(values.len(), SIBLINGS_MAX);
    assert_eq!(values.first().map(String::as_str), Some("1"));
    assert_eq!(zone.visible_values("k"), [SIBLINGS_MAX.to_string()]);
    zone.check();
}
