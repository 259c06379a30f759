//! The events that a watch delivers.

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;

use crate::values::entry::{Entry, has_all_members};
use crate::values::error::Error;
use crate::values::results::ServedBy;
use crate::values::revision::{Revision, RevisionChain};

/// One change to one key: a put, a delete or an expiry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchEvent {
    /// The key that changed.
    pub key: Bytes,
    /// The value that was written, or `None` if the key was deleted or expired. With [states](KeyChange::state), it is the
    /// newest value of the key, or `None` if it has none.
    pub value: Option<Bytes>,
    /// Whether this event reports that the value's TTL ran out, rather than a put or a delete.
    pub expired: bool,
    /// The unique id (dot) of the write. For an expiry, it is the id of the write whose value
    /// expired.
    pub dot: String,
    /// The zone in which the write was made.
    pub zone: String,
    /// The time of the write by the clock of its zone, in milliseconds since the Unix epoch.
    pub written_at_ms: u64,
    /// The id of the transaction that made the change, and the number of shards that it wrote to.
    /// `None` for a single write.
    pub transaction: Option<(u128, u32)>,
    /// The position from which to resume the watch after this
    /// event.
    pub revision: Revision,
}

/// A [`WatchEvent`] with everything that the node has sent about its key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyChange {
    /// The change.
    pub event: WatchEvent,
    /// In a watch [with states](crate::Watch::with_states), the result of reading the key after this change or a later one.
    pub state: Option<Entry>,
    /// Whether the change only corrects the state, and reports no new write or expiry.
    pub is_repeat: bool,
    /// False if the key is a map or a collection that is too large for one value. The value is then a description. Read
    /// the contents in pages.
    pub is_complete: bool,
}

/// A batch of changes, returned by [`Watch::next_changes`](crate::Watch::next_changes).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangeBatch {
    /// The changes in the batch. The list may be empty.
    pub changes: Vec<KeyChange>,
    /// The position from which to resume the watch after this batch.
    pub revision: Revision,
    /// The node that sent the batch.
    pub served_by: ServedBy,
}

/// An item of the stream that [`Keyspace::follow`](crate::Keyspace::follow) returns.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Followed {
    /// An existing key. All existing keys are delivered first, in key order. Later, it is the state of a key that one value
    /// cannot express: a conflict, or a [large collection](Entry::is_complete).
    Entry(Entry),
    /// Marks the end of the existing keys. The following items are changes.
    Ready,
    /// The value of a key after a put, a delete or an expiry.
    Change(WatchEvent),
    /// Signals that changes were missed, because the zone no longer retains them or the keyspace was restored. Discard all
    /// earlier items: every entry is delivered again.
    Reset,
    /// A change with the state of its key. Only [`Keyspace::follow_states`](crate::Keyspace::follow_states) delivers it.
    State(Box<KeyChange>),
}

/// A batch of changes, returned by [`Watch::next_batch`](crate::Watch::next_batch).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchBatch {
    /// The changes in the batch. The list may be empty.
    pub events: Vec<WatchEvent>,
    /// The position from which to resume the watch after this
    /// batch.
    pub revision: Revision,
    /// The node that sent the batch.
    pub served_by: ServedBy,
}

impl Followed {
    /// Converts a state to the item of [`Keyspace::follow`](crate::Keyspace::follow).
    pub(super) fn without_state(self) -> Self {
        let Self::State(change) = self else {
            return self;
        };
        match change.state {
            Some(entry) if entry.siblings.len() > 1 || !entry.is_complete() => Self::Entry(entry),
            Some(_) | None => Self::Change(change.event),
        }
    }
}

impl ChangeBatch {
    /// Converts a message of the stream whose last revision is `revision`.
    pub(super) fn from_wire(
        wire: wire::WatchResponse,
        mut revision: Revision,
        chain: &mut RevisionChain,
        wants_states: bool,
    ) -> Result<Self, Error> {
        let served_by = wire.served_by.unwrap_or_default();
        let mut changes = Vec::with_capacity(wire.events.len());
        for mut event in wire.events {
            let whole = std::mem::take(&mut event.revision);
            revision = chain
                .next(whole, &event.revision_parts)?
                .unwrap_or(revision);
            let mut change = KeyChange::from_wire(event, &served_by, wants_states);
            change.event.revision = revision.clone();
            changes.push(change);
        }

        Ok(Self {
            changes,
            revision: chain
                .next(wire.revision, &wire.revision_parts)?
                .unwrap_or(revision),
            served_by: served_by.into(),
        })
    }
}

impl KeyChange {
    fn from_wire(
        mut wire: wire::WatchEvent,
        served_by: &wire::ServedBy,
        wants_states: bool,
    ) -> Self {
        let is_complete = wire.map.as_ref().is_none_or(|map| map.extent.is_none())
            && wire.collection.as_ref().is_none_or(has_all_members);
        let state = wire
            .state
            .take()
            .or_else(|| wants_states.then(|| written_state(&wire)));
        let state = state.map(|mut get| {
            get.served_by = Some(served_by.clone());
            Entry::from_wire(wire.key.clone(), get)
        });

        let is_repeat = wire.repeated;
        let mut event = WatchEvent::from(wire);
        if let Some(state) = &state {
            let live = state.siblings.iter().filter(|sibling| !sibling.deleted);
            event.value = live
                .max_by_key(|one| one.written_at_ms)
                .map(|newest| newest.value.clone());
        }
        Self {
            event,
            is_complete: state.as_ref().map_or(is_complete, Entry::is_complete),
            state,
            is_repeat,
        }
    }
}

/// Returns the written version as the state of its key. A node of the previous release sends nothing else.
fn written_state(event: &wire::WatchEvent) -> wire::GetResponse {
    let sibling = || wire::Sibling {
        value: event.value.clone(),
        dot: event.dot.clone(),
        zone: event.zone.clone(),
        written_at_ms: event.written_at_ms,
        map: event.map.clone(),
        collection: event.collection.clone(),
        ..wire::Sibling::default()
    };
    wire::GetResponse {
        found: !event.deleted,
        siblings: (!event.deleted).then(sibling).into_iter().collect(),
        staleness_unknown: true,
        ..wire::GetResponse::default()
    }
}

impl From<ChangeBatch> for WatchBatch {
    fn from(batch: ChangeBatch) -> Self {
        Self {
            events: batch
                .changes
                .into_iter()
                .map(|change| change.event)
                .collect(),
            revision: batch.revision,
            served_by: batch.served_by,
        }
    }
}

impl From<wire::WatchResponse> for WatchBatch {
    fn from(wire: wire::WatchResponse) -> Self {
        Self {
            events: wire.events.into_iter().map(WatchEvent::from).collect(),
            revision: wire.revision.into(),
            served_by: wire.served_by.map(ServedBy::from).unwrap_or_default(),
        }
    }
}

impl From<wire::WatchEvent> for WatchEvent {
    fn from(wire: wire::WatchEvent) -> Self {
        let transaction = wire.transaction.and_then(|tag| {
            let id = <[u8; 16]>::try_from(tag.id.as_ref()).ok()?;
            Some((u128::from_be_bytes(id), tag.parts))
        });
        Self {
            key: wire.key,
            value: (!wire.deleted).then_some(wire.value),
            expired: wire.expired,
            dot: wire.dot.map(|dot| dot.text).unwrap_or_default(),
            zone: wire.zone,
            written_at_ms: wire.written_at_ms,
            transaction,
            revision: wire.revision.into(),
        }
    }
}
