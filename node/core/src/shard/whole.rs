//! Reads a key as clients see it: its own sibling set, plus the map that is assembled from its
//! subkeys.
//!
//! A key has a record as long as any of its subkeys has one. That record contains a summary of the
//! subkeys and changes with them. Reading a key without subkeys therefore takes one lookup, and
//! stamps, scans and backups need only the records of the keys themselves.

use std::ops::ControlFlow;

use meridian_causal::{Gathering, Label, PARTS_FROM, PARTS_TO, Part, SiblingSet, parts_of};
use meridian_storage::{Read, TolerantRead, prefix_end};

use super::damaged_values::DamagedValues;
use super::expiry::in_time;
use super::versions::{self, VisitRecord};
use crate::error::Error;
use crate::store::keys::{Parts, Place, VersionKey};

/// Reads the keys of one shard, including their maps.
#[derive(Clone, Copy)]
pub struct Whole<'r> {
    /// The state of the store to read from.
    pub read: &'r dyn Read,
    /// The shard to read.
    pub place: Place,
    /// If set, versions that are due at this time are returned as expired, even if their expiry is
    /// not logged yet.
    pub ended_by_ms: Option<u64>,
}

/// A callback that receives the kind and the sibling set of each subkey of a key.
pub(super) type VisitPart<'v> = dyn FnMut(Label<'_>, SiblingSet) + 'v;

impl<'r> Whole<'r> {
    /// Creates a reader that returns exactly the logged state, so a version is live until its
    /// expiry is logged.
    pub const fn logged(read: &'r dyn Read, place: Place) -> Self {
        Self {
            read,
            place,
            ended_by_ms: None,
        }
    }

    /// Loads a key's siblings, including its map. Returns an empty set if the key has no record.
    pub fn load(self, key: &[u8]) -> Result<SiblingSet, Error> {
        self.examine(key).map(|(_, set)| set)
    }

    /// Like [`LogicalKeyReader::load`], but with stand-ins for damaged values. For callers that do
    /// not need the content of a value.
    pub(super) fn load_tolerant(self, key: &[u8]) -> Result<SiblingSet, Error> {
        let stored = VersionKey::encode(self.place, key);
        let Some(record) = self.read.get_partial(&stored)? else {
            return Ok(SiblingSet::new());
        };
        let (own, _) = DamagedValues::decode(&stored, &record)?;
        let parts = VersionKey::parts(&stored, &record.bytes)?;
        self.tolerant(|whole| whole.with_parts(key, own, parts))
    }

    /// Runs `action` with a reader that returns stand-ins for damaged values.
    pub(super) fn tolerant<T>(self, act: impl FnOnce(Whole<'_>) -> T) -> T {
        let read = &TolerantRead(self.read);
        act(Whole { read, ..self })
    }

    /// Like [`LogicalKeyReader::load`], but also returns the key's stamp: the log index of its last
    /// change.
    pub fn examine(self, key: &[u8]) -> Result<(Option<u64>, SiblingSet), Error> {
        let stored = VersionKey::encode(self.place, key);
        let Some(record) = self.read.get(&stored)? else {
            return Ok((None, SiblingSet::new()));
        };
        let (header, own) = VersionKey::decode_record(&stored, &record)?;
        let parts = VersionKey::parts(&stored, &record)?;
        Ok((Some(header.index), self.with_parts(key, own, parts)?))
    }

    /// Like [`LogicalKeyReader::load_stamped`], but with stand-ins for large values, which are not
    /// read.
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

    /// Returns the siblings, including the map, of a key whose record a scan has produced.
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

    /// Visits all subkeys of a key, starting with the expiry subkey.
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

    /// Visits the records of the keys in `[from, to)` in order, and skips subkeys. Without `to`,
    /// scans to the end of the shard.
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

/// Returns whether a key has a live sibling or a visible map field, using only its own record.
pub fn is_counted(stored: &[u8], record: &[u8], own: &SiblingSet) -> Result<bool, Error> {
    Ok(own.has_live() || Parts::show(VersionKey::parts(stored, record)?))
}

/// Returns the size in bytes of the map in `set` as a reader receives it, or 0 if there is no map.
pub fn map_bytes(set: &SiblingSet) -> usize {
    let maps = set
        .siblings()
        .iter()
        .filter(|one| one.content.map().is_some());
    maps.map(|one| one.content.size_bytes()).sum()
}
