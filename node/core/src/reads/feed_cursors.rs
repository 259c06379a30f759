//! Converts a watcher's cursor to the group that serves its page, and the page's cursors back.

use meridian_causal::{Incarnation, SiblingSet, VersionVector};

use super::history::History;
use crate::api::feed::FeedCursor;
use crate::api::feed_events::{EventsRequest, PendingStates, WatchCursor};
use crate::api::omitted_writers::{OMITTED_WRITERS_MAX, OmittedWriters};
use crate::error::Error;
use crate::shard::replication::ALL_WRITES;
use crate::store::meta::ShardMeta;

/// A digest is about as large as one named writer.
const OMITTED_WRITERS_MIN: usize = 2;

/// The parts of a watcher's cursor that the history does not advance, while one page is read.
pub(super) struct PageCursors {
    omitted: VersionVector,
    summary: Option<OmittedWriters>,
    hides_losers: Option<bool>,
    pub(super) pending: PendingStates,
    /// The time up to which no version in a state of this page expires.
    live_until_ms: u64,
}

impl PageCursors {
    /// Returns the start of the page in `history`, or `None` if the watcher would miss a change or has seen a lost write.
    pub(super) fn open(
        history: &History<'_>,
        meta: &ShardMeta,
        request: &EventsRequest,
    ) -> Result<Option<(Self, FeedCursor)>, Error> {
        let mut after = request.after.clone();
        let Some(mut omitted) = find_omitted(&after, meta) else {
            return Ok(None);
        };
        if !request.wants_states {
            let reported = std::mem::take(&mut after.pending).reported;
            add_writes(&mut after.feed, &reported);
        }
        if history.has_lost(&after.seen(), &request.finished) {
            return Ok(None);
        }
        add_writes(&mut after.feed, &omitted);
        let Some(mut start) = history.adopt(after.feed)? else {
            return Ok(None);
        };

        let mut pending = after.pending;
        let hides_losers = request.wants_states.then(|| meta.conflict_policy.is_lww());
        if let Some(delivered) = start.delivered.as_mut() {
            // The states of this group undo the writes that it lacks, so the watcher needs those again.
            if request.wants_states {
                pending.reported.join(delivered);
                delivered.meet(&meta.received);
            }
            // A sealed group receives the writes of a successor, which the catalog may not have yet.
            if request.may_omit && !meta.is_sealed() {
                omit_passed(&mut omitted, delivered, &request.finished, meta);
            }
        }
        if request.wants_states
            && after.hides_losers.is_some()
            && after.hides_losers != hides_losers
        {
            pending.conflicts_from = Some(bytes::Bytes::new());
        } else if after.hides_losers.is_none() && meta.lww_since_ms == 0 {
            // No scan can have used another policy.
            pending.conflicts_from = None;
        }

        let cursors = Self {
            summary: (!omitted.is_empty()).then(|| OmittedWriters::of(&omitted)),
            omitted,
            hides_losers,
            pending,
            live_until_ms: u64::MAX,
        };
        Ok(Some((cursors, start)))
    }

    /// Records that the watcher receives `state`, which may be ahead of its cursor.
    pub(super) fn expose(&mut self, state: &SiblingSet, meta: &ShardMeta) {
        // A context can also name writes that have not arrived, and that the state does not reflect.
        let context = state.context();
        let named = context
            .dots()
            .iter()
            .map(|dot| (dot.incarnation, dot.counter));
        for (writer, counter) in context.vector().iter().chain(named) {
            let arrived = counter.min(meta.received.get(writer));
            if arrived > 0 {
                self.pending.exposed.advance(writer, arrived);
            }
        }

        for sibling in state.siblings() {
            let dot = sibling.dot;
            self.pending.exposed.advance(dot.incarnation, dot.counter);
            if let Some(at_ms) = sibling.expires_at_ms.filter(|_| sibling.is_live()) {
                self.live_until_ms = self.live_until_ms.min(at_ms.saturating_sub(1));
            }
        }
    }

    /// Returns the watcher's cursor at `feed`.
    pub(super) fn at(&self, mut feed: FeedCursor) -> WatchCursor {
        feed.expired_ms = feed.expired_ms.min(self.live_until_ms);
        let beyond = |writes: &VersionVector| {
            let passed = |writer| {
                feed.delivered
                    .as_ref()
                    .map_or(0, |passed| passed.get(writer))
            };
            writes
                .iter()
                .filter(|(writer, counter)| *counter > passed(*writer))
                .collect()
        };
        let pending = PendingStates {
            reported: beyond(&self.pending.reported),
            exposed: beyond(&self.pending.exposed),
            conflicts_from: self.pending.conflicts_from.clone(),
        };

        if let Some(delivered) = feed.delivered.as_mut() {
            for (writer, _) in self.omitted.iter() {
                delivered.remove(writer);
            }
        }
        WatchCursor {
            feed,
            omitted: self.summary,
            hides_losers: self.hides_losers,
            pending,
        }
    }
}

fn add_writes(cursor: &mut FeedCursor, writes: &VersionVector) {
    if let Some(delivered) = cursor.delivered.as_mut() {
        delivered.join(writes);
    }
}

/// Returns the writes that `cursor` omits, unless this group has other writes of those writers.
fn find_omitted(cursor: &WatchCursor, meta: &ShardMeta) -> Option<VersionVector> {
    let Some((summary, named)) = cursor.omitted.zip(cursor.feed.delivered.as_ref()) else {
        return Some(VersionVector::new());
    };
    let unnamed = meta
        .received
        .iter()
        .filter(|(writer, _)| named.get(*writer) == 0);
    let found = summary.find(&unnamed.collect())?;

    // A retirement replaces the counters of its zone.
    let is_retired = |(writer, counter): (Incarnation, u64)| {
        counter >= ALL_WRITES || meta.is_zone_fenced(writer.zone())
    };
    (OmittedWriters::of(&found) == summary || found.iter().any(is_retired)).then_some(found)
}

/// Adds the `finished` writers of which the watcher has passed every write.
fn omit_passed(
    omitted: &mut VersionVector,
    delivered: &VersionVector,
    finished: &[Incarnation],
    meta: &ShardMeta,
) {
    let passed = finished
        .iter()
        .map(|writer| (*writer, delivered.get(*writer)));
    let passed: VersionVector = passed
        .filter(|(writer, counter)| *counter > 0 && *counter == meta.received.get(*writer))
        .take(OMITTED_WRITERS_MAX.saturating_sub(omitted.len()))
        .collect();
    if omitted.len() + passed.len() >= OMITTED_WRITERS_MIN {
        omitted.join(&passed);
    }
}
