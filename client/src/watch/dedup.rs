//! Filters out watch events that the initial scan of `Keyspace::follow` has already delivered.
//!
//! A change made during the scan can appear both in the scan's result and in the watch. Each write
//! has an id (dot), which consists of a writer id (incarnation) and a sequence number. One writer's
//! writes reach a zone in order, so a scanned entry includes all of that writer's earlier writes,
//! and their events are skipped. If this cannot be determined, the event and all later events for
//! the key are delivered.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;

use super::event::KeyChange;
use crate::values::entry::Entry;

/// Maximum lag assumed for a node. A write made up to this long before the watch started may still
/// be delivered as an event.
const NODE_LAG_MAX: Duration = Duration::from_secs(10);

/// The dots of the recently written entries that the initial scan delivered, by key. They identify
/// watch events that would repeat those writes. A key is removed when a later change to it is
/// delivered.
#[derive(Debug, Default)]
pub(super) struct WatchDedup(HashMap<Bytes, Vec<String>>);

impl WatchDedup {
    /// Remembers the dots of a scanned entry, if it is so recent that the watch may deliver the
    /// same writes again. `watch_age` is the time since the watch started.
    pub(super) fn record_entry(&mut self, entry: &Entry, watch_age: Duration) {
        let age_max = watch_age.saturating_add(NODE_LAG_MAX);
        let siblings = entry.siblings.iter();
        let recent = siblings.filter(|sibling| sibling.age <= age_max);
        let dots = recent.flat_map(|sibling| sibling.dots.iter().chain([&sibling.dot]));
        let dots: Vec<String> = dots.cloned().collect();
        if !dots.is_empty() {
            self.0.insert(entry.key.clone(), dots);
        }
    }

    /// Returns whether the event is already reflected in the entry that the initial scan delivered
    /// for its key.
    pub(super) fn is_duplicate(&mut self, change: &KeyChange) -> bool {
        let event = &change.event;
        let Some(dots) = self.0.get(&event.key) else {
            return false;
        };
        let is_scanned = |dot: &str| dots.iter().any(|scanned| is_at_or_before(dot, scanned));
        // The dot of an expiry is that of its version, and the dot of a map does not cover all its fields.
        let is_duplicate = change.state.as_ref().is_some_and(|state| {
            state.found
                && state.map.is_none()
                && state.collection.is_none()
                && state
                    .siblings
                    .iter()
                    .all(|sibling| is_scanned(&sibling.dot))
        }) && !(event.expired || change.is_repeat)
            && is_scanned(&event.dot);
        if !is_duplicate {
            self.0.remove(&event.key);
        }
        is_duplicate
    }
}

/// Returns whether the write id `dot` equals `other` or is an earlier write of the same writer.
/// Both have the form `WRITER:NUMBER`, where the writer is an incarnation.
fn is_at_or_before(dot: &str, other: &str) -> bool {
    let parts = |dot: &str| {
        let (incarnation, number) = dot.rsplit_once(':')?;
        Some((incarnation.to_owned(), number.parse::<u64>().ok()?))
    };
    match (parts(dot), parts(other)) {
        (Some((actor, number)), Some((other_actor, other_number))) => {
            actor == other_actor && number <= other_number
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::kv::v1 as wire;

    use super::*;

    fn dot(text: &str) -> wire::Dot {
        wire::Dot {
            text: text.to_owned(),
            ..wire::Dot::default()
        }
    }

    fn entry(text: &str, age_ms: u64) -> Entry {
        let sibling = wire::Sibling {
            dot: Some(dot(text)),
            age_ms,
            ..wire::Sibling::default()
        };
        let get = wire::GetResponse {
            found: true,
            siblings: vec![sibling],
            ..wire::GetResponse::default()
        };
        Entry::from_wire("k".into(), get)
    }

    fn event(text: &str, expired: bool) -> KeyChange {
        let event = wire::WatchEvent {
            key: "k".into(),
            dot: Some(dot(text)),
            expired,
            ..wire::WatchEvent::default()
        };
        KeyChange {
            event: event.into(),
            state: Some(entry(text, 0)),
            is_repeat: false,
            is_complete: true,
        }
    }

    /// Returns which of the events are skipped as duplicates after the scan has delivered an entry
    /// with the write id `a.1:5`.
    fn duplicate_flags<const N: usize>(events: [KeyChange; N]) -> [bool; N] {
        let mut dedup = WatchDedup::default();
        dedup.record_entry(&entry("a.1:5", 0), Duration::ZERO);
        events.map(|event| dedup.is_duplicate(&event))
    }

    #[test]
    fn events_covered_by_an_entry_are_skipped_until_a_later_event() {
        let events = ["a.1:4", "a.1:5", "a.1:6", "a.1:5"].map(|dot| event(dot, false));
        assert_eq!(duplicate_flags(events), [true, true, false, false]);
    }

    #[test]
    fn all_events_are_delivered_after_one_from_another_incarnation() {
        let events = ["b.2:1", "a.1:5"].map(|dot| event(dot, false));
        assert_eq!(duplicate_flags(events), [false, false]);
    }

    #[test]
    fn expiry_is_delivered_although_it_has_the_dot_of_the_entry() {
        assert_eq!(duplicate_flags([event("a.1:5", true)]), [false]);
    }

    #[test]
    fn entries_written_long_before_the_watch_are_not_recorded() {
        let mut dedup = WatchDedup::default();
        dedup.record_entry(&entry("a.1:5", 60_000), Duration::from_secs(1));
        assert!(dedup.0.is_empty());
    }

    #[test]
    fn malformed_or_later_dot_is_never_treated_as_earlier() {
        for (dot, other) in [
            ("", ""),
            ("a.1", "a.1"),
            ("a.1:x", "a.1:x"),
            ("a.1:6", "a.1:5"),
        ] {
            assert!(!is_at_or_before(dot, other), "{dot} {other}");
        }
    }
}
