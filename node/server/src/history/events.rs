//! The log of faults and cluster changes that this node has observed.

use std::collections::VecDeque;

use meridian_core::catalog::Catalog;
use meridian_proto::peer::v1::Event;

use crate::limits::HISTORY_EVENTS_MAX;

/// Two events with the same description are merged if the gap between them is at most this long.
/// This covers brief interruptions, and nodes that observe an event at slightly different times.
const MERGE_GAP_MS: u64 = 2_000;

/// A bounded list of recent faults and cluster changes. When it is full, the oldest event is
/// dropped.
#[derive(Debug, Default)]
pub(crate) struct EventLog(VecDeque<Event>);

impl EventLog {
    pub(crate) fn is_same_event(left: &Event, right: &Event) -> bool {
        let starts_before_end =
            |left: &Event, right: &Event| left.from_ms <= right.to_ms.saturating_add(MERGE_GAP_MS);
        left.what == right.what && starts_before_end(left, right) && starts_before_end(right, left)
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
        let label = ENDINGS.iter().find_map(|(ending, display)| {
            let subject = event.what.strip_suffix(ending)?;
            Some(format!("{subject}{display}"))
        });
        label.unwrap_or_else(|| event.what.clone())
    }

    /// Records an event. An ongoing event is reported repeatedly, and each report updates the end
    /// time of the existing entry.
    pub(crate) fn record(&mut self, event: Event) {
        if let Some(existing) = self
            .0
            .iter_mut()
            .find(|existing| Self::is_same_event(existing, &event))
        {
            existing.to_ms = event.to_ms;
            return;
        }
        if self.0.len() == HISTORY_EVENTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(event);
    }

    pub(crate) fn record_changes(&mut self, before: &Catalog, after: &Catalog, now_ms: u64) {
        for what in membership_changes(before, after).chain(policy_changes(before, after)) {
            self.record(Event {
                what,
                from_ms: now_ms,
                to_ms: now_ms,
                ..Event::default()
            });
        }
    }

    pub(crate) fn to_vec(&self) -> Vec<Event> {
        self.0.iter().cloned().collect()
    }
}

fn membership_changes<'a>(before: &'a Catalog, after: &'a Catalog) -> impl Iterator<Item = String> {
    before
        .nodes
        .iter()
        .chain(&after.nodes)
        .filter_map(|(id, node)| {
            let is_draining = |catalog: &Catalog| {
                catalog
                    .nodes
                    .contains_key(id)
                    .then(|| catalog.members.draining.contains(id))
            };
            let change = match (is_draining(before), is_draining(after)) {
                (None, _) => "is added",
                (_, None) => "is removed",
                (Some(false), Some(true)) => "begins to drain",
                (Some(true), Some(false)) => "takes part again",
                _ if after.is_dead(*id) && !before.is_dead(*id) => "was marked as dead",
                _ if before.is_dead(*id) && !after.is_dead(*id) => "takes part again",
                _ => return None,
            };
            Some(format!("{} {change}", node.name))
        })
}

fn policy_changes(before: &Catalog, after: &Catalog) -> impl Iterator<Item = String> {
    let altered = after.open_keyspaces().filter(|current| {
        before
            .keyspace_named(&current.name)
            .is_some_and(|previous| previous.policy != current.policy)
    });
    altered.map(|keyspace| format!("{} is altered", keyspace.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ongoing_event_is_merged_and_a_later_recurrence_is_separate() {
        let mut events = EventLog::default();
        for (from_ms, to_ms) in [(0, 5_000), (0, 6_000), (20_000, 25_000)] {
            events.record(Event {
                from_ms,
                to_ms,
                ..Event::default()
            });
        }
        let spans: Vec<_> = events
            .to_vec()
            .iter()
            .map(|event| (event.from_ms, event.to_ms))
            .collect();
        assert_eq!(spans, [(0, 6_000), (20_000, 25_000)]);
    }
}
