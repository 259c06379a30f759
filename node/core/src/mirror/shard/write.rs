//! Writes a page of snapshot data from the home zone to the store: the keys' versions, and the list
//! of keys that this snapshot changed.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::SiblingSet;
use meridian_storage::TolerantRead;

use super::first_copy::FirstCopy;
use super::obsolete_versions::change_record;
use super::sweep_cursor::SweepCursor;
use super::{MirrorShard, ReceivedPage};
use crate::api::mirror::MirrorPage;
use crate::error::Error;
use crate::limits::SNAPSHOT_PAUSE_MS;
use crate::mirror::codec::KeyedRecords;
use crate::mirror::reads::MirrorGenerationReader;
use crate::node_context::NodeContext;
use crate::shard::records::versions;
use crate::store::keys::{
    CompleteGeneration, MirrorShardKey, MirrorShardRecord, MirrorVersionKey, PartialGeneration,
    ShardPrefix, VersionKey,
};
use crate::store::record::RecordHeader;
use crate::store::write_workspace::WriteWorkspace;

impl MirrorShard {
    /// Adds the shard's next writes to the storage batch: a received page, the rollback of an
    /// abandoned snapshot, or garbage collection. Returns the resulting state, or `None` if there
    /// is nothing to write.
    pub(in crate::mirror) fn write_turn(
        &mut self,
        place: ShardPrefix,
        page: Option<ReceivedPage>,
        work: &mut WriteWorkspace<'_>,
    ) -> Result<Option<MirrorShardRecord>, Error> {
        let Some(page) = page else {
            return if self.has_stale_partial() {
                self.roll_back_partial(place, work)
            } else {
                self.collect_garbage(place, work)
            };
        };

        self.rollback = SweepCursor::default();
        let Some(page) = self.prepare_page(place, page, work)? else {
            return Ok(None);
        };
        let is_unlisted = self.newest().is_none();
        for (key, record) in page.records {
            if let Some((key, change)) =
                change_record(place, page.generation, &key, &record, is_unlisted)
            {
                work.put(key, change);
            }
            work.put(
                MirrorVersionKey::encode(place, &key, page.generation),
                record,
            );
        }
        Ok(Some(page.state))
    }

    /// Like [`MirrorShard::write_turn`], but loads the received page if it continues the shard's first
    /// generation. Adds the state that the store must have to the batch too.
    pub(super) fn write_or_load(
        &mut self,
        node: &NodeContext,
        place: ShardPrefix,
        work: &mut WriteWorkspace<'_>,
    ) -> Result<Option<MirrorShardRecord>, Error> {
        let is_continued = self.newest().is_none() && self.state.partial.is_some();
        let written = if is_continued && !self.has_stale_partial() {
            self.continue_first_copy(node, place, work)?
        } else {
            self.first_copy = None;
            let page = self.page.take();
            self.write_turn(place, page, work)?
        };

        if let Some(state) = &written {
            let stored = self.first_copy.as_ref().map_or(state, |copy| &copy.stored);
            work.put(
                MirrorShardKey::encode(place),
                MirrorShardKey::encode_record(stored),
            );
        }
        Ok(written)
    }

    fn continue_first_copy(
        &mut self,
        node: &NodeContext,
        place: ShardPrefix,
        work: &WriteWorkspace<'_>,
    ) -> Result<Option<MirrorShardRecord>, Error> {
        if let Some(copy) = &mut self.first_copy {
            // The node reports a full disk by itself.
            let polled = Some(copy.poll()).filter(|polled| !matches!(polled, Err(Error::DiskFull)));
            match polled.and_then(|polled| node.ok_or_report(polled)) {
                Some(None) if copy.is_busy() => return Ok(None),
                Some(None) => {}
                Some(Some(checkpoint)) => {
                    self.first_copy = None;
                    return Ok(Some(checkpoint));
                }
                None => {
                    self.retry_ns = node.now.after_ms(SNAPSHOT_PAUSE_MS);
                    return Ok(self.first_copy.take().map(|copy| copy.stored));
                }
            }
        }

        let page = self
            .page
            .take()
            .map(|page| self.prepare_page(place, page, work));
        let Some(page) = page.transpose()?.flatten() else {
            return Ok(None);
        };
        let begin = || FirstCopy::new(node, self.state.clone());
        let copy = self.first_copy.get_or_insert_with(begin);
        Ok(copy.store(node, (place, page.generation), page.records, page.state))
    }

    /// Returns what a page adds to the snapshots that the shard has already stored, or `None` if it is not
    /// the next page.
    fn prepare_page(
        &self,
        place: ShardPrefix,
        ReceivedPage { page, records }: ReceivedPage,
        work: &WriteWorkspace<'_>,
    ) -> Result<Option<PreparedPage>, Error> {
        let Some(order) = self.pending_order() else {
            return Ok(None);
        };
        let mut state = self.state.clone();
        let mut partial = state.partial.take().unwrap_or(PartialGeneration {
            generation: order.generation,
            view: order.cut.view,
            from: Bytes::new(),
            bytes: 0,
            keys: 0,
        });
        let advances = page.next.as_ref().is_none_or(|next| *next > partial.from);
        if page.from != partial.from || !advances {
            return Ok(None);
        }
        let generation = partial.generation;
        // Validate the entire page before writing any of it. Nothing would track a partly written
        // invalid page, so it would never be rolled back.
        let Some(mut versions) = self.read_equal_ranges(&page, work)? else {
            return Ok(None);
        };
        if page.full {
            versions.splice(..0, self.absent_keys(place, &page, &records, work)?);
        }
        partial.bytes += page.shipped_bytes().saturating_as::<u64>();
        partial.keys += records.len().saturating_as::<u64>();
        versions.extend(records);
        if let Some(next) = page.next {
            partial.from = next;
            state.partial = Some(partial);
        } else {
            state.complete.push(CompleteGeneration {
                generation,
                view: partial.view,
                cut_ms: order.cut.time_ms,
                source: page.source,
                index: page.index,
                received: page.received,
                bytes: partial.bytes,
                keys: partial.keys,
            });
        }
        Ok(Some(PreparedPage {
            generation,
            records: versions,
            state,
        }))
    }

    /// Reads from local data the key ranges that the home zone omitted from the page because their
    /// hashes matched. Returns `None` if a range no longer matches the hash that was sent.
    fn read_equal_ranges(
        &self,
        page: &MirrorPage,
        work: &WriteWorkspace<'_>,
    ) -> Result<Option<KeyedRecords>, Error> {
        let mut all = KeyedRecords::new();
        for (from, to) in &page.unchanged {
            let sent = self.sent_hashes.iter().find(|(end, _)| end == to);
            let Some(((_, hash), base)) = sent.zip(self.base.as_ref()) else {
                return Ok(None);
            };
            match base.read_if_unchanged(work, (from, to), *hash) {
                Ok(Some(records)) => all.extend(records),
                // The next request omits the hash of a corrupt range, so its records are sent in
                // full.
                Ok(None) | Err(Error::Corruption { .. }) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Ok(Some(all))
    }

    /// For a page that is a full copy and not a delta, returns a record that marks a key as absent for
    /// every stored key in the page's range that the page does not contain.
    fn absent_keys(
        &self,
        place: ShardPrefix,
        page: &MirrorPage,
        records: &KeyedRecords,
        work: &WriteWorkspace<'_>,
    ) -> Result<KeyedRecords, Error> {
        let Some(base) = self.newest() else {
            return Ok(KeyedRecords::new());
        };
        let present: BTreeSet<&[u8]> = records.iter().map(|(key, _)| key.as_ref()).collect();
        let mut removed: Vec<Vec<u8>> = Vec::new();
        let tolerant = TolerantRead(work);
        let previous = MirrorGenerationReader::new(&tolerant, base.generation);
        let range = (page.from.as_ref(), page.next.as_deref());
        versions::scan(&previous, place, range, &mut |stored, _| {
            let key = VersionKey::user_key(stored)?;
            if !present.contains(key) {
                removed.push(key.to_vec());
            }
            Ok(ControlFlow::Continue(()))
        })?;
        let header = RecordHeader {
            index: page.index,
            ..RecordHeader::default()
        };
        let absent = VersionKey::encode_record(header, &SiblingSet::new());
        let mark = |key: Vec<u8>| (key.into(), absent.clone());
        Ok(removed.into_iter().map(mark).collect())
    }
}

/// The versions that a page adds to a generation, and the shard's state after it.
struct PreparedPage {
    generation: u64,
    records: KeyedRecords,
    state: MirrorShardRecord,
}
