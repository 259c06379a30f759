//! Filters out watch events that the initial scan of `follow` has already delivered.
//!
//! A change made during the scan can appear both in its entry and in the watch. The dots of one
//! incarnation reach a zone in order, so an entry with such a dot includes all earlier ones, and
//! their events are skipped. If this cannot be determined, the event and all later events for the
//! key are delivered. The last item for a key is therefore always the last write that reached the
//! zone.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;

use super::event::WatchEvent;
use crate::entry::Entry;

/// Maximum lag assumed for a node. A write made up to this long before the watch started may still
/// be delivered as an event.
const BEHIND_MAX: Duration = Duration::from_secs(10);

/// The dots of recently written entries, by key. A key is removed when a later change to it is
/// delivered.
#[derive(Debug, Default)]
pub(super) struct Shown(HashMap<Bytes, Vec<String>>);

impl Shown {
    /// Records the dots of an entry that the watch may deliver again. `watch_age` is the time since
    /// the watch started.
    pub(super) fn note(&mut self, entry: &Entry, watched: Duration) {
        let since = watched.saturating_add(BEHIND_MAX);
        let siblings = entry.siblings.iter();
        let young = siblings.filter(|sibling| sibling.age <= since);
        let dots = young.flat_map(|sibling| sibling.dots.iter().chain([&sibling.dot]));
        let dots: Vec<String> = dots.cloned().collect();
        if !dots.is_empty() {
            self.0.insert(entry.key.clone(), dots);
        }
    }

    /// Returns whether the event is already included in the entry that was delivered for its key.
    pub(super) fn holds(&mut self, event: &WatchEvent) -> bool {
        let Some(dots) = self.0.get(&event.key) else {
            return false;
        };
        // An expiry event carries the dot of the version that expired, so it must not be treated as
        // a duplicate of that version.
        let holds = !event.expired && dots.iter().any(|dot| is_no_later(&event.dot, dot));
        if !holds {
            self.0.remove(&event.key);
        }
        holds
    }
}

/// Returns whether `dot`, of the form `INCARNATION:NUMBER`, equals `other` or precedes it in the
/// same incarnation.
fn is_no_later(dot: &str, other: &str) -> bool {
    let parts = |dot: &str| {
        let (incarnation, number) = dot.rsplit_once(':')?;
        Some((incarnation.to_owned(), number.parse::<u64>().ok()?))
    };
    match (parts(dot), parts(other)) {
        (Some((one, number)), Some((same, newer))) => one == same && number <= newer,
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
            siblings: vec![sibling],
            ..wire::GetResponse::default()
        };
        Entry::from_wire("k".into(), get)
    }

    fn event(text: &str, expired: bool) -> WatchEvent {
        WatchEvent::from(wire::WatchEvent {
            key: "k".into(),
            dot: Some(dot(text)),
            expired,
            ..wire::WatchEvent::default()
        })
    }

    /// Returns which of the events are skipped after an entry with the dot `a.1:5`.
    fn left_out<const N: usize>(events: [WatchEvent; N]) -> [bool; N] {
        let mut shown = Shown::default();
        shown.note(&entry("a.1:5", 0), Duration::ZERO);
        events.map(|event| shown.holds(&event))
    }

    #[test]
    fn what_an_entry_holds_is_left_out_until_something_later_comes() {
        let events = ["a.1:4", "a.1:5", "a.1:6", "a.1:5"].map(|dot| event(dot, false));
        assert_eq!(left_out(events), [true, true, false, false]);
    }

    #[test]
    fn after_a_change_of_another_incarnation_everything_is_shown() {
        let events = ["b.2:1", "a.1:5"].map(|dot| event(dot, false));
        assert_eq!(left_out(events), [false, false]);
    }

    #[test]
    fn the_end_of_a_version_is_shown_though_it_bears_its_dot() {
        assert_eq!(left_out([event("a.1:5", true)]), [false]);
    }

    #[test]
    fn what_was_written_long_before_the_watch_is_not_kept_in_memory() {
        let mut shown = Shown::default();
        shown.note(&entry("a.1:5", 60_000), Duration::from_secs(1));
        assert!(shown.0.is_empty());
    }

    #[test]
    fn a_dot_of_another_form_is_never_taken_for_an_earlier_one() {
        for (dot, other) in [
            ("", ""),
            ("a.1", "a.1"),
            ("a.1:x", "a.1:x"),
            ("a.1:6", "a.1:5"),
        ] {
            assert!(!is_no_later(dot, other), "{dot} {other}");
        }
    }
}
