//! Turns the pages of a watch into messages, and tracks the position that its client has been sent.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use meridian_core::api::feed_events::{FeedEvent, WatchCursor};
use meridian_core::ids::ShardId;
use meridian_core::reads::feed_position::FeedPosition;
use meridian_proto::kv::v1 as kv;
use prost::Message as _;
use tokio::time::Instant;

use super::queue::EventSender;
use crate::api_error::ApiError;
use crate::convert::request_scope::RequestScope;
use crate::convert::revision_parts::RevisionParts;
use crate::limits::{PAGE_BYTES_MAX, WATCH_ADVANCE_INTERVAL, WATCH_PROGRESS_INTERVAL};
use crate::service::size_limit::{ENVELOPE_BYTES, PageBudget};

/// The sending side of one watch.
pub(super) struct MessageWriter {
    pub(super) sender: EventSender,
    served_by: kv::ServedBy,
    /// Its cursors change only through [`Self::advance`] and [`Self::move_to`].
    pub(super) position: FeedPosition,
    revision: RevisionParts,
    sends_parts: bool,
    sent_at: Instant,
    /// For each shard that has more changes, the time at which the zone logged its last page.
    pub(super) pending_since_ms: BTreeMap<ShardId, u64>,
}

impl MessageWriter {
    pub(super) fn new(
        sender: EventSender,
        served_by: kv::ServedBy,
        scope: &RequestScope<'_>,
        position: FeedPosition,
        sends_parts: bool,
    ) -> Self {
        Self {
            sender,
            served_by,
            revision: RevisionParts::new(scope, &position),
            position,
            sends_parts,
            sent_at: Instant::now(),
            pending_since_ms: BTreeMap::new(),
        }
    }

    /// Continues at `position`, in the keyspace of `scope`.
    pub(super) fn move_to(&mut self, scope: &RequestScope<'_>, position: FeedPosition) {
        self.revision = RevisionParts::new(scope, &position);
        self.position = position;
        self.pending_since_ms.clear();
    }

    pub(super) fn advance(
        &mut self,
        scope: &RequestScope<'_>,
        shard: ShardId,
        cursor: WatchCursor,
    ) {
        if self.position.cursors.get(&shard) != Some(&cursor) {
            self.revision.update(scope, shard, &cursor);
            self.position.cursors.insert(shard, cursor);
        }
    }

    /// Advances the watch past `event`, and returns it with the revision that follows it.
    pub(super) fn pass(
        &mut self,
        scope: &RequestScope<'_>,
        shard: ShardId,
        event: FeedEvent,
    ) -> kv::WatchEvent {
        self.advance(scope, shard, event.after);
        let (revision, revision_parts) = self.take_revision(scope);
        kv::WatchEvent {
            revision,
            revision_parts,
            repeated: event.is_repeat,
            ..scope.watch_event(event.change, event.state.as_ref())
        }
    }

    pub(super) fn oldest_pending_ms(&self) -> Option<u64> {
        self.pending_since_ms.values().copied().min()
    }

    /// Returns the time until the client needs a message, even one without events.
    pub(super) fn time_to_progress(&self) -> Duration {
        let interval = if self.revision.has_changed() {
            WATCH_ADVANCE_INTERVAL
        } else {
            WATCH_PROGRESS_INTERVAL
        };
        interval.saturating_sub(self.sent_at.elapsed())
    }

    /// Sends the current revision if that is due, unless the client has messages left to read.
    pub(super) async fn send_progress(&mut self, scope: &RequestScope<'_>) -> Result<(), ApiError> {
        if !self.time_to_progress().is_zero() {
            return Ok(());
        }
        self.sent_at = Instant::now();
        if self.sender.has_room() {
            self.send_events(scope, Vec::new()).await?;
        }
        Ok(())
    }

    /// Sends a message without events that repeats the revision from which the client has resumed.
    pub(super) async fn send_start(&self, from: Bytes) -> Result<(), ApiError> {
        self.sender.send(self.message(Vec::new(), from)).await
    }

    pub(super) async fn send_events(
        &mut self,
        scope: &RequestScope<'_>,
        events: Vec<kv::WatchEvent>,
    ) -> Result<(), ApiError> {
        let mut batches = split_into_batches(events);
        let last = batches.pop().unwrap_or_default();
        for batch in batches {
            let through = batch.last().map(|event| event.revision.clone());
            let message = self.message(batch, through.unwrap_or_default());
            self.sender.send(message).await?;
        }

        let (revision, revision_parts) = self.take_revision(scope);
        let message = kv::WatchResponse {
            revision_parts,
            ..self.message(last, revision)
        };
        self.sent_at = Instant::now();
        self.sender.send(message).await
    }

    fn take_revision(&mut self, scope: &RequestScope<'_>) -> (Bytes, Vec<kv::RevisionPart>) {
        if self.sends_parts {
            (
                Bytes::new(),
                self.revision.take_changed(scope, &self.position),
            )
        } else {
            (self.revision.whole(scope, &self.position), Vec::new())
        }
    }

    fn message(&self, events: Vec<kv::WatchEvent>, revision: Bytes) -> kv::WatchResponse {
        kv::WatchResponse {
            events,
            revision,
            revision_parts: Vec::new(),
            served_by: Some(self.served_by.clone()),
            pending_since_ms: self.oldest_pending_ms().unwrap_or(0),
        }
    }
}

/// Splits `events`, in order, into batches that each fit in one message. Always returns at least
/// one batch.
fn split_into_batches(events: Vec<kv::WatchEvent>) -> Vec<Vec<kv::WatchEvent>> {
    let (mut batches, mut batch) = (Vec::new(), Vec::new());
    let new_budget = || PageBudget::new(PAGE_BYTES_MAX, ENVELOPE_BYTES);
    let mut budget = new_budget();
    for event in events {
        let bytes = event.encoded_len();
        if !budget.try_add(bytes) {
            batches.push(std::mem::take(&mut batch));
            budget = new_budget();
            budget.try_add(bytes);
        }
        batch.push(event);
    }
    batches.push(batch);
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_split_in_order_into_messages_within_the_size_limit() {
        let event = |n: usize| kv::WatchEvent {
            key: vec![0; n].into(),
            value: vec![0; 1 << 20].into(),
            ..kv::WatchEvent::default()
        };
        let batches = split_into_batches((1..=7).map(event).collect());
        let keys =
            |batch: &Vec<kv::WatchEvent>| batch.iter().map(|event| event.key.len()).collect();
        let keys: Vec<Vec<usize>> = batches.iter().map(keys).collect();
        assert_eq!(keys, [vec![1, 2], vec![3, 4], vec![5, 6], vec![7]]);
        assert_eq!(super::split_into_batches(Vec::new()), [Vec::new()]);
    }
}
