//! The log of faults and cluster changes that this node has observed.

use std::collections::VecDeque;

use meridian_core::catalog::Catalog;
use meridian_proto::peer::v1::Event;

use crate::limits::HISTORY_EVENTS_MAX;

/// Two events with the same description are merged if the gap between them is at most this long.
/// This covers brief interruptions, and nodes that observe an event at slightly different times.
const TOGETHER_MS: u64 = 2_000;

/// A bounded list of events. When it is full, the oldest event is dropped.
#[derive(Debug, Default)]
pub(crate) struct Events(VecDeque<Event>);

impl Events {
    pub(crate) fn are_one(one: &Event, other: &Event) -> bool {
        let meets =
            |one: &Event, other: &Event| one.from_ms <= other.to_ms.saturating_add(TOGETHER_MS);
        one.what == other.what && meets(one, other) && meets(other, one)
    }

    /// Returns the text that the console displays for an event. `Event::what` itself must not
    /// change between releases, because [`Self::is_same_event`] compares it across nodes.
    pub(crate) fn label(event: &Event) -> String {
        const ENDINGS: [(&str, &str); 7] = [
            ("is not heard", "is not reachable"),
            ("has no room for puts", "is low on disk space"),
            ("is added", "was added"),
            ("is removed", "was removed"),
            ("begins to drain", "started draining"),
            ("takes part again", "is back in service"),
            ("is altered", "was altered"),
        ];
        let label = ENDINGS.iter().find_map(|(ending, shown)| {
            let subject = event.what.strip_suffix(ending)?;
            Some(format!("{subject}{shown}"))
        });
        label.unwrap_or_else(|| event.what.clone())
    }

    /// Records an event. An ongoing event is reported repeatedly, and each report updates the end
    /// time of the existing entry.
    pub(crate) fn note(&mut self, event: Event) {
        if let Some(known) = self.0.iter_mut().find(|known| Self::are_one(known, &event)) {
            known.to_ms = event.to_ms;
            return;
        }
        if self.0.len() == HISTORY_EVENTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(event);
    }

    pub(crate) fn note_changes(&mut self, before: &Catalog, after: &Catalog, now_ms: u64) {
        for what in members(before, after).chain(modes(before, after)) {
            self.note(Event {
                what,
                from_ms: now_ms,
                to_ms: now_ms,
                ..Event::default()
            });
        }
    }

    pub(super) fn all(&self) -> Vec<Event> {
        self.0.iter().cloned().collect()
    }
}

fn members<'a>(before: &'a Catalog, after: &'a Catalog) -> impl Iterator<Item = String> {
    before
        .nodes
        .iter()
        .chain(&after.nodes)
        .filter_map(|(id, node)| {
            let drains = |catalog: &Catalog| {
                catalog
                    .nodes
                    .contains_key(id)
                    .then(|| catalog.members.draining.contains(id))
            };
            let what = match (drains(before), drains(after)) {
                (None, _) => "is added",
                (_, None) => "is removed",
                (Some(false), Some(true)) => "begins to drain",
                (Some(true), Some(false)) => "takes part again",
                _ => return None,
            };
            Some(format!("{} {what}", node.name))
        })
}

fn modes(before: &Catalog, after: &Catalog) -> impl Iterator<Item = String> {
    let altered = after.open_keyspaces().filter(|now| {
        before
            .keyspace_named(&now.name)
            .is_some_and(|was| was.policy != now.policy)
    });
    altered.map(|keyspace| format!("{} is altered", keyspace.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_lasts_is_one_event_and_what_comes_again_another() {
        let mut events = Events::default();
        for (from_ms, to_ms) in [(0, 5_000), (0, 6_000), (20_000, 25_000)] {
            events.note(Event {
                from_ms,
                to_ms,
                ..Event::default()
            });
        }
        let spans: Vec<_> = events
            .all()
            .iter()
            .map(|one| (one.from_ms, one.to_ms))
            .collect();
        assert_eq!(spans, [(0, 6_000), (20_000, 25_000)]);
    }
}
