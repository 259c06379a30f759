//! Builds the events that a watcher receives. An event always describes a key, never a subkey (one
//! of the separate records that store a map's fields).
//!
//! All changes to a map's subkeys within one page become a single event, which contains the
//! complete map as of the time when the page is read. A client that stores the events therefore has
//! the current map, even if it does not support map fields.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Content, Subkey, parent_key};

use crate::api::watch::WatchedChange;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::error::Error;
use crate::shard::records::key_reader::LogicalKeyReader;

/// Converts changes to keys and to map fields (subkeys) into changes to whole keys only.
///
/// If the assembled maps exceed `bytes_max`, the result is truncated, and the second value is the
/// last change number that it covers.
pub(super) fn to_key_changes(
    changes: Vec<WatchedChange>,
    reader: LogicalKeyReader<'_>,
    policy: ConflictPolicy,
    bytes_max: usize,
) -> Result<(Vec<WatchedChange>, Option<u64>), Error> {
    let key_and_number =
        |change: &WatchedChange| (change.key.slice_ref(parent_key(&change.key)), change.number);
    let last: BTreeMap<Bytes, u64> = changes.iter().map(key_and_number).collect();
    let (mut events, mut map_bytes) = (Vec::with_capacity(changes.len()), 0);
    for change in changes {
        let is_subkey = Subkey::parse(&change.key).is_some();
        let is_last = last.get(parent_key(&change.key)) == Some(&change.number);
        if !is_subkey && (change.content.is_live() || !is_last) {
            events.push(change);
        } else if is_last && map_bytes > bytes_max {
            return Ok((events, Some(change.number.saturating_sub(1))));
        } else if is_last && let Some(change) = with_current_state(change, reader, policy)? {
            map_bytes += change.content.map().map_or(0, |_| change.size_bytes());
            events.push(change);
        }
    }
    Ok((events, None))
}

/// Rewrites a delete or a change to a map field to reflect the key's current state.
///
/// Map fields that a delete had not seen still exist, so the event then contains the map. Returns
/// `None` if a plain value is visible in place of the map, because that value has its own event.
fn with_current_state(
    change: WatchedChange,
    reader: LogicalKeyReader<'_>,
    policy: ConflictPolicy,
) -> Result<Option<WatchedChange>, Error> {
    let key = change.key.slice_ref(parent_key(&change.key));
    let set = reader.load(&key)?;
    let visible = policy.read(&set);
    let map = visible
        .siblings()
        .iter()
        .find(|sibling| sibling.content.map().is_some());
    let (content, expires_at_ms) = match map {
        Some(map) => (map.content.clone(), map.expires_at_ms),
        None if key == change.key => return Ok(Some(change)),
        None if visible.has_live() => return Ok(None),
        None => (Content::Tombstone, None),
    };
    let expired = change.expired && map.is_none();
    Ok(Some(WatchedChange {
        key,
        content,
        expires_at_ms,
        expired,
        ..change
    }))
}
