//! Counts the bytes of a shard's live data, for size reports and quotas.
//!
//! Every change to a record adjusts the total. It therefore drops as soon as a key is deleted, whereas the
//! size on disk drops only after a compaction. Records that an earlier release wrote are counted by log
//! entries, a page at a time, so all replicas have the same total at the same index.
//!
//! The constants and the formula determine stored state. Changing them needs a feature level.

use std::ops::ControlFlow;

use az::SaturatingAs;
use meridian_causal::SiblingSet;
use meridian_storage::Read as _;

use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::{SIZE_COUNT_PAGE_BYTES, SIZE_COUNT_PAGE_RECORDS};
use crate::shard::applier::Applier;
use crate::store::keys::VersionKey;

/// The approximate size of a version's dot, timestamp, op id and context.
const VERSION_OVERHEAD_BYTES: usize = 64;

/// Returns the size of the live versions of a key or subkey.
pub(in crate::shard) fn of_record(name: &[u8], set: &SiblingSet) -> usize {
    let live = set.siblings().iter().filter(|sibling| sibling.is_live());
    live.map(|sibling| name.len() + sibling.content.size_bytes() + VERSION_OVERHEAD_BYTES)
        .sum()
}

impl Applier<'_, '_, '_> {
    /// Adds the next page of uncounted records to the total.
    pub(in crate::shard) fn count_live_bytes(&mut self) -> Result<(), Error> {
        if self.meta.live_bytes.is_complete || self.meta.feature_level < FeatureLevel::LIVE_BYTES {
            return Ok(());
        }

        let (mut records, mut bytes, mut next) = (0, 0, None);
        let mut count = |store_key: &[u8], record: &[u8]| {
            let name = VersionKey::user_key(store_key)?;
            if records >= SIZE_COUNT_PAGE_RECORDS || bytes >= SIZE_COUNT_PAGE_BYTES {
                next = Some(name.to_vec());
                return Ok(ControlFlow::Break(()));
            }
            records += 1;
            bytes += of_record(name, &VersionKey::decode_borrowed(store_key, record)?.1);
            Ok(ControlFlow::Continue(()))
        };

        let (from, to) = VersionKey::range(self.prefix, &self.meta.live_bytes.counted_to, None);
        let mut outcome: Result<(), Error> = Ok(());
        self.work
            .scan_without_values(&from, &to, &mut |store_key, record, _| {
                count(store_key, record).unwrap_or_else(|error| {
                    outcome = Err(error);
                    ControlFlow::Break(())
                })
            })?;
        outcome?;

        let size = &mut self.meta.live_bytes;
        size.total += bytes.saturating_as::<u64>();
        size.is_complete = next.is_none();
        size.counted_to = next.unwrap_or_default();
        Ok(())
    }
}
