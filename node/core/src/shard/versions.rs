//! The sets of a shard's keys, and what is derived from them: the indexes of conflicts, tombstones and expiries, and counts.
//!
//! Invariant: an index entry is there exactly when its key's record says so. Every change of a record goes through
//! [`Step::hold`] and [`Step::store`].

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

/// The set of a key without its parts, or of a part; empty when there is no record. Readers: [`super::whole`].
pub fn load(read: &dyn Read, place: Place, key: &[u8]) -> Result<SiblingSet, Error> {
    let stored = VersionKey::encode(place, key);
    match read.get(&stored)? {
        Some(record) => VersionKey::decode_record(&stored, &record).map(|(_, set)| set),
        None => Ok(SiblingSet::new()),
    }
}

/// Like [`load`], but with stand-ins for damaged values. For callers that do not need the content of a value.
pub fn load_tolerant(read: &dyn Read, place: Place, key: &[u8]) -> Result<SiblingSet, Error> {
    let stored = VersionKey::encode(place, key);
    match read.get_partial(&stored)? {
        Some(record) => DamagedValues::decode(&stored, &record).map(|(set, _)| set),
        None => Ok(SiblingSet::new()),
    }
}

/// The log index of a key's last change; `None` when there is no record.
pub fn stamp(read: &dyn Read, place: Place, key: &[u8]) -> Result<Option<u64>, Error> {
    let stored = VersionKey::encode(place, key);
    let record = read.get_without_values(&stored)?;
    record
        .map(|record| VersionKey::header(&stored, &record).map(|header| header.index))
        .transpose()
}

/// A record that an entry has written, for a reader of the state in which it was the newest. Where the same entry has written the key
/// again, both changes have one index: a reader that is to find out whether the key has changed since gets one that none has.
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

/// Whether a set shows exactly one version, with this value.
pub fn holds_value(set: &SiblingSet, value: &Bytes, sameness: Sameness) -> bool {
    match set.versions_by(sameness).as_slice() {
        [only] => only.value().as_ref() == Some(value),
        _ => false,
    }
}

/// Takes a stored key and its record.
pub type VisitRecord<'v> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, Error> + 'v;

/// Visits the records of `[from, to)` in key order, tombstones too; without `to`, to the end of the shard.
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

/// What indexes and counts say of a set.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Facts {
    live: bool,
    /// By operations, at every feature level: a reader of the index passes over what says the same.
    conflict: bool,
    /// Dots of all siblings, if all are tombstones.
    tombstones: Vec<Dot>,
    /// When live siblings expire, and what counts have outlived; sorted, each time once.
    expiries: Vec<u64>,
}

impl Facts {
    /// A part is no key, and its versions are no conflict.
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

/// The dots of all siblings.
pub(super) fn dots(set: &SiblingSet) -> impl Iterator<Item = Dot> + '_ {
    set.siblings().iter().map(|sibling: &Sibling| sibling.dot)
}

impl Step<'_, '_, '_> {
    /// Takes up the set of a key, or of a part, in order to change it.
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

    /// Like [`Step::hold`], but without reading a large value. Returns `None` if the key has parts or several siblings.
    ///
    /// The sibling may hold an unmarked stand-in, so the result may be stored only after a write has replaced that sibling.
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

    /// Writes a set back, with the indexes and counts that follow from it. A set without siblings is dropped, unless
    /// its context covers writes that are still to come.
    pub(super) fn store(&mut self, key: &[u8], held: Held) -> Result<(), Error> {
        self.store_as(key, held, self.header)
    }

    /// The same as a change of another entry.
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

    /// Drops a set for good. A key with parts keeps its record, and is no other for that.
    pub(super) fn drop_set(&mut self, key: &[u8], mut held: Held) -> Result<(), Error> {
        self.meta.forget(std::mem::take(&mut held.set).context());
        let header = held
            .record
            .as_ref()
            .map(|record| VersionKey::header(&held.stored, record));
        let header = header.transpose()?.unwrap_or(self.header);
        self.store_as(key, held, header)
    }

    /// Brings indexes and counts from `before` to `after`.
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

/// Counts what was there before and is there after.
pub(super) fn count(counter: &mut u64, before: usize, after: usize) {
    let [before, after] = [before, after].map(|counted| u64::try_from(counted).unwrap_or(u64::MAX));
    let counted = counter.saturating_add(after).checked_sub(before);
    assert!(
        counted.is_some(),
        "internal error: a shard's count of stored versions would become negative"
    );
    *counter = counted.unwrap_or(0);
}

/// A key's canonical bytes without its record's frame, copied.
pub(super) fn set_bytes(stored: &[u8], record: &[u8]) -> Result<Bytes, Error> {
    VersionKey::set_bytes(stored, record).map(Bytes::copy_from_slice)
}
