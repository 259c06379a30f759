//! Counts the keys of one shard without scanning them.
//!
//! A shard maintains the number of keys with a live version as it applies log entries. That number
//! is too high in two cases: a key has expired but the expiry is not logged yet, or
//! last-writer-wins applies and the key's newest sibling is a delete. Each case has an index, and
//! only the keys in those indexes are read.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::key_of;
use meridian_storage::Read;

use crate::api::count::{Count, Counted};
use crate::catalog::conflicts::Conflicts;
use crate::error::Error;
use crate::limits::COUNT_ENTRIES_MAX;
use crate::shard::whole::Whole;
use crate::store::keys::{ConflictKey, ExpiryKey, Place, ShardMetaKey};

pub(super) fn of(
    read: &dyn Read,
    place: Place,
    counted: &Counted,
    ended_by_ms: Option<u64>,
) -> Result<Count, Error> {
    match counted {
        Counted::Keys(shows) => keys(read, place, *shows, ended_by_ms),
        Counted::Ends { from } => ends(read, place, from, ended_by_ms),
    }
}

fn keys(
    read: &dyn Read,
    place: Place,
    shows: Conflicts,
    ended_by_ms: Option<u64>,
) -> Result<Count, Error> {
    let Some(doubtful) = doubtful(read, place, shows, ended_by_ms)? else {
        return Ok(Count::Doubtful);
    };
    let mut keys = ShardMetaKey::newest(read, place)?.map_or(0, |meta| meta.keys);
    for key in doubtful {
        let counts = Whole::logged(read, place).load(&key)?.has_live();
        let in_time = Whole {
            read,
            place,
            ended_by_ms,
        }
        .load(&key)?;
        let is_hidden = counts && !shows.read(&in_time).has_live();
        keys = keys.saturating_sub(is_hidden.into());
    }
    Ok(Count::All(keys))
}

/// Returns the keys that the shard counts as live but that reads may hide, or `None` if there are
/// too many to check.
fn doubtful(
    read: &dyn Read,
    place: Place,
    shows: Conflicts,
    ended_by_ms: Option<u64>,
) -> Result<Option<BTreeSet<Vec<u8>>>, Error> {
    let (mut due, mut conflicts) = (Vec::new(), Vec::new());
    if let Some(now_ms) = ended_by_ms {
        due = entries(read, ExpiryKey::due(place, now_ms))?;
    }
    if shows.shows_newest() {
        conflicts = entries(read, ConflictKey::range(place, &[], None))?;
    }
    if due.len() + conflicts.len() > COUNT_ENTRIES_MAX {
        return Ok(None);
    }
    let due = due
        .iter()
        .map(|stored| Ok(key_of(ExpiryKey::parts(stored)?.1)));
    let keys = due.chain(conflicts.iter().map(|stored| ConflictKey::user_key(stored)));
    keys.map(|key| Ok(Some(key?.to_vec()))).collect()
}

fn ends(
    read: &dyn Read,
    place: Place,
    from: &[u8],
    ended_by_ms: Option<u64>,
) -> Result<Count, Error> {
    let (_, first) = ExpiryKey::due(place, ended_by_ms.unwrap_or(0));
    let (_, end) = ExpiryKey::due(place, u64::MAX);
    let mut found = entries(read, (first.max(from.to_vec()), end))?;
    let next = found.split_off(found.len().min(COUNT_ENTRIES_MAX)).pop();
    let count = u64::try_from(found.len()).unwrap_or(u64::MAX);
    Ok(next.map_or(Count::All(count), |next| Count::Page(count, next)))
}

/// Returns the first storage keys of a range, up to `COUNT_ENTRIES_MAX + 1` so that the caller can
/// detect that more exist.
fn entries(read: &dyn Read, (from, to): (Vec<u8>, Vec<u8>)) -> Result<Vec<Bytes>, Error> {
    let mut found = Vec::new();
    read.scan(&from, &to, &mut |stored, _| {
        found.push(Bytes::copy_from_slice(stored));
        if found.len() > COUNT_ENTRIES_MAX {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    Ok(found)
}
