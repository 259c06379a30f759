//! Stores the history that a successor copies from its predecessor, so that watchers can continue from before
//! an alter.
//!
//! Invariant: a complete inheritance has every change from its start up to the shard's own history. It is
//! therefore discarded whenever that history loses a change.

use az::SaturatingAs;
use meridian_causal::VersionVector;

use super::applier::Applier;
use crate::api::feed::InheritedPage;
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::INHERITED_EXPIRY_WAIT_MS;
use crate::store::keys::{HistoryHead, HistoryHeadKey, Inheritance, InheritedPageKey};
use crate::store::meta::ShardMeta;

impl ShardMeta {
    /// Returns `vector` without the writes that a retired zone made after the last one that survives.
    pub(crate) fn without_lost_writes(&self, vector: &VersionVector) -> VersionVector {
        let cap = |(writer, counter): (_, u64)| {
            (
                writer,
                self.final_counters
                    .get(&writer)
                    .map_or(counter, |last| counter.min(*last)),
            )
        };
        vector
            .iter()
            .map(cap)
            .filter(|(_, counter)| *counter > 0)
            .collect()
    }
}

impl Applier<'_, '_, '_> {
    /// Discards the inherited history. `floor_ms` is the new start of the shard's own, if that has changed.
    pub(super) fn restart_history(&mut self, floor_ms: Option<u64>) -> Result<(), Error> {
        if self.meta.feature_level < FeatureLevel::CHANGE_FEED {
            return Ok(());
        }

        let head = HistoryHeadKey::load(self.work, self.prefix)?.unwrap_or_default();
        if head.inherited.is_some() {
            self.delete_inherited_pages();
        }
        self.save_history_head(&HistoryHead {
            floor_ms: head.floor_ms.max(floor_ms.unwrap_or(0)),
            inherited: None,
        });
        Ok(())
    }

    /// Stores a page of the predecessor's history. Does nothing unless it begins that history, or continues
    /// the last page.
    pub(super) fn inherit_page(&mut self, page: &InheritedPage) -> Result<(), Error> {
        let mut head = HistoryHeadKey::load(self.work, self.prefix)?.unwrap_or_default();
        let mut inherited = match head.inherited.take() {
            Some(inherited) if inherited.is_complete => return Ok(()),
            Some(inherited) if inherited.through == page.from => inherited,
            Some(_) | None if page.is_first => {
                self.delete_inherited_pages();
                Inheritance {
                    from: page.from.clone(),
                    through: page.from.clone(),
                    entries: 0,
                    bytes: 0,
                    is_complete: false,
                }
            }
            Some(_) | None => return Ok(()),
        };

        let dropped = usize::from(self.injected_bugs.feed.split_drops_entry.is_on());
        let entries = page
            .entries
            .get(..page.entries.len().saturating_sub(dropped));
        if let Some(entries) = entries.filter(|entries| !entries.is_empty()) {
            let record = InheritedPageKey::encode_record(self.header, entries);
            inherited.entries += entries.len().saturating_as::<u64>();
            inherited.bytes += record.len().saturating_as::<u64>();
            self.work.put(
                InheritedPageKey::encode(self.prefix, inherited.entries),
                record,
            );
        }

        let floor = self.meta.without_lost_writes(&self.meta.outbox_floor);
        let has_writes = page
            .through
            .delivered
            .as_ref()
            .is_some_and(|writes| writes.includes(&floor));
        inherited.is_complete = has_writes && self.has_expiries(page, head.floor_ms);
        inherited.through = page.through.clone();
        head.inherited = Some(inherited);
        self.save_history_head(&head);
        Ok(())
    }

    /// Returns whether the pages up to `page` have the expiries that were due at `floor_ms`. This shard's own history may
    /// lack them, and the predecessor may log them later than this shard did.
    fn has_expiries(&self, page: &InheritedPage, floor_ms: u64) -> bool {
        let settled_ms = floor_ms.saturating_add(INHERITED_EXPIRY_WAIT_MS);
        if page.through_ms == u64::MAX {
            page.through.expired_ms >= floor_ms || self.header.hlc.wall_ms() > settled_ms
        } else {
            page.through_ms > settled_ms
        }
    }

    fn delete_inherited_pages(&mut self) {
        let (from, to) = InheritedPageKey::range(self.prefix, 0);
        self.work.delete_range(from, to);
    }

    fn save_history_head(&mut self, head: &HistoryHead) {
        let record = HistoryHeadKey::encode_record(self.header, head);
        self.work.put(HistoryHeadKey::encode(self.prefix), record);
    }
}
