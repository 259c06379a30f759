//! Garbage collection for a mirrored shard. Removes abandoned partial generations (stored
//! snapshots), and versions that no retained generation needs.
//!
//! Both are found through the stored list of keys that each generation changed.

use std::ops::ControlFlow;

use meridian_causal::parent_key;
use meridian_storage::Read;

use super::MirrorShard;
use super::gc_delay::GcDelay;
use crate::error::Error;
use crate::limits::MIRROR_SWEEP_KEYS;
use crate::shard::records::key_reader::is_live_key;
use crate::store::keys::{
    CompleteGeneration, MirrorChangeKey, MirrorShardRecord, MirrorVersionKey, ShardPrefix,
    VersionKey,
};
use crate::store::write_workspace::WriteWorkspace;

impl MirrorShard {
    /// Deletes the records of a partly received snapshot that was abandoned, up to a limit per
    /// call. Returns the new shard state.
    pub(super) fn roll_back_partial(
        &mut self,
        place: ShardPrefix,
        work: &mut WriteWorkspace<'_>,
    ) -> Result<Option<MirrorShardRecord>, Error> {
        let first = self.newest().map_or(0, |complete| complete.generation) + 1;
        let changes = self.rollback.take(work, place, (first, u64::MAX))?;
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

    /// Drops the generations (stored snapshots) that are older than the one before the currently
    /// served one, and the versions that only they needed. The generations that the shard's other
    /// replica needs to catch up are kept.
    ///
    /// Tombstones that must be kept are listed as changes of generation 0, so that a later pass
    /// finds them once they can be dropped.
    pub(super) fn collect_garbage(
        &mut self,
        place: ShardPrefix,
        work: &mut WriteWorkspace<'_>,
    ) -> Result<Option<MirrorShardRecord>, Error> {
        let delayed = self.gc_delay.as_ref().map(GcDelay::oldest);
        let oldest = delayed.unwrap_or_else(|| self.oldest_retained());
        let needed = self.partner.needed_generations(&self.state.complete);
        let is_kept = |complete: &CompleteGeneration| {
            complete.generation >= oldest || needed.contains(&complete.generation)
        };
        let floor = needed.iter().copied().fold(oldest, u64::min);
        if floor <= self.state.swept_through && self.state.complete.iter().all(is_kept) {
            return Ok(None);
        }
        let mut state = self.state.clone();
        state.complete.retain(is_kept);
        if floor <= state.swept_through {
            return Ok(Some(state));
        }
        let first = u64::from(self.keeps_tombstones);
        let changes = self.sweep.take(work, place, (first, floor))?;
        for (stored, generation, key) in &changes {
            work.delete(stored.clone());
            // The first generation lists every key, and a lookup is much cheaper than a scan.
            if self.first_generation == Some(*generation)
                && is_version_needed(work, place, key, *generation)?
            {
                continue;
            }

            if let Some(newest) = prune_versions(place, key, floor, work)? {
                if self.keeps_tombstones {
                    let kept = MirrorChangeKey::encode(place, 0, key);
                    work.put(kept, MirrorChangeKey::encode_record());
                } else {
                    work.delete(newest);
                }
            }
        }
        if changes.len() < MIRROR_SWEEP_KEYS {
            state.swept_through = floor;
        }
        Ok(Some(state))
    }
}

/// Deletes all versions of a key up to the generation (snapshot) number `floor`, except the newest.
/// If the newest has no effect on reads, returns its storage key so that the caller can delete it
/// too.
fn prune_versions(
    place: ShardPrefix,
    key: &[u8],
    floor: u64,
    work: &mut WriteWorkspace<'_>,
) -> Result<Option<Vec<u8>>, Error> {
    let (from, to) = MirrorVersionKey::versions_range(place, key, floor);
    let mut older: Vec<Vec<u8>> = Vec::new();
    let mut newest: Option<Result<Option<Vec<u8>>, Error>> = None;
    work.scan_partial(&from, &to, &mut |stored, record, _| {
        if newest.is_none() {
            let is_needed = affects_reads(key, stored, record);
            newest = Some(is_needed.map(|is_needed| (!is_needed).then(|| stored.to_vec())));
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

fn is_version_needed(
    read: &dyn Read,
    place: ShardPrefix,
    key: &[u8],
    generation: u64,
) -> Result<bool, Error> {
    let stored = MirrorVersionKey::encode(place, key, generation);
    let record = read.get_partial(&stored)?;
    record.map_or(Ok(false), |record| {
        affects_reads(key, &stored, &record.bytes)
    })
}

/// Returns whether reads would give a different result without this record. Apart from live data,
/// that is true of a clear, and of a map's expiry record whose time has passed, because they hide fields.
fn affects_reads(name: &[u8], stored: &[u8], record: &[u8]) -> Result<bool, Error> {
    let (_, set) = VersionKey::decode_borrowed(stored, record)?;
    let hides_fields =
        parent_key(name) != name && (set.expiry_cutoff_ms() > 0 || set.clears().next().is_some());
    Ok(hides_fields || is_live_key(stored, record, &set)?)
}
