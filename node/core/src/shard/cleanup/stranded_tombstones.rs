//! Finds and removes *stranded* tombstones: those that one zone has dropped, and that another keeps
//! because a concurrent write has given them a live sibling.
//!
//! A zone drops a tombstone once all zones have it, so that every later write replaces it. A zone
//! that loses its disks, is rolled back or is added can still write the key without knowing it.
//!
//! Invariant: a tombstone is removed only by a group that has received it and no longer stores it.
//! A conflict between a delete and a write that all zones have therefore stays.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{CausalContext, Dot, SiblingSet, VersionVector};
use meridian_storage::Read;

use crate::error::Error;
use crate::limits::{REPLICATION_CHUNK_BYTES, TOMBSTONE_CHECK_KEYS_MAX};
use crate::shard::applier::Applier;
use crate::shard::records::versions;
use crate::store::keys::{DeleteConflictKey, ShardPrefix, VersionKey, successor};

/// A page of the tombstones that have a live sibling.
#[derive(Debug, Default)]
pub(crate) struct TombstonePage {
    pub(crate) tombstones: Vec<(Bytes, Dot)>,
    /// The key at which the next page starts. Empty after the last page.
    pub(crate) next: Bytes,
}

/// Lists the tombstones that have a live sibling, from the key `from` on. Skips keys with a write
/// that is not in `stable`.
pub(crate) fn list_candidates(
    read: &dyn Read,
    prefix: ShardPrefix,
    from: &[u8],
    stable: &VersionVector,
) -> Result<TombstonePage, Error> {
    let (first, end) = DeleteConflictKey::range(prefix, from);
    let mut entries = Vec::new();
    read.scan(&first, &end, &mut |store_key, _| {
        entries.push(store_key.to_vec());
        if entries.len() < TOMBSTONE_CHECK_KEYS_MAX {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;

    let (mut page, mut bytes) = (TombstonePage::default(), 0);
    for (count, entry) in (1..).zip(&entries) {
        let key = Bytes::copy_from_slice(DeleteConflictKey::user_key(entry)?);
        let set = load_without_values(read, prefix, &key)?;
        if set.context().is_within(stable) {
            for tombstone in set.siblings().iter().filter(|sibling| !sibling.is_live()) {
                page.tombstones.push((key.clone(), tombstone.dot));
                bytes += key.len() + size_of::<Dot>();
            }
        }

        if count == TOMBSTONE_CHECK_KEYS_MAX || bytes >= REPLICATION_CHUNK_BYTES {
            page.next = successor(&key).into();
            break;
        }
    }
    Ok(page)
}

/// Returns those of another zone's `tombstones` that this shard lacks, although that zone has every
/// write to the key. `stable` covers only writes that it has received.
pub(crate) fn find_stranded(
    read: &dyn Read,
    prefix: ShardPrefix,
    tombstones: Vec<(Bytes, Dot)>,
    stable: &VersionVector,
) -> Result<Vec<(Bytes, Dot)>, Error> {
    let mut stranded = Vec::new();
    for (key, dot) in tombstones {
        let set = load_without_values(read, prefix, &key)?;
        if is_live_without(&set, dot) && set.context().is_within(stable) {
            stranded.push((key, dot));
        }
    }
    Ok(stranded)
}

fn is_live_without(set: &SiblingSet, tombstone: Dot) -> bool {
    set.has_live() && versions::dots(set).all(|dot| dot != tombstone)
}

fn load_without_values(
    read: &dyn Read,
    prefix: ShardPrefix,
    key: &[u8],
) -> Result<SiblingSet, Error> {
    let store_key = VersionKey::encode(prefix, key);
    match read.get_without_values(&store_key)? {
        Some(record) => VersionKey::decode_record(&store_key, &record).map(|(_, set)| set),
        None => Ok(SiblingSet::new()),
    }
}

impl Applier<'_, '_, '_> {
    /// Removes from all zones each of `tombstones` that this shard has received and no longer stores.
    pub(in crate::shard) fn remove_stranded_tombstones(
        &mut self,
        tombstones: &[(Bytes, Dot)],
    ) -> Result<(), Error> {
        for (key, dot) in tombstones {
            let state = self.load_key(key)?;
            if self.can_write_key(key)
                && self.meta.received.covers(*dot)
                && is_live_without(&state.set, *dot)
            {
                self.remove_versions(key, CausalContext::from_dot(*dot), state)?;
            }
        }
        Ok(())
    }
}
