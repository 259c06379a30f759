//! Bulk copies into a shard: the initial copy of an alter, and the sorted stream of a restore.
//!
//! The keys arrive through the log in packed pages, and applying a page only *stages* it as one record.
//! `InstallPages` then adds the keys of all staged pages. Before a replica applies that entry, it loads
//! them into a table in the background (`page_load`), so the entry itself only adjusts the totals.
//!
//! Invariants:
//! * Installing the pages has the same result as joining each of their keys.
//! * The staged pages all come from the current anti-entropy round, or all from a restore.

use meridian_causal::{SiblingSet, VersionVector};

use super::applier::Applier;
use super::loaded_pages::LoadedPages;
use super::replication::anti_entropy_join::JoinOptions;
use crate::error::Error;
use crate::log::command::{PageOrigin, StagePageOp};
use crate::marks::Mark;
use crate::store::keys::StagedPageKey;
use crate::store::meta::StagedPages;

impl Applier<'_, '_, '_> {
    /// Stages a page, unless its round has ended or it is not the next of its stream.
    pub(super) fn stage_page(&mut self, op: &StagePageOp) {
        let is_restore = !self.meta.staged.restored.is_empty();
        match &op.origin {
            PageOrigin::Round(snapshot) if !is_restore && self.is_current_round(snapshot) => {}
            PageOrigin::Restore {
                nonce,
                first,
                through,
            } if (is_restore || self.meta.staged.pages == 0)
                && through.get(self.meta.incarnation) == 0
                && first.checked_sub(1) == Some(self.meta.load_progress(*nonce).received) =>
            {
                self.meta.staged.restored.join(through);
            }
            PageOrigin::Round(_) | PageOrigin::Restore { .. } => return,
        }

        let staged = &mut self.meta.staged;
        let store_key = StagedPageKey::encode(self.prefix, staged.first + staged.pages);
        let record = StagedPageKey::encode_record(self.header, &op.records);
        self.work.put(store_key, record);
        staged.pages += 1;
        staged.bytes += op.records.len() as u64;
    }

    /// Counts the keys that were loaded from the staged pages, and joins their other keys.
    pub(super) fn install_pages(&mut self, loaded: LoadedPages) -> Result<(), Error> {
        let meta = &mut *self.meta;
        meta.keys += loaded.keys;
        meta.live_bytes.total += loaded.live_bytes;
        meta.visible_bytes.total += loaded.visible_bytes;
        for (state, size) in meta.indexes.all.iter_mut().zip(loaded.index_sizes) {
            state.size.add(size);
        }
        if let Some(store_key) = &loaded.first_expiry {
            self.watermarks.expiries.record_insert(store_key);
        }
        self.applied.loaded_keys = loaded.observed_keys;

        let snapshot = super::page_load::seen_by_source(self.meta);
        for (key, set) in &loaded.others {
            self.join_other(key, set, &snapshot)?;
        }
        if loaded.has_invalid_keys {
            // The round must not end without them.
            self.meta.anti_entropy = None;
            self.applied.anti_entropy_changed = true;
        }

        let restored = self.remove_staged_pages().restored;
        self.meta.received.join(&restored);
        self.meta.outbox_floor.join(&restored);
        self.invalidate_watches()
    }

    fn join_other(
        &mut self,
        key: &[u8],
        set: &SiblingSet,
        snapshot: &VersionVector,
    ) -> Result<(), Error> {
        let state = self.load_key(key)?;
        self.join_key(key, state, set, snapshot, JoinOptions::COPY)?;
        Ok(())
    }

    /// Discards the pages of an anti-entropy round that has ended. The next round has a newer view, and
    /// takes their keys for missing.
    pub(in crate::shard) fn discard_round_pages(&mut self) {
        let staged = &self.meta.staged;
        if staged.pages > 0
            && staged.restored.is_empty()
            && !self.injected_bugs.resume_copy_from_other_view.is_on()
        {
            Mark::StagedPagesDiscarded.reach();
            self.remove_staged_pages();
        }
    }

    fn remove_staged_pages(&mut self) -> StagedPages {
        let staged = std::mem::take(&mut self.meta.staged);
        self.meta.staged.first = staged.first + staged.pages;
        for number in staged.first..self.meta.staged.first {
            self.work.delete(StagedPageKey::encode(self.prefix, number));
        }
        staged
    }
}
