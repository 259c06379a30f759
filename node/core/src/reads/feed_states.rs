//! Builds the events that carry the states of their keys.
//!
//! Invariant: every change of what a read returns is followed by an event with a state that reflects it. A consumer that
//! stores each state therefore ends with the contents of its zone.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, Sibling, SiblingSet, Subkey, VersionVector, ZoneId, parent_key,
};

use super::feed_cursors::PageCursors;
use super::history::HistoryPage;
use crate::api::feed::FeedCursor;
use crate::api::feed_events::{EventsPage, EventsRequest, FeedEvent};
use crate::api::watch::WatchedChange;
use crate::error::Error;
use crate::shard::records::key_reader::LogicalKeyReader;
use crate::store::keys::{ConflictKey, successor};
use crate::store::meta::ShardMeta;

/// Collects one page of states.
pub(super) struct StatePage<'a> {
    reader: LogicalKeyReader<'a>,
    meta: &'a ShardMeta,
    request: &'a EventsRequest,
    cursors: PageCursors,
    events: Vec<FeedEvent>,
    bytes: usize,
    /// The current versions of the keys that the page has read.
    stored: BTreeMap<Bytes, SiblingSet>,
    /// The cause of the last event with the current state of each key.
    sent: BTreeMap<Bytes, Cause>,
}

/// The properties of a change that decide whether it needs an event of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Cause {
    is_field: bool,
    is_expiry: bool,
    is_repeat: bool,
}

impl<'a> StatePage<'a> {
    pub(super) const fn new(
        reader: LogicalKeyReader<'a>,
        meta: &'a ShardMeta,
        request: &'a EventsRequest,
        cursors: PageCursors,
    ) -> Self {
        Self {
            reader,
            meta,
            request,
            cursors,
            events: Vec::new(),
            bytes: 0,
            stored: BTreeMap::new(),
            sent: BTreeMap::new(),
        }
    }

    /// Returns the events for the entries of `page`, or for as many as fit.
    pub(super) fn of_history(mut self, page: HistoryPage) -> Result<EventsPage, Error> {
        let (mut through, mut more) = (page.through, page.more);
        let mut entries = page.entries.into_iter();
        while let Some((entry, cursor)) = entries.next() {
            self.add_change(entry.change, &cursor)?;
            if self.is_full() && entries.len() > 0 {
                (through, more) = (cursor, true);
                break;
            }
        }

        Ok(EventsPage {
            through: self.cursors.at(through),
            events: self.events,
            more,
            first_logged_ms: page.logged_ms.map(|(first, _)| first),
        })
    }

    /// Returns the states of the next conflicting keys from `from` on. The position in the history stays at `cursor`.
    pub(super) fn of_conflicts(
        mut self,
        from: &[u8],
        cursor: FeedCursor,
    ) -> Result<EventsPage, Error> {
        let (first, end) = ConflictKey::range(self.reader.prefix, from, None);
        let mut keys = Vec::new();
        self.reader.read.scan(&first, &end, &mut |stored, _| {
            keys.push(ConflictKey::user_key(stored).map(Bytes::copy_from_slice));
            if keys.len().saturating_as::<u64>() < self.request.limits.changes {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;

        self.cursors.pending.conflicts_from = None;
        for key in keys {
            let key = key?;
            self.cursors.pending.conflicts_from = Some(successor(&key).into());
            let key = key.slice_ref(parent_key(&key));
            if self.request.selection.covers(&key) && !self.stored.contains_key(&key) {
                self.add_conflict(key, &cursor)?;
            }
            if self.is_full() {
                break;
            }
        }

        let through = self.cursors.at(cursor);
        Ok(EventsPage {
            events: self.events,
            ..EventsPage::empty(through, true)
        })
    }

    const fn is_full(&self) -> bool {
        self.bytes > self.request.limits.bytes
    }

    fn add_conflict(&mut self, key: Bytes, cursor: &FeedCursor) -> Result<(), Error> {
        let stored = self.load(&key)?;
        let Some(newest) = stored.siblings().iter().max_by_key(|one| one.written_at) else {
            return Ok(());
        };
        let change = WatchedChange {
            number: 0,
            key,
            content: Content::Nothing,
            dot: newest.dot,
            written_at: newest.written_at,
            expires_at_ms: None,
            transaction: None,
            expired: false,
        };

        let state = self.expose(&stored);
        self.push(change, state, true, cursor);
        Ok(())
    }

    fn add_change(&mut self, mut change: WatchedChange, cursor: &FeedCursor) -> Result<(), Error> {
        let is_reported = self.cursors.pending.reported.covers(change.dot) && !change.expired;
        let cause = Cause {
            is_field: Subkey::parse(&change.key).is_some(),
            is_expiry: change.expired,
            is_repeat: is_reported || change.content == Content::Nothing,
        };
        change.key = change.key.slice_ref(parent_key(&change.key));

        // One operation can change many fields of a map, and then the key itself.
        let is_included = |last: &Cause| {
            (cause.is_field || (last.is_field && !change.content.is_live()))
                && (last.is_expiry, last.is_repeat) == (cause.is_expiry, cause.is_repeat)
        };
        if self.sent.get(&change.key).is_some_and(is_included) {
            return Ok(());
        }

        let stored = self.load(&change.key)?;
        let earlier = (!cause.is_field && !cause.is_repeat)
            .then(|| self.earlier_state(&change, &stored, cursor))
            .flatten();
        let state = if let Some(state) = earlier {
            self.sent.remove(&change.key);
            state
        } else {
            self.sent.insert(change.key.clone(), cause);
            self.expose(&stored)
        };
        self.push(change, state, cause.is_repeat, cursor);
        Ok(())
    }

    /// Returns the state that `change` has produced, if a later change has replaced it and it is known without the history
    /// of the key. That is the case if one log has ordered the writes. The later change then has an event of its own.
    fn earlier_state(
        &self,
        change: &WatchedChange,
        stored: &SiblingSet,
        cursor: &FeedCursor,
    ) -> Option<SiblingSet> {
        let is_current = |one: &Sibling| one.is_live() && one.dots().any(|dot| dot == change.dot);
        if change.expired || stored.is_conflict() || stored.siblings().iter().any(is_current) {
            return None;
        }

        let (writer, context) = (change.dot.incarnation, stored.context());
        let is_own = writer == self.meta.incarnation && cursor.position.change > cursor.arrived_at;
        let is_ordered = if context.is_empty() {
            is_own
        } else {
            let named = context.dots().iter().map(|dot| dot.incarnation);
            let mut writers = context.vector().iter().map(|(one, _)| one).chain(named);
            writers.all(|one| one == writer) || (is_own && writer.zone() == ZoneId::GLOBAL)
        };
        let is_last = stored.siblings().iter().any(|one| one.dot == change.dot);
        if !is_ordered || (is_last && !change.content.is_live()) {
            return None;
        }

        let targets = change.content.ttl_targets();
        let sibling = Sibling {
            dot: change.dot,
            ttl_change: None,
            content: targets.map_or_else(
                || change.content.clone(),
                |targets| Content::Value(targets.value.clone()),
            ),
            written_at: change.written_at,
            expires_at_ms: change.expires_at_ms,
            op_id: None,
            transaction: change.transaction,
        };
        let mut state = SiblingSet::new();
        state.apply(sibling, &CausalContext::new(), &VersionVector::new());
        Some(state)
    }

    fn load(&mut self, key: &Bytes) -> Result<SiblingSet, Error> {
        if let Some(stored) = self.stored.get(key) {
            return Ok(stored.clone());
        }

        let stored = self.reader.load(key)?;
        let contents = stored.siblings().iter().map(|one| one.content.size_bytes());
        self.bytes += contents.sum::<usize>();
        self.stored.insert(key.clone(), stored.clone());
        Ok(stored)
    }

    /// Returns the versions that a read returns, and records in the cursor that the watcher has them.
    fn expose(&mut self, stored: &SiblingSet) -> SiblingSet {
        self.cursors.expose(stored, self.meta);
        self.meta.conflict_policy.read(stored).into_owned()
    }

    fn push(
        &mut self,
        change: WatchedChange,
        state: SiblingSet,
        is_repeat: bool,
        cursor: &FeedCursor,
    ) {
        let has_survived = change.expired && state.has_live();
        let event = FeedEvent {
            change: WatchedChange {
                content: Content::Nothing,
                expired: change.expired && !has_survived,
                ..change
            },
            is_repeat: is_repeat || has_survived,
            state: Some(state),
            after: self.cursors.at(cursor.clone()),
        };
        self.bytes += event.size_bytes();
        self.events.push(event);
    }
}
