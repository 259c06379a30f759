//! Garbage collection for a mirrored shard. Removes abandoned partial generations, and versions
//! that no retained generation needs.
//!
//! Both are found through the stored list of keys that each generation changed.

use super::MirrorShard;
use super::gc_delay::GcDelay;
use super::obsolete_versions::ObsoleteVersions;
use super::sweep_cursor::ChangedKeyEntry;
use crate::error::Error;
use crate::limits::{MIRROR_SWEEP_KEYS, MIRROR_SWEEP_SCANS};
use crate::store::keys::{
    CompleteGeneration, MirrorChangeKey, MirrorShardRecord, MirrorVersionKey, ShardPrefix,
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
        let Some(first) = self.newest().map(|complete| complete.generation + 1) else {
            // A first generation does not list all of its keys.
            for (from, to) in [
                MirrorVersionKey::all(place),
                MirrorChangeKey::range(place, 0, u64::MAX),
            ] {
                work.delete_range(from, to);
            }
            return Ok(Some(MirrorShardRecord {
                partial: None,
                ..self.state.clone()
            }));
        };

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

    /// Drops the generations that are older than the one before the currently served one, and the
    /// versions that only they needed. The generations that the shard's other replica needs to
    /// catch up are kept.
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
        let mut scans_left = MIRROR_SWEEP_SCANS.saturating_mul(floor - state.swept_through);
        for mut rest in changes.chunk_by(|one, other| one.1 == other.1) {
            while let Some((next, ..)) = rest.first() {
                if scans_left == 0 {
                    self.sweep.resume_at(next);
                    return Ok(Some(state));
                }
                scans_left -= 1;
                rest = self.prune_neighbours(place, rest, floor, work)?;
            }
        }

        if changes.len() < MIRROR_SWEEP_KEYS {
            state.swept_through = floor;
        }
        Ok(Some(state))
    }

    /// Deletes the leading `changes` that one scan covers, and their obsolete versions. Returns the others.
    fn prune_neighbours<'c>(
        &self,
        place: ShardPrefix,
        changes: &'c [ChangedKeyEntry],
        floor: u64,
        work: &mut WriteWorkspace<'_>,
    ) -> Result<&'c [ChangedKeyEntry], Error> {
        let obsolete = ObsoleteVersions::find(work, place, changes, floor)?;
        let (covered, rest) = changes.split_at(obsolete.covered_keys);

        let entries = covered.iter().map(|(stored, ..)| stored.clone());
        for stored in entries.chain(obsolete.replaced) {
            work.delete(stored);
        }
        for (key, stored) in obsolete.tombstones {
            if self.keeps_tombstones {
                let kept = MirrorChangeKey::encode(place, 0, key);
                work.put(kept, MirrorChangeKey::encode_record());
            } else {
                work.delete(stored);
            }
        }
        Ok(rest)
    }
}
