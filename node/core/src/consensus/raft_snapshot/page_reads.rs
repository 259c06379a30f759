//! Reads the pages of a Raft snapshot from a view of the storage engine.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_storage::View;

use crate::api::packed_records::{PackedRecords, RecordPacker};
use crate::error::Error;
use crate::ids::GroupId;
use crate::store::keys::{self, RecordKind};
use crate::store::record;

/// The records that follow the key `after`.
pub(super) struct Page {
    pub(super) after: Bytes,
    pub(super) records: PackedRecords,
    /// The last key, unless the page ends the snapshot.
    pub(super) end: Option<Bytes>,
}

/// The state of one group at one time.
pub(super) struct PageSource {
    pub(super) group: GroupId,
    pub(super) view: Box<dyn View>,
    /// The last log entry whose records belong to the state.
    pub(super) applied: u64,
    pub(super) page_bytes: usize,
}

impl PageSource {
    /// Returns up to `count` consecutive pages, from the one that follows the key `after`.
    pub(super) fn read_pages(&self, after: Bytes, count: usize) -> Result<Vec<Page>, Error> {
        let (mut pages, mut next) = (Vec::new(), Some(after));
        while let Some(after) = next.filter(|_| pages.len() < count) {
            let page = self.read_page(after)?;
            pages.push(page);
            next = pages.last().and_then(|page| page.end.clone());
        }
        Ok(pages)
    }

    fn read_page(&self, after: Bytes) -> Result<Page, Error> {
        let (mut records, mut last_key) = (RecordPacker::default(), Vec::new());
        let (mut bytes, mut done) = (0_usize, true);
        for (start, to) in ranges_after(self.group, &after) {
            let kind = start.first().copied().and_then(RecordKind::from_number);
            let is_loaded = matches!(
                kind,
                Some(RecordKind::Version | RecordKind::Expiry | RecordKind::IndexEntry)
            );
            self.view.scan(&start, &to, &mut |key, value| {
                if bytes >= self.page_bytes {
                    done = false;
                    return ControlFlow::Break(());
                }
                if !is_loaded || !record::is_ahead_of(value, self.applied) {
                    bytes = bytes.saturating_add(key.len()).saturating_add(value.len());
                    records.push(key, value);
                    key.clone_into(&mut last_key);
                }
                ControlFlow::Continue(())
            })?;
            if !done {
                break;
            }
        }
        Ok(Page {
            after,
            records: records.finish(),
            end: (!done).then(|| last_key.into()),
        })
    }
}

/// Returns the key ranges of a group's state that follow the key `after`.
pub(super) fn ranges_after(group: GroupId, after: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let ranges = keys::group_state_ranges(group).into_iter();
    let clipped = ranges.map(|(from, to)| (from.max(keys::successor(after)), to));
    clipped.filter(|(from, to)| from < to).collect()
}

#[cfg(test)]
mod tests {
    use meridian_causal::ZoneId;
    use meridian_storage::{Batch, Durability, Engine, MemoryEngine};

    use super::*;
    use crate::ids::{KeyspaceId, ShardId};
    use crate::store::keys::VersionKey;
    use crate::store::record::RecordHeader;

    /// An open view of RocksDB sees the tables that are ingested later.
    #[test]
    fn snapshot_omits_the_keys_of_a_load_that_its_state_has_not_installed() {
        let group = GroupId {
            keyspace: KeyspaceId(1),
            shard: ShardId(0),
            zone: ZoneId(1),
            epoch: 0,
        };
        let (engine, mut batch) = (MemoryEngine::new(), Batch::new());
        for (name, index) in [(b"a", 7), (b"b", 8), (b"c", 6)] {
            let (hlc, mut record) = (meridian_causal::Hlc::default(), Vec::new());
            VersionKey::begin_record(&mut record, RecordHeader { index, hlc });
            batch.put(VersionKey::encode(group.into(), name), record);
        }
        engine.write(&batch, Durability::Synced).unwrap();

        let source = PageSource {
            group,
            view: engine.view().unwrap(),
            applied: 7,
            page_bytes: usize::MAX,
        };
        let page = source.read_page(Bytes::new()).unwrap().records;
        let records = page.records().map(Result::unwrap);
        let names = records.map(|(key, _)| VersionKey::user_key(key).unwrap());
        assert_eq!(names.collect::<Vec<_>>(), [b"a", b"c"]);
    }
}
