//! Stores the first generation of a mirrored shard as tables, in the background.
//!
//! The first page is written in a batch, so the store knows of the partial generation and can roll it back.
//! After that, the stored position advances only at *checkpoints*, when a table is durable. A node that
//! crashes in between fetches the same records again.

use meridian_storage::BackgroundLoad;

use super::obsolete_versions::change_record;
use crate::error::Error;
use crate::marks::Mark;
use crate::mirror::codec::KeyedRecords;
use crate::node_context::NodeContext;
use crate::store::keys::{MirrorShardRecord, MirrorVersionKey, ShardPrefix};

pub(super) struct FirstCopy {
    load: BackgroundLoad<Result<(), Error>>,
    /// The state in the store.
    pub(super) stored: MirrorShardRecord,
    /// The state to store once the current step has ended, if that is a checkpoint.
    checkpoint: Option<MirrorShardRecord>,
    /// The size of the records since the last checkpoint.
    bytes: usize,
}

impl FirstCopy {
    pub(super) fn new(node: &NodeContext, stored: MirrorShardRecord) -> Self {
        let options = node.config.bounds.load_options(&node.config.injected_bugs);
        Self {
            load: BackgroundLoad::new(&node.engine, options),
            stored,
            checkpoint: None,
            bytes: 0,
        }
    }

    pub(super) const fn is_busy(&self) -> bool {
        self.load.is_busy()
    }

    /// Whether the shard must wait for a checkpoint before it knows its next page.
    pub(super) const fn awaits_checkpoint(&self) -> bool {
        self.checkpoint.is_some()
    }

    /// Returns the state of a checkpoint that has just become durable.
    pub(super) fn poll(&mut self) -> Result<Option<MirrorShardRecord>, Error> {
        let has_ended = self.load.take().transpose()?.is_some();
        Ok(self.checkpoint.take_if(|_| has_ended))
    }

    /// Starts to store the versions of a page, after which the shard has `state`. Returns that state if the
    /// shard may adopt it in memory now.
    pub(super) fn store(
        &mut self,
        node: &NodeContext,
        (place, generation): (ShardPrefix, u64),
        mut records: KeyedRecords,
        state: MirrorShardRecord,
    ) -> Option<MirrorShardRecord> {
        let sizes = records.iter().map(|(key, record)| key.len() + record.len());
        self.bytes += sizes.sum::<usize>();
        let is_checkpoint =
            state.partial.is_none() || self.bytes >= node.config.bounds.table_bytes();

        Mark::MirrorPageLoading.reach();
        self.load.start_step(move |loader| {
            // The ranges that were equal to local data precede the received ones.
            records.sort_by(|(one, _), (other, _)| one.cmp(other));
            for (key, record) in records {
                loader.put(&MirrorVersionKey::encode(place, &key, generation), &record)?;
                if let Some((key, change)) = change_record(place, generation, &key, &record, true) {
                    loader.put_unsorted(key.into(), change)?;
                }
            }
            if is_checkpoint {
                loader.finish()?;
            }
            Ok(())
        });

        if is_checkpoint {
            self.checkpoint = Some(state);
            return None;
        }
        Some(state)
    }
}
