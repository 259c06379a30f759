//! Compares what a watcher has received with the acknowledged writes, and its copy with the store.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{Dot, Incarnation};

use super::contents::{self, Contents};
use super::watcher::Watcher;
use super::writers::AcknowledgedWrite;
use crate::node::zone_id;
use crate::violation::{CheckerResult, Violation};

/// The counter that stands for all surviving writes of a retired zone.
const RETIRED_COUNTER: u64 = 1 << 48;

/// What has happened in a run.
pub(super) struct Facts<'a> {
    pub(super) now_ns: u64,
    pub(super) acknowledged: &'a [AcknowledgedWrite],
    /// The writes that a node outside the doomed zone has applied.
    pub(super) surviving: &'a BTreeSet<(Bytes, Dot)>,
    pub(super) lost_zone: Option<usize>,
    pub(super) zones: usize,
}

/// The index of each event of a watcher, by key, dot and whether it is an expiry.
type EventIndex<'a> = BTreeMap<(&'a Bytes, Dot, bool), usize>;

/// A failed check, and its reason.
type Finding = (&'static str, String);

impl Facts<'_> {
    pub(super) fn check(&self, number: usize, watcher: &Watcher) -> CheckerResult {
        let findings = index_events(watcher).and_then(|index| {
            self.check_order(&index)?;
            self.check_completeness(watcher, &index)
        });
        findings.map_err(|(check, reason)| {
            let details = vec![format!("{:?}", watcher.position)];
            Violation::new(check, self.now_ns, format!("watcher {number} {reason}"))
                .with_details(details)
        })
    }

    /// Checks that the watcher's copy has the `stored` contents, unless it reflects a write that only the lost zone has.
    pub(super) fn check_copy(
        &self,
        number: usize,
        watcher: &Watcher,
        stored: &Contents,
    ) -> CheckerResult {
        let copy = watcher
            .copy
            .as_ref()
            .filter(|_| !self.has_seen_lost(watcher));
        let Some(difference) = copy.and_then(|copy| contents::difference(copy, stored)) else {
            return Ok(());
        };
        let details = vec![format!("{:?}", watcher.position)];
        Err(Violation::new(
            "feed-contents",
            self.now_ns,
            format!("watcher {number} {difference}"),
        )
        .with_details(details))
    }

    /// Returns whether the watcher's cursor names a write that no surviving zone has applied. The surviving zones then reject
    /// it once they know that the write is lost.
    fn has_seen_lost(&self, watcher: &Watcher) -> bool {
        let is_lost = |(writer, counter): (Incarnation, u64)| {
            let survives =
                |(_, dot): &(Bytes, Dot)| dot.incarnation == writer && dot.counter >= counter;
            self.lost_zone.map(zone_id) == Some(writer.zone())
                && counter < RETIRED_COUNTER
                && !self.surviving.iter().any(survives)
        };
        let mut cursors = watcher
            .position
            .iter()
            .flat_map(|position| position.cursors.values());
        cursors.any(|cursor| cursor.seen().iter().any(is_lost))
    }

    fn is_lost(&self, key: &Bytes, dot: Dot) -> bool {
        self.lost_zone.map(zone_id) == Some(dot.incarnation.zone())
            && !self.surviving.contains(&(key.clone(), dot))
    }

    /// Checks that a write follows the last one that its zone had acknowledged for the key, and precedes its expiry.
    fn check_order(&self, index: &EventIndex<'_>) -> Result<(), Finding> {
        let mut previous = BTreeMap::new();
        for later in self
            .acknowledged
            .iter()
            .filter(|one| Some(one.write.zone) != self.lost_zone)
        {
            let key = &later.write.key;
            let position = |dot: Dot, is_expiry| index.get(&(key, dot, is_expiry));
            let earlier = previous.insert((key, later.write.zone), later);
            let earlier = earlier.filter(|earlier| earlier.acknowledged_ns < later.write.sent_ns);

            let events = [
                earlier.and_then(|earlier| position(earlier.dot, false)),
                position(later.dot, false),
                position(later.dot, true),
            ];
            if !events.into_iter().flatten().is_sorted() {
                return Err((
                    "feed-order",
                    format!("has the events around {later:?} in the order {events:?}"),
                ));
            }
        }
        Ok(())
    }

    /// Checks that the watcher has every surviving write and its expiry, unless all surviving zones report a gap. One may do
    /// so only to a watcher that has seen a lost write.
    fn check_completeness(&self, watcher: &Watcher, index: &EventIndex<'_>) -> Result<(), Finding> {
        let survivors = || (0..self.zones).filter(|zone| Some(*zone) != self.lost_zone);
        if let Some(zone) = survivors().find(|zone| watcher.gaps.contains(zone)) {
            if !self.has_seen_lost(watcher) {
                return Err(("feed-gap", format!("was rejected by zone {zone}")));
            }
            if survivors().all(|zone| watcher.gaps.contains(&zone)) {
                return Ok(());
            }
        }

        for one in self
            .acknowledged
            .iter()
            .filter(|one| !self.is_lost(&one.write.key, one.dot))
        {
            if !index.contains_key(&(&one.write.key, one.dot, false)) {
                return Err(("feed-skip", format!("lacks {one:?}")));
            }
            if one.write.has_ttl && !index.contains_key(&(&one.write.key, one.dot, true)) {
                return Err(("feed-skip", format!("lacks the expiry of {one:?}")));
            }
        }
        Ok(())
    }
}

/// Indexes the events, and checks that none is repeated. Only an expiry may be, if another group has logged it.
fn index_events(watcher: &Watcher) -> Result<EventIndex<'_>, Finding> {
    let mut index = EventIndex::new();
    for (position, event) in watcher.events.iter().enumerate() {
        let earlier = index.insert((&event.key, event.dot, event.is_expiry), position);
        let earlier = earlier.and_then(|earlier| watcher.events.get(earlier));
        if earlier.is_some_and(|earlier| {
            !event.is_expiry || (earlier.moves == event.moves && !earlier.is_inherited)
        }) {
            return Err(("feed-repeat", format!("has received {event:?} twice")));
        }
    }
    Ok(index)
}
