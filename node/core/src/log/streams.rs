//! Recognizes the records that the engine's journal keeps out of its tables.

use crate::store::keys::RecordKind;

/// Returns whether `key` is that of a record that is appended with an increasing number, and deleted
/// soon afterwards.
pub fn is_stream_key(key: &[u8]) -> bool {
    let kind = key.first().and_then(|kind| RecordKind::from_number(*kind));
    matches!(
        kind,
        Some(RecordKind::Outbox | RecordKind::RaftEntry | RecordKind::StagedPage)
    )
}
