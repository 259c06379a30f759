//! Writes a page of snapshot data from the home zone to the store: the keys' versions, and the list
//! of keys that this snapshot changed.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::SiblingSet;
use meridian_storage::TolerantRead;

use super::sweep_cursor::SweepCursor;
use super::{MirrorShard, ReceivedPage};
use crate::api::mirror::MirrorPage;
use crate::error::Error;
use crate::mirror::codec::KeyedRecords;
use crate::mirror::reads::MirrorGenerationReader;
use crate::shard::records::versions;
use crate::store::keys::{
    CompleteGeneration, MirrorChangeKey, MirrorShardRecord, MirrorVersionKey, PartialGeneration,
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
        match page {
            Some(page) => {
                self.rollback = SweepCursor::default();
                self.write_page(place, page, work)
            }
            None if self.has_stale_partial() => self.roll_back_partial(place, work),
            None => self.collect_garbage(place, work),
        }
    }

    /// Writes a page on top of the snapshots that the shard has already stored. Writing the same
    /// page twice has the same effect as writing it once.
    fn write_page(
        &self,
        place: ShardPrefix,
        ReceivedPage { page, records }: ReceivedPage,
        work: &mut WriteWorkspace<'_>,
    ) -> Result<Option<MirrorShardRecord>, Error> {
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
        let Some(copied) = self.read_equal_ranges(&page, work)? else {
            return Ok(None);
        };
        if page.full {
            self.mark_absent_keys(place, &page, &records, generation, work)?;
        }
        for (key, record) in copied {
            put_version(place, generation, &key, record, work);
        }
        partial.bytes += page.shipped_bytes().saturating_as::<u64>();
        for (key, record) in records {
            put_version(place, generation, &key, record, work);
            partial.keys += 1;
        }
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
        Ok(Some(state))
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

    /// For a page that is a full copy and not a delta, marks as absent every stored key in the
    /// page's range that the page does not contain.
    fn mark_absent_keys(
        &self,
        place: ShardPrefix,
        page: &MirrorPage,
        records: &KeyedRecords,
        generation: u64,
        work: &mut WriteWorkspace<'_>,
    ) -> Result<(), Error> {
        let Some(base) = self.newest() else {
            return Ok(());
        };
        let present: BTreeSet<&[u8]> = records.iter().map(|(key, _)| key.as_ref()).collect();
        let mut removed: Vec<Vec<u8>> = Vec::new();
        let tolerant = TolerantRead(&*work);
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
        for key in removed {
            put_version(place, generation, &key, absent.clone(), work);
        }
        Ok(())
    }
}

fn put_version(
    place: ShardPrefix,
    generation: u64,
    key: &[u8],
    record: Bytes,
    work: &mut WriteWorkspace<'_>,
) {
    work.put(MirrorVersionKey::encode(place, key, generation), record);
    work.put(
        MirrorChangeKey::encode(place, generation, key),
        MirrorChangeKey::encode_record(),
    );
}
