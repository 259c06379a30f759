//! A key as readers find it: its own set, and the map that its parts make.
//!
//! A key has a record for as long as a part of it has one, which says so and changes with them. So a key without parts costs one look, and
//! stamps, scans and backups go by the records of keys alone.

use std::ops::ControlFlow;

use meridian_causal::{Gathering, Label, PARTS_FROM, PARTS_TO, Part, SiblingSet, parts_of};
use meridian_storage::{Read, TolerantRead, prefix_end};

use super::damaged_values::DamagedValues;
use super::expiry::in_time;
use super::versions::{self, VisitRecord};
use crate::error::Error;
use crate::store::keys::{Parts, Place, VersionKey};

/// Reads the keys of one shard.
#[derive(Clone, Copy)]
pub struct Whole<'r> {
    /// The state.
    pub read: &'r dyn Read,
    /// The shard.
    pub place: Place,
    /// What has ended by then is shown as if that were logged.
    pub ended_by_ms: Option<u64>,
}

/// Takes the next part of a key.
pub(super) type VisitPart<'v> = dyn FnMut(Label<'_>, SiblingSet) + 'v;

impl<'r> Whole<'r> {
    /// By all that is logged, and no more.
    pub const fn logged(read: &'r dyn Read, place: Place) -> Self {
        Self {
            read,
            place,
            ended_by_ms: None,
        }
    }

    /// What a key holds; empty when there is no record.
    pub fn load(self, key: &[u8]) -> Result<SiblingSet, Error> {
        self.examine(key).map(|(_, set)| set)
    }

    /// Like [`Whole::load`], but with stand-ins for damaged values. For callers that do not need the content of a value.
    pub(super) fn load_tolerant(self, key: &[u8]) -> Result<SiblingSet, Error> {
        let stored = VersionKey::encode(self.place, key);
        let Some(record) = self.read.get_partial(&stored)? else {
            return Ok(SiblingSet::new());
        };
        let (own, _) = DamagedValues::decode(&stored, &record)?;
        let parts = VersionKey::parts(&stored, &record.bytes)?;
        self.tolerant(|whole| whole.with_parts(key, own, parts))
    }

    /// Runs `act` with a reader that returns stand-ins for damaged values.
    pub(super) fn tolerant<T>(self, act: impl FnOnce(Whole<'_>) -> T) -> T {
        let read = &TolerantRead(self.read);
        act(Whole { read, ..self })
    }

    /// Like [`Whole::load`], and also returns the log index of its last change.
    pub fn examine(self, key: &[u8]) -> Result<(Option<u64>, SiblingSet), Error> {
        let stored = VersionKey::encode(self.place, key);
        let Some(record) = self.read.get(&stored)? else {
            return Ok((None, SiblingSet::new()));
        };
        let (header, own) = VersionKey::decode_record(&stored, &record)?;
        let parts = VersionKey::parts(&stored, &record)?;
        Ok((Some(header.index), self.with_parts(key, own, parts)?))
    }

    /// Like [`Whole::examine`], but with stand-ins for large values, which are not read.
    pub fn examine_without_values(self, key: &[u8]) -> Result<(Option<u64>, SiblingSet), Error> {
        let stored = VersionKey::encode(self.place, key);
        let Some(record) = self.read.get_without_values(&stored)? else {
            return Ok((None, SiblingSet::new()));
        };
        let (header, own) = VersionKey::decode_record(&stored, &record)?;
        let parts = VersionKey::parts(&stored, &record)?;
        let set = self.tolerant(|whole| whole.with_parts(key, own, parts))?;
        Ok((Some(header.index), set))
    }

    /// What a key holds whose record a scan shows.
    pub fn visited(self, stored: &[u8], record: &[u8]) -> Result<SiblingSet, Error> {
        let (_, own) = VersionKey::decode_visited(stored, record)?;
        let parts = VersionKey::parts(stored, record)?;
        self.with_parts(VersionKey::user_key(stored)?, own, parts)
    }

    pub(super) fn with_parts(
        self,
        key: &[u8],
        own: SiblingSet,
        parts: Option<Parts>,
    ) -> Result<SiblingSet, Error> {
        let own = in_time(own, self.ended_by_ms);
        if !Parts::show(parts) {
            return Ok(own);
        }
        let mut map = Gathering::default();
        self.parts(key, &mut |label, set| map.take(label, &set))?;
        Ok(map.beside(own))
    }

    /// Visits all parts of a key, its end first.
    pub(super) fn parts(self, key: &[u8], visit: &mut VisitPart<'_>) -> Result<(), Error> {
        let from = parts_of(key);
        let to = prefix_end(&from);
        versions::scan(
            self.read,
            self.place,
            (&from, Some(&to)),
            &mut |stored, record| {
                if let Some(part) = Part::named(VersionKey::user_key(stored)?) {
                    let (_, set) = VersionKey::decode_visited(stored, record)?;
                    visit(part.label, in_time(set, self.ended_by_ms));
                }
                Ok(ControlFlow::Continue(()))
            },
        )
    }

    /// Visits the records of the keys in `[from, to)` in order, and none of a part; without `to`, to the end of the shard.
    pub fn scan(
        self,
        (from, to): (&[u8], Option<&[u8]>),
        visit: &mut VisitRecord<'_>,
    ) -> Result<(), Error> {
        let mut goes_on = true;
        let before = to.map_or(PARTS_FROM, |to| to.min(PARTS_FROM));
        if from < before {
            versions::scan(
                self.read,
                self.place,
                (from, Some(before)),
                &mut |stored, record| {
                    visit(stored, record).inspect(|flow| goes_on = flow.is_continue())
                },
            )?;
        }
        let behind = from.max(PARTS_TO);
        if goes_on && to.is_none_or(|to| behind < to) {
            versions::scan(self.read, self.place, (behind, to), visit)?;
        }
        Ok(())
    }
}

/// Whether a key counts by this record, without its parts being read.
pub fn is_counted(stored: &[u8], record: &[u8], own: &SiblingSet) -> Result<bool, Error> {
    Ok(own.has_live() || Parts::show(VersionKey::parts(stored, record)?))
}

/// Bytes that a reader is shown of a map.
pub fn map_bytes(set: &SiblingSet) -> usize {
    let maps = set
        .siblings()
        .iter()
        .filter(|one| one.content.map().is_some());
    maps.map(|one| one.content.size_bytes()).sum()
}
