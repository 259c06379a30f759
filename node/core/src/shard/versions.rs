//! Loads and stores the sibling sets of a shard's keys, and maintains the data derived from them:
//! the conflict, tombstone and expiry indexes, and the totals in the shard's metadata.
//!
//! Invariant: an index entry exists exactly when its key's record requires it. To ensure this,
//! every change to a record goes through [`Applier::load_key`] and [`Applier::store_key_state`].

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{Dot, NEVER_MS, Part, Sameness, Sibling, SiblingSet};
use meridian_storage::Read;

use super::damaged_values::DamagedValues;
use super::step::{Held, Step};
use crate::error::Error;
use crate::store::keys::{
    ConflictKey, ExpiryKey, Kind, Losers, Parts, Place, TombstoneKey, VersionKey,
};
use crate::store::record::Header;

/// Loads the sibling set of a subkey, or of a key without its subkeys. Returns an empty set if
/// there is no record.
///
/// To read a key as clients see it, use `LogicalKeyReader`.
pub fn load(read: &dyn Read, place: Place, key: &[u8]) -> Result<SiblingSet, Error> {
    let stored = VersionKey::encode(place, key);
    match read.get(&stored)? {
        Some(record) => VersionKey::decode_record(&stored, &record).map(|(_, set)| set),
        None => Ok(SiblingSet::new()),
    }
}

/// Like [`load`], but with stand-ins for damaged values. For callers that do not need the content
/// of a value.
pub fn load_tolerant(read: &dyn Read, place: Place, key: &[u8]) -> Result<SiblingSet, Error> {
    let stored = VersionKey::encode(place, key);
    match read.get_partial(&stored)? {
        Some(record) => DamagedValues::decode(&stored, &record).map(|(set, _)| set),
        None => Ok(SiblingSet::new()),
    }
}

/// Returns the log index of a key's last change, or `None` if the key has no record.
pub fn stamp(read: &dyn Read, place: Place, key: &[u8]) -> Result<Option<u64>, Error> {
    let stored = VersionKey::encode(place, key);
    let record = read.get_without_values(&stored)?;
    record
        .map(|record| VersionKey::header(&stored, &record).map(|header| header.index))
        .transpose()
}

/// Returns `record`, which the latest entry wrote, for a reader of the state in which it was
/// current.
///
/// If the same entry then wrote the key again, both changes have the same log index, so validating
/// the read would miss the second change. In that case the returned record has the index
/// `u64::MAX`, which matches no stored record.
pub(crate) fn of_its_moment(read: &dyn Read, stored: &[u8], record: &Bytes) -> Bytes {
    let is_version = stored.first() == Some(&Kind::Version.number());
    if !is_version
        || read
            .get(stored)
            .is_ok_and(|now| now.as_ref() == Some(record))
    {
        return record.clone();
    }
    let decoded = VersionKey::decode_record(stored, record);
    decoded.map_or_else(
        |_damaged| record.clone(),
        |(header, set)| {
            let index = u64::MAX;
            let parts = VersionKey::parts(stored, record).unwrap_or_default();
            VersionKey::encode_with_parts(Header { index, ..header }, &set, parts)
        },
    )
}

/// Returns whether `set` has exactly one version, and that version has this value.
pub fn holds_value(set: &SiblingSet, value: &Bytes, sameness: Sameness) -> bool {
    match set.versions_by(sameness).as_slice() {
        [only] => only.value().as_ref() == Some(value),
        _ => false,
    }
}

/// A scan callback that receives a store key and its record.
pub type VisitRecord<'v> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, Error> + 'v;

/// Visits the version records of `[from, to)` in key order, including tombstones. Without `to`,
/// scans to the end of the shard.
pub fn scan(
    read: &dyn Read,
    place: Place,
    (from, to): (&[u8], Option<&[u8]>),
    visit: &mut VisitRecord<'_>,
) -> Result<(), Error> {
    let (first, end) = VersionKey::range(place, from, to);
    let mut outcome = Ok(());
    read.scan(
        &first,
        &end,
        &mut |stored, record| match visit(stored, record) {
            Ok(flow) => flow,
            Err(error) => {
                outcome = Err(error);
                ControlFlow::Break(())
            }
        },
    )?;
    outcome
}

/// The contribution of one sibling set to the shard's indexes and totals.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Facts {
    live: bool,
    /// Whether the key is in the conflict index. Siblings are deduplicated by op id only, at every
    /// feature level, so readers of the index must skip keys whose siblings have equal content.
    conflict: bool,
    /// The dots of all siblings if all of them are tombstones, and otherwise empty.
    tombstones: Vec<Dot>,
    /// The expiry times of the live siblings, and the times that counter siblings would outlive.
    /// Sorted and without duplicates.
    expiries: Vec<u64>,
}

impl Facts {
    /// Computes the index state of a sibling set. A subkey does not count as a key, and its
    /// siblings do not count as a conflict.
    fn of(name: &[u8], set: &SiblingSet, parts: Option<Parts>) -> Self {
        let (live, is_map) = (set.has_live(), Parts::show(parts));
        let is_key = Part::named(name).is_none();
        let tombstones = if live {
            Vec::new()
        } else {
            dots(set).collect()
        };
        Self {
            live: is_key && (live || is_map),
            conflict: is_key && live && (is_map || set.is_conflict_by(Sameness::Operation)),
            tombstones,
            expiries: expiries(set),
        }
    }
}

fn expiries(set: &SiblingSet) -> Vec<u64> {
    let live = set.siblings().iter().filter(|sibling| sibling.is_live());
    let times = live.filter_map(|sibling| sibling.expires_at_ms);
    let mut times: Vec<u64> = times.filter(|time| *time != NEVER_MS).collect();
    times.extend(set.outlived().iter().map(|(end_ms, _)| *end_ms));
    times.sort_unstable();
    times.dedup();
    times
}

/// Returns the dots of all siblings.
pub(super) fn dots(set: &SiblingSet) -> impl Iterator<Item = Dot> + '_ {
    set.siblings().iter().map(|sibling: &Sibling| sibling.dot)
}

impl Step<'_, '_, '_> {
    /// Loads the sibling set of a key or subkey for modification.
    pub(super) fn hold(&self, key: &[u8]) -> Result<Held, Error> {
        let stored = VersionKey::encode(self.place, key);
        let record = self.work.get_partial(&stored)?;
        let ((set, damaged), parts) = match &record {
            Some(record) => (
                DamagedValues::decode(&stored, record)?,
                VersionKey::parts(&stored, &record.bytes)?,
            ),
            None => Default::default(),
        };
        Ok(Held {
            before: Facts::of(key, &set, parts),
            stored,
            record: record.map(|record| record.bytes),
            set,
            parts,
            damaged,
        })
    }

    /// Like [`Applier::load_key`], but without reading a large value. Returns `None` if the key has
    /// subkeys or several siblings.
    ///
    /// The sibling may hold an unmarked stand-in, so the result may be stored only after a write
    /// has replaced that sibling.
    pub(super) fn hold_without_value(&self, key: &[u8]) -> Result<Option<Held>, Error> {
        let stored = VersionKey::encode(self.place, key);
        let record = self.work.get_without_values(&stored)?;
        let (set, parts) = match &record {
            Some(record) => (
                VersionKey::decode_record(&stored, record)?.1,
                VersionKey::parts(&stored, record)?,
            ),
            None => Default::default(),
        };
        let is_simple = set.siblings().len() <= 1 && parts.is_none();
        Ok(is_simple.then(|| Held {
            before: Facts::of(key, &set, parts),
            stored,
            record,
            set,
            parts,
            damaged: DamagedValues::default(),
        }))
    }

    /// Stores a modified sibling set and updates the indexes and totals. A set without siblings is
    /// dropped, unless its context covers writes that have not arrived yet.
    pub(super) fn store(&mut self, key: &[u8], held: Held) -> Result<(), Error> {
        self.store_as(key, held, self.header)
    }

    /// Like `store_key_state`, but writes the record with `header`, which may be that of an earlier
    /// entry.
    pub(super) fn store_as(
        &mut self,
        key: &[u8],
        mut held: Held,
        header: Header,
    ) -> Result<(), Error> {
        self.index(key, &held.before, &Facts::of(key, &held.set, held.parts));
        let stands = !held.set.is_empty() || !held.set.context().within(&self.meta.received);
        if !stands && held.record.is_some() {
            self.meta.forget(std::mem::take(&mut held.set).context());
        }
        if stands || held.parts.is_some() {
            let record = VersionKey::encode_with_parts(header, &held.set, held.parts);
            let mut record = held.damaged.mark(&held.stored, record)?;
            if self.planted.store_stand_ins.is_on() {
                record.damaged.clear();
            }
            self.work.put_partial(held.stored.into(), record);
        } else if held.record.is_some() {
            self.note_gone(key);
            self.work.delete(held.stored);
        }
        let Some(part) = Part::named(key) else {
            return Ok(());
        };
        let before = held
            .record
            .map(|record| VersionKey::decode_record(key, &record));
        let before = before.transpose()?.map(|(_, set)| set);
        self.part_changed(part, [before.as_ref(), Some(&held.set).filter(|_| stands)])
    }

    /// Drops a sibling set permanently. A key with subkeys keeps its record and the log index of
    /// its last change, so it does not appear modified.
    pub(super) fn drop_set(&mut self, key: &[u8], mut held: Held) -> Result<(), Error> {
        self.meta.forget(std::mem::take(&mut held.set).context());
        let header = held
            .record
            .as_ref()
            .map(|record| VersionKey::header(&held.stored, record));
        let header = header.transpose()?.unwrap_or(self.header);
        self.store_as(key, held, header)
    }

    /// Updates the indexes and totals for a key whose index state changes from `before` to `after`.
    fn index(&mut self, key: &[u8], before: &Facts, after: &Facts) {
        count(&mut self.meta.keys, before.live.into(), after.live.into());
        count(
            &mut self.meta.conflicts,
            before.conflict.into(),
            after.conflict.into(),
        );
        count(
            &mut self.meta.tombstones,
            before.tombstones.len(),
            after.tombstones.len(),
        );
        if before.conflict != after.conflict {
            let stored = ConflictKey::encode(self.place, key);
            if after.conflict {
                let record = ConflictKey::encode_record(self.header, &Losers::new());
                self.work.put(stored, record);
            } else {
                self.work.delete(stored);
            }
        }
        self.index_tombstones(key, &before.tombstones, &after.tombstones);
        self.index_expiries(key, &before.expiries, &after.expiries);
    }

    fn index_expiries(&mut self, key: &[u8], before: &[u64], after: &[u64]) {
        for gone in before.iter().filter(|time| !after.contains(time)) {
            self.work.delete(ExpiryKey::encode(self.place, *gone, key));
        }
        for come in after.iter().filter(|time| !before.contains(time)) {
            let stored = ExpiryKey::encode(self.place, *come, key);
            self.fronts.ends.entered(&stored);
            self.work.put(stored, ExpiryKey::encode_record(self.header));
        }
    }

    fn index_tombstones(&mut self, key: &[u8], before: &[Dot], after: &[Dot]) {
        for gone in before.iter().filter(|dot| !after.contains(dot)) {
            self.work.delete(TombstoneKey::encode(self.place, *gone));
        }
        for come in after.iter().filter(|dot| !before.contains(dot)) {
            let stored = TombstoneKey::encode(self.place, *come);
            self.fronts.buried(*come, &stored);
            let record = TombstoneKey::encode_record(self.header, key);
            self.work.put(stored, record);
        }
    }
}

/// Adjusts `total` for a contribution that changes from `before` to `after`.
pub(super) fn count(counter: &mut u64, before: usize, after: usize) {
    let [before, after] = [before, after].map(|counted| u64::try_from(counted).unwrap_or(u64::MAX));
    let counted = counter.saturating_add(after).checked_sub(before);
    assert!(
        counted.is_some(),
        "internal error: a shard's count of stored versions would become negative"
    );
    *counter = counted.unwrap_or(0);
}

/// Returns a copy of the canonical encoding of a record's sibling set, without the record's frame.
pub(super) fn set_bytes(stored: &[u8], record: &[u8]) -> Result<Bytes, Error> {
    VersionKey::set_bytes(stored, record).map(Bytes::copy_from_slice)
}
