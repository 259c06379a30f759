//! Garbage collection for a mirrored shard. Removes abandoned partial generations, and versions
//! that no retained generation needs.
//!
//! Both are found through the stored list of keys that each generation changed.

use std::ops::ControlFlow;

use meridian_causal::key_of;
use meridian_storage::Read;

use super::Part;
use crate::error::Error;
use crate::limits::MIRROR_SWEEP_KEYS;
use crate::shard::whole::is_counted;
use crate::store::keys::{MirrorChangeKey, MirrorPart, MirrorVersionKey, Place, VersionKey};
use crate::store::workspace::Workspace;

impl Part {
    /// Deletes the received records of an abandoned generation, up to one turn's limit. Returns the
    /// new shard state.
    pub(super) fn take_back(
        &self,
        place: Place,
        work: &mut Workspace<'_>,
    ) -> Result<Option<MirrorPart>, Error> {
        let first = self.newest().map_or(0, |held| held.generation) + 1;
        let changes = changes_in(work, place, (first, u64::MAX))?;
        for (stored, generation, key) in &changes {
            work.delete(MirrorVersionKey::encode(place, key, *generation));
            work.delete(stored.clone());
        }
        let mut state = self.state.clone();
        if changes.len() < MIRROR_SWEEP_KEYS {
            state.partial = None;
        }
        Ok(Some(state))
    }

    /// Drops the generations older than the one before the current generation, and the versions
    /// that only they needed.
    ///
    /// Tombstones that must be kept are listed as changes of generation 0, so that a later pass
    /// finds them once they can be dropped.
    pub(super) fn sweep(
        &self,
        place: Place,
        work: &mut Workspace<'_>,
    ) -> Result<Option<MirrorPart>, Error> {
        let floor = self.floor();
        if floor <= self.state.swept {
            return Ok(None);
        }
        let mut state = self.state.clone();
        state.have.retain(|held| held.generation >= floor);
        let first = u64::from(self.keeps_deletes);
        let changes = changes_in(work, place, (first, floor))?;
        for (stored, _, key) in &changes {
            let deleted = sweep_key(place, key, floor, work)?;
            work.delete(stored.clone());
            if let Some(newest) = deleted {
                if self.keeps_deletes {
                    let kept = MirrorChangeKey::encode(place, 0, key);
                    work.put(kept, MirrorChangeKey::encode_record());
                } else {
                    work.delete(newest);
                }
            }
        }
        if changes.len() < MIRROR_SWEEP_KEYS {
            state.swept = floor;
        }
        Ok(Some(state))
    }
}

/// An entry of a generation's list of changed keys: its storage key, the generation and the user
/// key.
type Change = (Vec<u8>, u64, Vec<u8>);

/// Returns the first changed-key entries of the generations `first` to `last`, as many as one turn
/// may process.
fn changes_in(
    read: &dyn Read,
    place: Place,
    (first, last): (u64, u64),
) -> Result<Vec<Change>, Error> {
    let (from, to) = MirrorChangeKey::range(place, first, last);
    let mut changes = Vec::new();
    let mut outcome = Ok(());
    read.scan(&from, &to, &mut |stored, _| {
        outcome = MirrorChangeKey::decode(stored)
            .map(|(generation, key)| changes.push((stored.to_vec(), generation, key.to_vec())));
        if outcome.is_err() || changes.len() >= MIRROR_SWEEP_KEYS {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    outcome.map(|()| changes)
}

/// Deletes all versions of a key up to generation `floor` except the newest. If the newest has no
/// effect on reads, returns its storage key so that the caller can delete it too.
fn sweep_key(
    place: Place,
    key: &[u8],
    floor: u64,
    work: &mut Workspace<'_>,
) -> Result<Option<Vec<u8>>, Error> {
    let (from, to) = MirrorVersionKey::versions(place, key, floor);
    let mut older: Vec<Vec<u8>> = Vec::new();
    let mut newest: Option<Result<Option<Vec<u8>>, Error>> = None;
    work.scan_partial(&from, &to, &mut |stored, record, _| {
        if newest.is_none() {
            let matters = matters(key, stored, record);
            newest = Some(matters.map(|matters| (!matters).then(|| stored.to_vec())));
        } else {
            older.push(stored.to_vec());
        }
        ControlFlow::Continue(())
    })?;
    for stored in older {
        work.delete(stored);
    }
    newest.unwrap_or(Ok(None))
}

/// Returns whether reads would give a different result without this record. Apart from live data,
/// that is true of a map's expiry record whose time has passed, because it hides the map's fields.
fn matters(name: &[u8], stored: &[u8], record: &[u8]) -> Result<bool, Error> {
    let (_, set) = VersionKey::decode_visited(stored, record)?;
    let hides = key_of(name) != name && set.over_before_ms() > 0;
    Ok(hides || is_counted(stored, record, &set)?)
}
