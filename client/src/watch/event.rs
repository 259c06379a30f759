//! The events that a watch delivers.

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;

use crate::values::entry::Entry;
use crate::values::results::ServedBy;
use crate::values::tokens_and_op_ids::Revision;

/// One change to one key: a put, a delete or an expiry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchEvent {
    /// The key that changed.
    pub key: Bytes,
    /// The value that was written, or `None` if the key was deleted or expired.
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

/// An item of the stream that [`Keyspace::follow`](crate::Keyspace::follow) returns.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Followed {
    /// An existing key. All existing keys are delivered first, in key order.
    Entry(Entry),
    /// Marks the end of the existing keys. The following items are changes.
    Ready,
    /// A put, a delete or an expiry.
    Change(WatchEvent),
    /// Signals that changes were missed because the zone no longer retains them. Discard all
    /// earlier items: every entry is delivered again.
    Reset,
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
