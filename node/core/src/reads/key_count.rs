//! Counts the keys of one shard without scanning them.
//!
//! A shard maintains the number of keys with a live version as it applies log entries. That number
//! is too high in two cases: a key has expired but the expiry is not logged yet, or
//! last-writer-wins applies and the key's newest sibling is a delete. Each case has an index, and
//! only the keys in those indexes are read.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::parent_key;
use meridian_storage::Read;

use crate::api::key_count::{CountKind, KeyCount};
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::error::Error;
use crate::limits::KEY_COUNT_ENTRIES_MAX;
use crate::shard::records::key_reader::LogicalKeyReader;
use crate::store::keys::{ConflictKey, ExpiryKey, ShardMetaKey, ShardPrefix};

pub(super) fn count_shard(
    read: &dyn Read,
    place: ShardPrefix,
    kind: &CountKind,
    expired_by_ms: Option<u64>,
) -> Result<KeyCount, Error> {
    match kind {
        CountKind::Keys(policy) => count_keys(read, place, *policy, expired_by_ms),
        CountKind::Expiries { from } => count_expiries(read, place, from, expired_by_ms),
    }
}

fn count_keys(
    read: &dyn Read,
    place: ShardPrefix,
    policy: ConflictPolicy,
    expired_by_ms: Option<u64>,
) -> Result<KeyCount, Error> {
    let Some(candidates) = possibly_hidden_keys(read, place, policy, expired_by_ms)? else {
        return Ok(KeyCount::NeedsScan);
    };
    let mut keys = ShardMetaKey::load_latest(read, place)?.map_or(0, |meta| meta.keys);
    for key in candidates {
        let is_counted = LogicalKeyReader::as_logged(read, place)
            .load_tolerant(&key)?
            .has_live();
        let unexpired = LogicalKeyReader {
            expire_at_ms: expired_by_ms,
            ..LogicalKeyReader::as_logged(read, place)
        }
        .load_tolerant(&key)?;
        let is_hidden = is_counted && !policy.read(&unexpired).has_live();
        keys = keys.saturating_sub(is_hidden.into());
    }
    Ok(KeyCount::Complete(keys))
}

/// Returns the keys that the shard counts as live but that reads may hide, or `None` if there are
/// too many to check.
fn possibly_hidden_keys(
    read: &dyn Read,
    place: ShardPrefix,
    policy: ConflictPolicy,
    expired_by_ms: Option<u64>,
) -> Result<Option<BTreeSet<Vec<u8>>>, Error> {
    let (mut due, mut conflicts) = (Vec::new(), Vec::new());
    if let Some(now_ms) = expired_by_ms {
        due = scan_index(read, ExpiryKey::due_range(place, now_ms))?;
    }
    if policy.is_lww() {
        conflicts = scan_index(read, ConflictKey::range(place, &[], None))?;
    }
    if due.len() + conflicts.len() > KEY_COUNT_ENTRIES_MAX {
        return Ok(None);
    }
    let due = due
        .iter()
        .map(|stored| Ok(parent_key(ExpiryKey::decode(stored)?.1)));
    let keys = due.chain(conflicts.iter().map(|stored| ConflictKey::user_key(stored)));
    keys.map(|key| Ok(Some(key?.to_vec()))).collect()
}

fn count_expiries(
    read: &dyn Read,
    place: ShardPrefix,
    from: &[u8],
    expired_by_ms: Option<u64>,
) -> Result<KeyCount, Error> {
    let (_, first) = ExpiryKey::due_range(place, expired_by_ms.unwrap_or(0));
    let (_, end) = ExpiryKey::due_range(place, u64::MAX);
    let mut found = scan_index(read, (first.max(from.to_vec()), end))?;
    let next = found
        .split_off(found.len().min(KEY_COUNT_ENTRIES_MAX))
        .pop();
    let count = found.len().saturating_as::<u64>();
    Ok(next.map_or(KeyCount::Complete(count), |next| {
        KeyCount::Page(count, next)
    }))
}

/// Returns the first storage keys of a range, up to `KEY_COUNT_ENTRIES_MAX + 1` so that the caller
/// can detect that more exist.
fn scan_index(read: &dyn Read, (from, to): (Vec<u8>, Vec<u8>)) -> Result<Vec<Bytes>, Error> {
    let mut found = Vec::new();
    read.scan(&from, &to, &mut |stored, _| {
        found.push(Bytes::copy_from_slice(stored));
        if found.len() > KEY_COUNT_ENTRIES_MAX {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    Ok(found)
}
