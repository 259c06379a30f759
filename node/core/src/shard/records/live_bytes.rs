//! Counts the bytes of a shard's live data, and the part of them that reads return, for size reports and quotas.
//!
//! Every change to a record adjusts the totals. They therefore drop as soon as a key is deleted, whereas the
//! size on disk drops only after a compaction. Records that an earlier release wrote are counted by log
//! entries, a page at a time, so all replicas have the same totals at the same index.
//!
//! The constants and the formulas determine stored state. Changing them needs a feature level.

use std::ops::ControlFlow;

use az::SaturatingAs;
use meridian_causal::{SUBKEY_OVERHEAD_BYTES, Sibling, SiblingDedup, SiblingSet, Subkey};
use meridian_storage::Read as _;

use super::versions::adjust_total;
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::{SIZE_COUNT_PAGE_BYTES, SIZE_COUNT_PAGE_RECORDS};
use crate::shard::applier::Applier;
use crate::store::keys::{SubkeySummary, VersionKey};
use crate::store::meta::{LiveBytes, ShardMeta};

/// The approximate size of a version's dot, timestamp, op id and context.
const VERSION_OVERHEAD_BYTES: usize = 64;

/// The contribution of one record to the sizes of its shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::shard) struct RecordBytes {
    /// The size of its live versions.
    pub(in crate::shard) live: usize,
    /// The size of a key's live versions and visible fields. It is 0 for a subkey, whose own record does not show
    /// whether a clear or the key's expiry hides it.
    pub(in crate::shard) visible: usize,
    /// The part of `visible` that last-writer-wins hides.
    pub(in crate::shard) losers: usize,
}

impl RecordBytes {
    pub(in crate::shard) fn new(
        name: &[u8],
        set: &SiblingSet,
        subkeys: Option<SubkeySummary>,
    ) -> Self {
        let size =
            |sibling: &Sibling| name.len() + sibling.content.size_bytes() + VERSION_OVERHEAD_BYTES;
        let versions = set.siblings().iter().filter(|sibling| sibling.is_live());
        let live = versions.clone().map(size).sum();
        if Subkey::parse(name).is_some() {
            return Self {
                live,
                ..Self::default()
            };
        }

        let field_overhead = name.len() + SUBKEY_OVERHEAD_BYTES + VERSION_OVERHEAD_BYTES;
        let fields = subkeys.map_or(0, |summary| {
            summary.bytes + summary.fields * field_overhead as u64
        });
        // Values are not compared, because one replica may hold a placeholder for a damaged one.
        let losers = set.lww_losers(SiblingDedup::Operation);
        Self {
            live,
            visible: live + fields.saturating_as::<usize>(),
            losers: versions
                .filter(|sibling| losers.contains(&sibling.dot))
                .map(size)
                .sum(),
        }
    }

    fn decode(store_key: &[u8], record: &[u8]) -> Result<Self, Error> {
        let set = VersionKey::decode_borrowed(store_key, record)?.1;
        let subkeys = VersionKey::subkey_summary(store_key, record)?;
        Ok(Self::new(VersionKey::user_key(store_key)?, &set, subkeys))
    }
}

/// Returns whether a shard has records that its sizes should include, but do not yet.
pub(crate) fn has_uncounted(meta: &ShardMeta) -> bool {
    let level = meta.feature_level;
    (level >= FeatureLevel::LIVE_BYTES && !meta.live_bytes.is_complete)
        || (level >= FeatureLevel::VISIBLE_BYTES && !meta.visible_bytes.is_complete)
}

impl Applier<'_, '_, '_> {
    /// Adjusts the sizes for a change of the record `name`.
    pub(in crate::shard) fn adjust_sizes(
        &mut self,
        name: &[u8],
        before: RecordBytes,
        after: RecordBytes,
    ) {
        let meta = &mut *self.meta;
        if meta.live_bytes.includes(name) {
            adjust_total(&mut meta.live_bytes.total, before.live, after.live);
        }
        if meta.visible_bytes.includes(name) {
            adjust_total(&mut meta.visible_bytes.total, before.visible, after.visible);
            adjust_total(&mut meta.loser_bytes, before.losers, after.losers);
        }
    }

    /// Adds the next page of uncounted records to each size.
    pub(in crate::shard) fn count_live_bytes(&mut self) -> Result<(), Error> {
        let level = self.meta.feature_level;
        if level >= FeatureLevel::LIVE_BYTES && !self.meta.live_bytes.is_complete {
            let (page, next) = self.measure_page(&self.meta.live_bytes.counted_to)?;
            advance(&mut self.meta.live_bytes, page.live, next);
        }
        if level >= FeatureLevel::VISIBLE_BYTES && !self.meta.visible_bytes.is_complete {
            let (page, next) = self.measure_page(&self.meta.visible_bytes.counted_to)?;
            advance(&mut self.meta.visible_bytes, page.visible, next);
            self.meta.loser_bytes += page.losers.saturating_as::<u64>();
        }
        Ok(())
    }

    /// Returns the sizes of the page of records that starts at `first`, and the start of the next page.
    fn measure_page(&self, first: &[u8]) -> Result<(RecordBytes, Option<Vec<u8>>), Error> {
        let (mut records, mut page, mut next) = (0, RecordBytes::default(), None);
        let mut count = |store_key: &[u8], record: &[u8]| {
            if records >= SIZE_COUNT_PAGE_RECORDS || page.live >= SIZE_COUNT_PAGE_BYTES {
                next = Some(VersionKey::user_key(store_key)?.to_vec());
                return Ok(ControlFlow::Break(()));
            }
            let bytes = RecordBytes::decode(store_key, record)?;
            records += 1;
            page.live += bytes.live;
            page.visible += bytes.visible;
            page.losers += bytes.losers;
            Ok(ControlFlow::Continue(()))
        };

        let (from, to) = VersionKey::range(self.prefix, first, None);
        let mut outcome: Result<(), Error> = Ok(());
        self.work
            .scan_without_values(&from, &to, &mut |store_key, record, _| {
                count(store_key, record).unwrap_or_else(|error| {
                    outcome = Err(error);
                    ControlFlow::Break(())
                })
            })?;
        outcome.map(|()| (page, next))
    }
}

fn advance(size: &mut LiveBytes, page_bytes: usize, next: Option<Vec<u8>>) {
    size.total += page_bytes.saturating_as::<u64>();
    size.is_complete = next.is_none();
    size.counted_to = next.unwrap_or_default();
}
