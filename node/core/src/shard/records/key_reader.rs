//! Reads a key as clients see it: its own sibling set, plus the map that is assembled from its
//! subkeys (the separate records of the map's fields and expiry time).
//!
//! A key has a record as long as any of its subkeys has one. That record contains a summary of the
//! subkeys and changes with them. Reading a key without subkeys therefore takes one lookup, and
//! change detection, scans and backups need only the records of the keys themselves.

use std::ops::ControlFlow;

use meridian_causal::{
    MapBuilder, SUBKEY_PREFIX, SUBKEY_RANGE_END, SiblingSet, Subkey, SubkeyKind, subkey_prefix,
};
use meridian_storage::{Read, TolerantRead, prefix_end};

use super::damaged_values::DamagedValues;
use super::versions::{self, RecordVisitor};
use crate::error::Error;
use crate::shard::cleanup::expiry::with_expiry_applied;
use crate::store::keys::{ShardPrefix, SubkeySummary, VersionKey};

/// Reads the keys of one shard, including their maps.
#[derive(Clone, Copy)]
pub struct LogicalKeyReader<'r> {
    /// The state of the store to read from.
    pub read: &'r dyn Read,
    /// The shard to read.
    pub prefix: ShardPrefix,
    /// If set, versions whose TTL has passed at this time are returned as expired, even if no log
    /// entry has expired them yet.
    pub expire_at_ms: Option<u64>,
}

/// A callback that receives the kind and the sibling set of each subkey (a map's field or its
/// expiry time) of a key.
pub(in crate::shard) type SubkeyVisitor<'v> = dyn FnMut(SubkeyKind<'_>, SiblingSet) + 'v;

impl<'r> LogicalKeyReader<'r> {
    /// Creates a reader that returns exactly the logged state, so a version is live until its
    /// expiry is logged.
    pub const fn as_logged(read: &'r dyn Read, prefix: ShardPrefix) -> Self {
        Self {
            read,
            prefix,
            expire_at_ms: None,
        }
    }

    /// Loads a key's siblings, including its map. Returns an empty set if the key has no record.
    pub fn load(self, key: &[u8]) -> Result<SiblingSet, Error> {
        self.load_stamped(key).map(|(_, set)| set)
    }

    /// Like [`LogicalKeyReader::load`], but returns placeholders for damaged values instead of
    /// failing. For callers that do not need the content of a value.
    pub(in crate::shard) fn load_tolerant(self, key: &[u8]) -> Result<SiblingSet, Error> {
        let store_key = VersionKey::encode(self.prefix, key);
        let Some(record) = self.read.get_partial(&store_key)? else {
            return Ok(SiblingSet::new());
        };
        let (own, _) = DamagedValues::decode(&store_key, &record)?;
        let subkeys = VersionKey::subkey_summary(&store_key, &record.bytes)?;
        self.with_stand_ins(|reader| reader.with_map(key, own, subkeys))
    }

    /// Runs `action` with a reader that returns placeholders for damaged values instead of failing.
    pub(in crate::shard) fn with_stand_ins<T>(
        self,
        action: impl FnOnce(LogicalKeyReader<'_>) -> T,
    ) -> T {
        let read = &TolerantRead(self.read);
        action(LogicalKeyReader { read, ..self })
    }

    /// Like [`LogicalKeyReader::load`], but also returns the key's stamp: the log index of its last
    /// change.
    pub fn load_stamped(self, key: &[u8]) -> Result<(Option<u64>, SiblingSet), Error> {
        let store_key = VersionKey::encode(self.prefix, key);
        let Some(record) = self.read.get(&store_key)? else {
            return Ok((None, SiblingSet::new()));
        };
        let (header, own) = VersionKey::decode_record(&store_key, &record)?;
        let subkeys = VersionKey::subkey_summary(&store_key, &record)?;
        Ok((Some(header.index), self.with_map(key, own, subkeys)?))
    }

    /// Like [`LogicalKeyReader::load_stamped`], but does not read large values, and returns
    /// placeholders for them.
    pub fn load_stamped_without_values(
        self,
        key: &[u8],
    ) -> Result<(Option<u64>, SiblingSet), Error> {
        let store_key = VersionKey::encode(self.prefix, key);
        let Some(record) = self.read.get_without_values(&store_key)? else {
            return Ok((None, SiblingSet::new()));
        };
        let (header, own) = VersionKey::decode_record(&store_key, &record)?;
        let subkeys = VersionKey::subkey_summary(&store_key, &record)?;
        let set = self.with_stand_ins(|reader| reader.with_map(key, own, subkeys))?;
        Ok((Some(header.index), set))
    }

    /// Returns the siblings, including the map, of a key whose record a scan has produced.
    pub fn load_scanned(self, store_key: &[u8], record: &[u8]) -> Result<SiblingSet, Error> {
        let (_, own) = VersionKey::decode_borrowed(store_key, record)?;
        let subkeys = VersionKey::subkey_summary(store_key, record)?;
        self.with_map(VersionKey::user_key(store_key)?, own, subkeys)
    }

    pub(in crate::shard) fn with_map(
        self,
        key: &[u8],
        own: SiblingSet,
        subkeys: Option<SubkeySummary>,
    ) -> Result<SiblingSet, Error> {
        let own = with_expiry_applied(own, self.expire_at_ms);
        if !SubkeySummary::has_visible_fields(subkeys) {
            return Ok(own);
        }
        let mut map = MapBuilder::default();
        self.scan_subkeys(key, &mut |kind, set| map.add_subkey(kind, &set))?;
        Ok(map.finish(own))
    }

    /// Visits the records of a key's map (its subkeys): first the expiry time, and then all fields.
    pub(in crate::shard) fn scan_subkeys(
        self,
        key: &[u8],
        visit: &mut SubkeyVisitor<'_>,
    ) -> Result<(), Error> {
        let from = subkey_prefix(key);
        let to = prefix_end(&from);
        versions::scan(
            self.read,
            self.prefix,
            (&from, Some(&to)),
            &mut |store_key, record| {
                if let Some(subkey) = Subkey::parse(VersionKey::user_key(store_key)?) {
                    let (_, set) = VersionKey::decode_borrowed(store_key, record)?;
                    visit(subkey.kind, with_expiry_applied(set, self.expire_at_ms));
                }
                Ok(ControlFlow::Continue(()))
            },
        )
    }

    /// Visits the records of the keys in `[from, to)` in order, and skips the separate records of
    /// map fields and map expiry times. Without `to`, scans to the end of the shard.
    pub fn scan(
        self,
        (from, to): (&[u8], Option<&[u8]>),
        visit: &mut RecordVisitor<'_>,
    ) -> Result<(), Error> {
        let mut should_continue = true;
        let first_end = to.map_or(SUBKEY_PREFIX, |to| to.min(SUBKEY_PREFIX));
        if from < first_end {
            versions::scan(
                self.read,
                self.prefix,
                (from, Some(first_end)),
                &mut |store_key, record| {
                    visit(store_key, record).inspect(|flow| should_continue = flow.is_continue())
                },
            )?;
        }
        let second_start = from.max(SUBKEY_RANGE_END);
        if should_continue && to.is_none_or(|to| second_start < to) {
            versions::scan(self.read, self.prefix, (second_start, to), visit)?;
        }
        Ok(())
    }
}

/// Returns whether a key has a live sibling or a visible map field, using only its own record.
pub fn is_live_key(store_key: &[u8], record: &[u8], own: &SiblingSet) -> Result<bool, Error> {
    Ok(own.has_live()
        || SubkeySummary::has_visible_fields(VersionKey::subkey_summary(store_key, record)?))
}

/// Returns the size in bytes of the map in `set` as a reader receives it, or 0 if there is no map.
pub fn map_bytes(set: &SiblingSet) -> usize {
    let maps = set
        .siblings()
        .iter()
        .filter(|sibling| sibling.content.map().is_some());
    maps.map(|sibling| sibling.content.size_bytes()).sum()
}
