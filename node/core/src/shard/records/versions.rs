//! Loads and stores the sibling sets of a shard's keys, and maintains the data derived from them:
//! the conflict, tombstone and expiry indexes, and the totals in the shard's metadata.
//!
//! Invariant: an index entry exists exactly when its key's record requires it. To ensure this,
//! every change to a record goes through [`Applier::load_key`] and [`Applier::store_key_state`].
//! A delete conflict from before feature level `TOMBSTONE_CHECK` has no entry, and neither has
//! a field conflict from before `SAFE_DEFAULTS`.

use std::ops::ControlFlow;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{Dot, NEVER_MS, Sibling, SiblingDedup, SiblingSet, Subkey, SubkeyKind};
use meridian_storage::{PartialRecord, Read};

use super::damaged_values::DamagedValues;
use super::live_bytes::RecordBytes;
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::shard::applier::{Applier, LoadedKey};
use crate::shard::indexes::maintenance;
use crate::store::keys::{
    ConflictKey, DeleteConflictKey, ExpiryKey, FieldConflictKey, LwwLosers, RecordKind,
    ShardPrefix, SubkeySummary, TombstoneKey, VersionKey,
};
use crate::store::record::RecordHeader;

/// Loads the sibling set that is stored directly under a key, or under a subkey (a map's field or
/// expiry time). A key's map is not included. Returns an empty set if there is no record.
///
/// To read a key as clients see it, use `LogicalKeyReader`.
pub fn load(read: &dyn Read, prefix: ShardPrefix, key: &[u8]) -> Result<SiblingSet, Error> {
    let store_key = VersionKey::encode(prefix, key);
    match read.get(&store_key)? {
        Some(record) => VersionKey::decode_record(&store_key, &record).map(|(_, set)| set),
        None => Ok(SiblingSet::new()),
    }
}

/// Like [`load`], but returns placeholders for damaged values instead of failing. For callers that
/// do not need the content of a value.
pub fn load_tolerant(
    read: &dyn Read,
    prefix: ShardPrefix,
    key: &[u8],
) -> Result<SiblingSet, Error> {
    let store_key = VersionKey::encode(prefix, key);
    match read.get_partial(&store_key)? {
        Some(record) => DamagedValues::decode(&store_key, &record).map(|(set, _)| set),
        None => Ok(SiblingSet::new()),
    }
}

/// Returns the log index of a key's last change, or `None` if the key has no record.
pub fn last_change_index(
    read: &dyn Read,
    prefix: ShardPrefix,
    key: &[u8],
) -> Result<Option<u64>, Error> {
    let store_key = VersionKey::encode(prefix, key);
    let record = read.get_without_values(&store_key)?;
    record
        .map(|record| VersionKey::header(&store_key, &record).map(|header| header.index))
        .transpose()
}

/// Returns `record`, which the latest log entry wrote, marked so that a transaction that reads it
/// fails validation if the same entry has overwritten it.
///
/// Validation compares log indexes. Both changes have the same one, so it would miss the second
/// change. An overwritten record is therefore returned with the index `u64::MAX`, which matches no
/// stored record.
pub(crate) fn mark_if_overwritten(read: &dyn Read, store_key: &[u8], record: &Bytes) -> Bytes {
    let is_version = store_key.first() == Some(&RecordKind::Version.number());
    if !is_version
        || read
            .get(store_key)
            .is_ok_and(|current| current.as_ref() == Some(record))
    {
        return record.clone();
    }
    let decoded = VersionKey::decode_record(store_key, record);
    decoded.map_or_else(
        |_error| record.clone(),
        |(header, set)| {
            let index = u64::MAX;
            let subkeys = VersionKey::subkey_summary(store_key, record).unwrap_or_default();
            let collection = VersionKey::collection_state(store_key, record).unwrap_or_default();
            VersionKey::encode_with_summary(
                RecordHeader { index, ..header },
                &set,
                subkeys,
                collection.as_deref(),
            )
        },
    )
}

/// Returns whether `set` has exactly one version, and that version has this value.
pub fn has_single_value(set: &SiblingSet, value: &Bytes, dedup: SiblingDedup) -> bool {
    match set.versions_by(dedup).as_slice() {
        [only] if set.map_extent().is_none() => only.value().as_ref() == Some(value),
        _ => false,
    }
}

/// A scan callback that receives a store key and its record.
pub type RecordVisitor<'v> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, Error> + 'v;

/// Visits the version records of `[from, to)` in key order, including tombstones. Without `to`,
/// scans to the end of the shard.
pub fn scan(
    read: &dyn Read,
    prefix: ShardPrefix,
    (from, to): (&[u8], Option<&[u8]>),
    visit: &mut RecordVisitor<'_>,
) -> Result<(), Error> {
    let (first, end) = VersionKey::range(prefix, from, to);
    let mut outcome = Ok(());
    read.scan(
        &first,
        &end,
        &mut |store_key, record| match visit(store_key, record) {
            Ok(flow) => flow,
            Err(error) => {
                outcome = Err(error);
                ControlFlow::Break(())
            }
        },
    )?;
    outcome
}

/// Like [`scan`], in descending order.
pub(super) fn scan_back(
    read: &dyn Read,
    prefix: ShardPrefix,
    (from, to): (&[u8], Option<&[u8]>),
    visit: &mut RecordVisitor<'_>,
) -> Result<(), Error> {
    let (first, end) = VersionKey::range(prefix, from, to);
    let mut outcome = Ok(());
    read.scan_back(&first, &end, &mut |store_key, record| {
        visit(store_key, record).unwrap_or_else(|error| {
            outcome = Err(error);
            ControlFlow::Break(())
        })
    })?;
    outcome
}

/// The contribution of one sibling set to the shard's conflict, tombstone and expiry indexes, and
/// to its counts of keys, conflicts and tombstones.
#[derive(Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(in crate::shard) struct IndexContribution {
    pub(in crate::shard) is_live: bool,
    pub(in crate::shard) bytes: RecordBytes,
    /// Whether the key is in the index of keys with conflicts. Here siblings count as duplicates
    /// only if they have the same op id, at every feature level. Readers of the index must
    /// therefore skip keys whose siblings have equal content.
    pub(in crate::shard) is_conflict: bool,
    /// Whether the set has both a tombstone and a live sibling.
    is_delete_conflict: bool,
    /// Whether the set is that of a field which may have lost a value.
    is_field_conflict: bool,
    /// The dots of all siblings if all of them are tombstones, and otherwise empty.
    pub(in crate::shard) tombstones: Vec<Dot>,
    /// The times at which the key is listed in the expiry index, sorted and without duplicates.
    /// These are the expiry times of the live siblings, and those of the key that concurrent
    /// counter increments would otherwise outlive.
    pub(in crate::shard) expiries: Vec<u64>,
}

impl IndexContribution {
    /// Computes a sibling set's contribution to the shard's indexes and totals. A subkey does not
    /// count as a key, and its siblings do not count as a conflict.
    pub(in crate::shard) fn new(
        name: &[u8],
        set: &SiblingSet,
        subkeys: Option<SubkeySummary>,
    ) -> Self {
        let (is_live, is_map) = (set.has_live(), SubkeySummary::has_visible_fields(subkeys));
        let kind = Subkey::parse(name).map(|subkey| subkey.kind);
        let is_key = kind.is_none();
        let tombstones = if is_live {
            Vec::new()
        } else {
            dots(set).collect()
        };
        Self {
            is_live: is_key && (is_live || is_map),
            bytes: RecordBytes::new(name, set, subkeys),
            is_conflict: is_key
                && is_live
                && (is_map || set.is_conflict_by(SiblingDedup::Operation)),
            is_delete_conflict: is_live && !set.siblings().iter().all(Sibling::is_live),
            is_field_conflict: matches!(kind, Some(SubkeyKind::Field(field)) if set.may_have_lost_value(field)),
            tombstones,
            expiries: expiry_times(set, subkeys.is_some_and(|subkeys| subkeys.is_recounting)),
        }
    }
}

fn expiry_times(set: &SiblingSet, is_recounting: bool) -> Vec<u64> {
    let live = set.siblings().iter().filter(|sibling| sibling.is_live());
    let times = live.filter_map(|sibling| sibling.expires_at_ms);
    let mut times: Vec<u64> = times.filter(|time| *time != NEVER_MS).collect();
    times.extend(
        set.overdue_counters()
            .iter()
            .map(|(expiry_ms, _)| *expiry_ms),
    );
    // The expiry scan also drives the recount of a collection, which is always due.
    times.extend(is_recounting.then_some(1));
    times.sort_unstable();
    times.dedup();
    times
}

/// Returns the dots of all siblings.
pub(in crate::shard) fn dots(set: &SiblingSet) -> impl Iterator<Item = Dot> + '_ {
    set.siblings().iter().map(|sibling: &Sibling| sibling.dot)
}

impl Applier<'_, '_, '_> {
    /// Loads the sibling set of a key or subkey for modification.
    pub(in crate::shard) fn load_key(&self, key: &[u8]) -> Result<LoadedKey, Error> {
        let store_key = VersionKey::encode(self.prefix, key);
        let record = self.work.get_partial(&store_key)?;
        Self::decode_key(key, store_key, record)
    }

    /// Like [`Applier::load_key`], for a key that is known to have no record.
    pub(in crate::shard) fn absent_key(&self, key: &[u8]) -> Result<LoadedKey, Error> {
        Self::decode_key(key, VersionKey::encode(self.prefix, key), None)
    }

    fn decode_key(
        key: &[u8],
        store_key: Vec<u8>,
        record: Option<PartialRecord>,
    ) -> Result<LoadedKey, Error> {
        let ((set, damaged), subkeys) = match &record {
            Some(record) => (
                DamagedValues::decode(&store_key, record)?,
                VersionKey::subkey_summary(&store_key, &record.bytes)?,
            ),
            None => Default::default(),
        };
        let collection = record
            .as_ref()
            .map(|record| VersionKey::collection_state(&store_key, &record.bytes));
        Ok(LoadedKey {
            indexed: IndexContribution::new(key, &set, subkeys),
            collection: collection.transpose()?.flatten(),
            store_key,
            record: record.map(|record| record.bytes),
            set,
            subkeys,
            damaged,
        })
    }

    /// Like [`Applier::load_key`], but without reading a large value. Returns `None` if the key has
    /// map subkeys or several siblings.
    ///
    /// The sibling may hold a placeholder that is not marked as one, so the result may be stored
    /// only after a write has replaced that sibling.
    pub(in crate::shard) fn load_key_without_value(
        &self,
        key: &[u8],
    ) -> Result<Option<LoadedKey>, Error> {
        let store_key = VersionKey::encode(self.prefix, key);
        let record = self.work.get_without_values(&store_key)?;
        let (set, subkeys) = match &record {
            Some(record) => (
                VersionKey::decode_record(&store_key, record)?.1,
                VersionKey::subkey_summary(&store_key, record)?,
            ),
            None => Default::default(),
        };
        let is_simple = set.siblings().len() <= 1 && subkeys.is_none();
        Ok(is_simple.then(|| LoadedKey {
            indexed: IndexContribution::new(key, &set, subkeys),
            store_key,
            record,
            set,
            subkeys,
            collection: None,
            damaged: DamagedValues::default(),
        }))
    }

    /// Stores a modified sibling set and updates the indexes and totals. A set without siblings is
    /// dropped, unless its context covers writes that have not arrived yet.
    pub(in crate::shard) fn store_key_state(
        &mut self,
        key: &[u8],
        state: LoadedKey,
    ) -> Result<(), Error> {
        self.store_with_header(key, state, self.header)
    }

    /// Like `store_key_state`, but labels the record with the log index and timestamp in `header`,
    /// which may be those of an earlier entry.
    pub(in crate::shard) fn store_with_header(
        &mut self,
        key: &[u8],
        mut state: LoadedKey,
        header: RecordHeader,
    ) -> Result<(), Error> {
        maintenance::note_change(self, key)?;
        self.update_indexes(
            key,
            &state.indexed,
            &IndexContribution::new(key, &state.set, state.subkeys),
        );
        let is_retained =
            !state.set.is_empty() || !state.set.context().is_within(&self.meta.received);
        if !is_retained && state.record.is_some() {
            self.meta
                .record_dropped_context(std::mem::take(&mut state.set).context());
        }
        if is_retained || state.subkeys.is_some() {
            let record = VersionKey::encode_with_summary(
                header,
                &state.set,
                state.subkeys,
                state.collection.as_deref(),
            );
            let mut record = state
                .damaged
                .mark_damaged_ranges(&state.store_key, record)?;
            if self.injected_bugs.store_stand_ins.is_on() {
                record.damaged.clear();
            }
            self.work.put_partial(state.store_key.into(), record);
        } else if state.record.is_some() {
            self.log_deletion(key);
            self.work.delete(state.store_key);
        }
        let Some(subkey) = Subkey::parse(key) else {
            return Ok(());
        };
        let before = state
            .record
            .map(|record| VersionKey::decode_record(key, &record));
        let before = before.transpose()?.map(|(_, set)| set);
        self.update_map_summary(
            subkey,
            [before.as_ref(), Some(&state.set).filter(|_| is_retained)],
        )
    }

    /// Drops a sibling set permanently. A key that still has map subkeys keeps its own record and
    /// the log index of its last change, so it does not appear modified.
    pub(in crate::shard) fn drop_set(
        &mut self,
        key: &[u8],
        mut state: LoadedKey,
    ) -> Result<(), Error> {
        self.meta
            .record_dropped_context(std::mem::take(&mut state.set).context());
        let header = state
            .record
            .as_ref()
            .map(|record| VersionKey::header(&state.store_key, record));
        let header = header.transpose()?.unwrap_or(self.header);
        self.store_with_header(key, state, header)
    }

    /// Updates the shard's indexes and totals for a key whose contribution to them changes from
    /// `before` to `after`.
    fn update_indexes(
        &mut self,
        key: &[u8],
        before: &IndexContribution,
        after: &IndexContribution,
    ) {
        adjust_total(
            &mut self.meta.keys,
            before.is_live.into(),
            after.is_live.into(),
        );
        adjust_total(
            &mut self.meta.conflicts,
            before.is_conflict.into(),
            after.is_conflict.into(),
        );
        adjust_total(
            &mut self.meta.tombstones,
            before.tombstones.len(),
            after.tombstones.len(),
        );
        self.adjust_sizes(key, before.bytes, after.bytes);

        if before.is_conflict != after.is_conflict {
            let store_key = ConflictKey::encode(self.prefix, key);
            if after.is_conflict {
                let record = ConflictKey::encode_record(self.header, &LwwLosers::new());
                self.work.put(store_key, record);
            } else {
                self.work.delete(store_key);
            }
        }
        if before.is_delete_conflict != after.is_delete_conflict
            && self.meta.feature_level >= FeatureLevel::TOMBSTONE_CHECK
        {
            let store_key = DeleteConflictKey::encode(self.prefix, key);
            if after.is_delete_conflict {
                self.work
                    .put(store_key, DeleteConflictKey::encode_record(self.header));
            } else {
                self.work.delete(store_key);
            }
        }
        if before.is_field_conflict != after.is_field_conflict {
            self.index_field_conflict(key, after.is_field_conflict);
        }
        self.index_tombstones(key, &before.tombstones, &after.tombstones);
        self.index_expiries(key, &before.expiries, &after.expiries);
    }

    fn index_field_conflict(&mut self, name: &[u8], is_conflict: bool) {
        if self.meta.feature_level >= FeatureLevel::SAFE_DEFAULTS
            && let Some(Subkey {
                key,
                kind: SubkeyKind::Field(field),
            }) = Subkey::parse(name)
        {
            let store_key = FieldConflictKey::encode(self.prefix, key, field);
            if is_conflict {
                self.work
                    .put(store_key, FieldConflictKey::encode_record(self.header));
            } else {
                self.work.delete(store_key);
            }
        }
    }

    fn index_expiries(&mut self, key: &[u8], before: &[u64], after: &[u64]) {
        for removed in before.iter().filter(|time| !after.contains(time)) {
            self.work
                .delete(ExpiryKey::encode(self.prefix, *removed, key));
        }
        for added in after.iter().filter(|time| !before.contains(time)) {
            let store_key = ExpiryKey::encode(self.prefix, *added, key);
            self.watermarks.expiries.record_insert(&store_key);
            self.work
                .put(store_key, ExpiryKey::encode_record(self.header));
        }
    }

    fn index_tombstones(&mut self, key: &[u8], before: &[Dot], after: &[Dot]) {
        for removed in before.iter().filter(|dot| !after.contains(dot)) {
            self.work
                .delete(TombstoneKey::encode(self.prefix, *removed));
        }
        for added in after.iter().filter(|dot| !before.contains(dot)) {
            let store_key = TombstoneKey::encode(self.prefix, *added);
            self.watermarks.record_tombstone(*added, &store_key);
            let record = TombstoneKey::encode_record(self.header, key);
            self.work.put(store_key, record);
        }
    }
}

/// Adjusts `total` for a contribution that changes from `before` to `after`.
pub(in crate::shard) fn adjust_total(total: &mut u64, before: usize, after: usize) {
    let [before, after] = [before, after].map(SaturatingAs::saturating_as::<u64>);
    let n = total.saturating_add(after).checked_sub(before);
    assert!(
        n.is_some(),
        "internal error: a shard's count of stored versions would become negative"
    );
    *total = n.unwrap_or(0);
}

/// Returns a copy of the canonical encoding of the sibling set in a stored record, without the rest
/// of the record, such as its header.
pub(in crate::shard) fn set_bytes(store_key: &[u8], record: &[u8]) -> Result<Bytes, Error> {
    VersionKey::set_bytes(store_key, record).map(Bytes::copy_from_slice)
}
