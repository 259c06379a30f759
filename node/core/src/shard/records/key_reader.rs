//! Reads a key as clients see it: its own sibling set, plus the map that is assembled from its
//! subkeys (the separate records of the map's fields and expiry time).
//!
//! A key has a record as long as any of its subkeys has one. That record contains a summary of the
//! subkeys and changes with them. Reading a key without subkeys therefore takes one lookup, and
//! change detection, scans and backups need only the records of the keys themselves.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{
    MapBuilder, SUBKEY_PREFIX, SUBKEY_RANGE_END, SiblingSet, Subkey, SubkeyKind, subkey_prefix,
};
use meridian_storage::{Read, TolerantRead, prefix_end};

use super::collection_reader::CollectionReader;
use super::damaged_values::DamagedValues;
use super::versions::{self, RecordVisitor};
use crate::api::field_selection::FieldSelection;
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::shard::cleanup::expiry::with_expiry_applied;
use crate::store::keys::{CollectionState, ShardPrefix, SubkeySummary, VersionKey};

/// The size up to which a map without an index is returned whole despite a selection. That saves a
/// script a second read.
const ALWAYS_WHOLE_BYTES_MAX: u64 = 4 << 10;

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
    /// The feature level whose limits apply to the changes that a read evaluates without storing them.
    pub level: FeatureLevel,
}

/// A callback that receives the kind and the sibling set of each subkey of a key.
pub(in crate::shard) type SubkeyVisitor<'v> = dyn FnMut(SubkeyKind<'_>, SiblingSet) + 'v;

impl<'r> LogicalKeyReader<'r> {
    /// Creates a reader that returns exactly the logged state, so a version is live until its
    /// expiry is logged.
    pub const fn as_logged(read: &'r dyn Read, prefix: ShardPrefix) -> Self {
        Self {
            read,
            prefix,
            expire_at_ms: None,
            level: FeatureLevel::NEWEST,
        }
    }

    /// Loads a key's siblings, including its map. Returns an empty set if the key has no record. A map
    /// that is too large for one read has no fields ([`SiblingSet::has_oversized_map`]).
    pub fn load(self, key: &[u8]) -> Result<SiblingSet, Error> {
        self.load_stamped(key, None).map(|(_, set)| set)
    }

    /// Loads a key for a caller that needs no value and no field. Damaged values are replaced by
    /// placeholders.
    pub(crate) fn load_tolerant(self, key: &[u8]) -> Result<SiblingSet, Error> {
        let store_key = VersionKey::encode(self.prefix, key);
        let Some(record) = self.read.get_partial(&store_key)? else {
            return Ok(SiblingSet::new());
        };
        let (own, _) = DamagedValues::decode(&store_key, &record)?;
        self.with_stand_ins(|reader| {
            reader.with_map(
                own,
                (&store_key, &record.bytes),
                Some(&FieldSelection::NONE),
            )
        })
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
    /// change. With a `selection`, a map may have only the selected fields.
    pub fn load_stamped(
        self,
        key: &[u8],
        selection: Option<&FieldSelection>,
    ) -> Result<(Option<u64>, SiblingSet), Error> {
        let store_key = VersionKey::encode(self.prefix, key);
        let Some(record) = self.read.get(&store_key)? else {
            return Ok((None, SiblingSet::new()));
        };
        let (header, own) = VersionKey::decode_record(&store_key, &record)?;
        Ok((
            Some(header.index),
            self.with_map(own, (&store_key, &record), selection)?,
        ))
    }

    /// Like [`LogicalKeyReader::load_stamped`], but a map may look as if it had only the fields `names`. That takes a
    /// lookup for each, instead of a scan of a small map.
    pub(crate) fn load_only_fields(
        self,
        key: &[u8],
        names: &[Bytes],
    ) -> Result<(Option<u64>, SiblingSet), Error> {
        let store_key = VersionKey::encode(self.prefix, key);
        let Some(record) = self.read.get(&store_key)? else {
            return Ok((None, SiblingSet::new()));
        };
        let (header, own) = VersionKey::decode_record(&store_key, &record)?;
        let summary = VersionKey::subkey_summary(&store_key, &record)?;
        let is_simple =
            !own.has_live() && VersionKey::collection_state(&store_key, &record)?.is_none();
        let Some(summary) = summary.filter(|_| is_simple) else {
            let selection = FieldSelection::Named(names.to_vec());
            let set = self.with_map(own, (&store_key, &record), Some(&selection))?;
            return Ok((Some(header.index), set));
        };

        let mut map = MapBuilder::default();
        let expiry = summary.may_have_expiry().then_some(SubkeyKind::Expiry);
        for kind in expiry
            .into_iter()
            .chain(names.iter().map(|name| SubkeyKind::Field(name)))
        {
            let set = versions::load(self.read, self.prefix, &Subkey { key, kind }.name())?;
            map.add_subkey(kind, &with_expiry_applied(set, self.expire_at_ms));
        }
        Ok((Some(header.index), map.finish(own)))
    }

    /// Like [`LogicalKeyReader::load_stamped`], but does not read large values, and returns
    /// placeholders for them.
    pub fn load_stamped_without_values(
        self,
        key: &[u8],
        selection: Option<&FieldSelection>,
    ) -> Result<(Option<u64>, SiblingSet), Error> {
        let store_key = VersionKey::encode(self.prefix, key);
        let Some(record) = self.read.get_without_values(&store_key)? else {
            return Ok((None, SiblingSet::new()));
        };
        let (header, own) = VersionKey::decode_record(&store_key, &record)?;
        let set =
            self.with_stand_ins(|reader| reader.with_map(own, (&store_key, &record), selection))?;
        Ok((Some(header.index), set))
    }

    /// Returns the siblings, including the map, of a key whose record a scan has produced.
    pub fn load_scanned(
        self,
        store_key: &[u8],
        record: &[u8],
        selection: Option<&FieldSelection>,
    ) -> Result<SiblingSet, Error> {
        let (_, own) = VersionKey::decode_borrowed(store_key, record)?;
        self.with_map(own, (store_key, record), selection)
    }

    /// Adds the map of the key that is stored as `record` to the key's `own` siblings.
    pub(in crate::shard) fn with_map(
        self,
        own: SiblingSet,
        (store_key, record): (&[u8], &[u8]),
        selection: Option<&FieldSelection>,
    ) -> Result<SiblingSet, Error> {
        let own = with_expiry_applied(own, self.expire_at_ms);
        let summary = VersionKey::subkey_summary(store_key, record)?;
        let Some(summary) = summary.filter(|_| SubkeySummary::has_visible_fields(summary)) else {
            return Ok(own);
        };
        let key = VersionKey::user_key(store_key)?;
        let whole = if let Some(state) = &VersionKey::collection_state(store_key, record)? {
            let collection = self.collection(key, summary, state);
            // Only the whole map shows whether it wins over a concurrent value.
            let needs_whole = own.has_live() && collection.fits_whole();
            match selection {
                Some(selection) if !needs_whole => return collection.select(own, selection),
                Some(selection) => match collection.whole(own.clone())? {
                    whole if whole.has_oversized_map() => return collection.select(own, selection),
                    whole => whole,
                },
                None => return collection.whole(own),
            }
        } else {
            let mut map = MapBuilder::default();
            self.scan_subkeys(key, &mut |kind, set| map.add_subkey(kind, &set))?;
            map.finish(own)
        };
        let selection = selection.filter(|_| summary.bytes > ALWAYS_WHOLE_BYTES_MAX);
        Ok(selection
            .and_then(|selection| select_fields(&whole, selection))
            .unwrap_or(whole))
    }

    pub(in crate::shard) const fn collection<'c>(
        self,
        key: &'c [u8],
        summary: SubkeySummary,
        state: &'c CollectionState,
    ) -> CollectionReader<'c>
    where
        'r: 'c,
    {
        CollectionReader {
            read: self.read,
            prefix: self.prefix,
            key,
            summary,
            state,
            expire_at_ms: self.expire_at_ms,
            level: self.level,
        }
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

    /// Like [`Self::scan`], in descending order.
    pub fn scan_back(
        self,
        (from, to): (&[u8], Option<&[u8]>),
        visit: &mut RecordVisitor<'_>,
    ) -> Result<(), Error> {
        let above = (from.max(SUBKEY_RANGE_END), to);
        let below = (
            from,
            Some(to.map_or(SUBKEY_PREFIX, |to| to.min(SUBKEY_PREFIX))),
        );

        let mut should_continue = true;
        for (from, to) in [above, below] {
            if should_continue && to.is_none_or(|to| from < to) {
                versions::scan_back(
                    self.read,
                    self.prefix,
                    (from, to),
                    &mut |store_key, record| {
                        visit(store_key, record)
                            .inspect(|flow| should_continue = flow.is_continue())
                    },
                )?;
            }
        }
        Ok(())
    }
}

/// Reduces the complete map in `whole` to the selected fields. Returns `None` if there is no map,
/// or if the caller needs all of it.
fn select_fields(whole: &SiblingSet, selection: &FieldSelection) -> Option<SiblingSet> {
    let names = whole.map()?.fields().iter().map(|field| &field.name);
    Some(match selection {
        FieldSelection::Members(_) => return None,
        FieldSelection::Named(selected) => {
            whole.with_selected_fields(|name| selected.binary_search(name).is_ok(), None)
        }
        FieldSelection::Page { from, limit } => {
            let next = names.filter(|name| *name >= from).nth((*limit).max(1));
            whole.with_selected_fields(
                |name| name >= from && next.is_none_or(|next| name < next),
                next,
            )
        }
    })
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
