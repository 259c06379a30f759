//! Lists the keys that have changed in the shards that mirrors copy, so that a cut need not scan them.
//!
//! The lists are taken from the core's write batches, so they miss no kind of change. They exist only
//! in memory, from a leader's first page request on. If a list does not reach back far enough, the
//! shard is scanned.
//!
//! Invariant: a list has every key whose record was written with a log index above `complete_after`.

use std::collections::BTreeMap;
use std::ops::Bound;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::Incarnation;
use meridian_storage::{Batch, Op};

use crate::error::Error;
use crate::store::keys::{RecordKind, ShardPrefix, VersionKey};

/// The memory that a listed key takes in addition to its bytes.
const KEY_OVERHEAD_BYTES: u64 = 80;

/// The lists of one core.
#[derive(Debug, Default)]
pub(super) struct ChangedKeyLists {
    shards: BTreeMap<ShardPrefix, ChangedKeys>,
}

/// The list of one shard.
#[derive(Debug)]
pub(super) struct ChangedKeys {
    /// Identifies the log to which the indexes refer.
    source: Incarnation,
    complete_after: u64,
    /// The log index of each key's last change.
    indexes: BTreeMap<Bytes, u64>,
    bytes: u64,
}

impl ChangedKeyLists {
    /// Returns the list of a shard. A new one begins after the index `applied` of the log of `source`.
    pub(super) fn track(
        &mut self,
        place: ShardPrefix,
        source: Incarnation,
        applied: u64,
    ) -> &mut ChangedKeys {
        let empty = || ChangedKeys {
            source,
            complete_after: applied,
            indexes: BTreeMap::new(),
            bytes: 0,
        };
        let list = self.shards.entry(place).or_insert_with(empty);
        if list.source != source {
            *list = empty();
        }
        list
    }

    pub(super) fn is_tracked(&self, place: ShardPrefix) -> bool {
        self.shards.contains_key(&place)
    }

    /// Drops the lists of the shards for which `is_needed` does not hold.
    pub(super) fn retain(&mut self, is_needed: impl Fn(ShardPrefix) -> bool) {
        self.shards.retain(|place, _| is_needed(*place));
    }

    /// Adds the keys that `batch` writes. Beyond `bytes_max`, the longest list loses its older half.
    pub(super) fn record_batch(&mut self, batch: &Batch, bytes_max: u64) -> Result<(), Error> {
        if self.shards.is_empty() || batch.is_empty() {
            return Ok(());
        }
        for op in batch {
            match op {
                Op::Put { key, value } => self.record(key, value)?,
                Op::PutPartial { key, record } => self.record(key, &record.bytes)?,
                Op::Delete { .. } | Op::DeleteRange { .. } => {}
            }
        }

        while self.shards.values().map(|list| list.bytes).sum::<u64>() > bytes_max
            && let Some(longest) = self.shards.values_mut().max_by_key(|list| list.bytes)
        {
            longest.forget_older_half();
        }
        Ok(())
    }

    fn record(&mut self, stored: &[u8], record: &[u8]) -> Result<(), Error> {
        if stored.first() != Some(&RecordKind::Version.number()) {
            return Ok(());
        }
        if let Some(list) = self.shards.get_mut(&VersionKey::shard_prefix(stored)?) {
            let index = VersionKey::header(stored, record)?.index;
            list.insert(VersionKey::user_key(stored)?, index);
        }
        Ok(())
    }
}

impl ChangedKeys {
    fn insert(&mut self, key: &[u8], index: u64) {
        if let Some(last) = self.indexes.get_mut(key) {
            *last = index.max(*last);
        } else {
            self.bytes = self.bytes.saturating_add(listed_bytes(key));
            self.indexes.insert(Bytes::copy_from_slice(key), index);
        }
    }

    /// Returns the keys from `from` on that may have changed after the log index `since`, in order.
    /// Returns `None` if the list begins later.
    pub(super) fn after(
        &self,
        since: u64,
        from: &[u8],
    ) -> Option<impl Iterator<Item = &Bytes> + use<'_>> {
        let range = self
            .indexes
            .range::<[u8], _>((Bound::Included(from), Bound::Unbounded));
        let changed = range.filter(move |(_, index)| **index > since);
        (since >= self.complete_after).then(|| changed.map(|(key, _)| key))
    }

    /// Removes the keys whose last change is at or before the log index `through`.
    pub(super) fn forget_through(&mut self, through: u64) {
        self.complete_after = self.complete_after.max(through);
        self.indexes.retain(|_, index| *index > through);
        self.bytes = self.indexes.keys().map(|key| listed_bytes(key)).sum();
    }

    fn forget_older_half(&mut self) {
        let mut indexes: Vec<u64> = self.indexes.values().copied().collect();
        indexes.sort_unstable();
        let median = indexes.get(indexes.len() / 2);
        self.forget_through(median.copied().unwrap_or(0));
    }
}

fn listed_bytes(key: &[u8]) -> u64 {
    KEY_OVERHEAD_BYTES.saturating_add(key.len().saturating_as::<u64>())
}
