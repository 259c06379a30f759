//! Reads one page of a query of a secondary index from one shard.
//!
//! An entry is only a candidate, because TTLs and last-writer-wins are decided at read time. A key is returned at the
//! first selected term that one of its visible versions has.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{SiblingSet, parent_key};
use meridian_storage::{KeyRange, Read, prefix_end};

use super::scan::{ScanPageBuilder, without_values};
use crate::api::field_selection::FieldSelection;
use crate::api::index_query::IndexQuery;
use crate::api::request::ReadResult;
use crate::error::Error;
use crate::indexes::position::{self, Position};
use crate::indexes::terms;
use crate::limits::{INDEX_LOOKUP_BYTES, SCAN_KEYS_MAX};
use crate::shard::indexes::{entries_of_record, field_names};
use crate::shard::records::key_reader::LogicalKeyReader;
use crate::store::keys::{IndexEntryKey, ShardMetaKey, ShardPrefix, VersionKey};
use crate::store::record::RecordHeader;
use crate::store::write_workspace::WriteWorkspace;

/// Reads a page. `reader` must have a snapshot, or a key whose term changes could be missed.
pub(super) fn read_page(
    reader: LogicalKeyReader<'_>,
    query: &IndexQuery,
) -> Result<ReadResult, Error> {
    let index = &query.selection.index;
    let meta = ShardMetaKey::load_latest(reader.read, reader.prefix)?;
    let state = meta.as_ref().and_then(|meta| meta.indexes.get(index.id));
    if state.is_none_or(|state| state.cursor.is_some() && !query.bugs.serve_unfinished.is_on()) {
        return Err(Error::IndexBuilding);
    }

    let mut search = IndexSearch {
        reader,
        query,
        fields: FieldSelection::Named(field_names([&index.definition])),
        page: ScanPageBuilder::default(),
        remaining: None,
    };
    search.remaining = Some(search.first_range());
    while let Some(range) = search.remaining.take() {
        search.visit_range(&range)?;
    }
    Ok(search.page.into_result())
}

/// Returns `state` with the entries of the keys in `overlay`, which were written after its snapshot was taken. Their
/// earlier entries may remain as candidates.
pub(crate) fn with_overlay_entries<'s>(
    state: &'s dyn Read,
    shard: ShardPrefix,
    query: &IndexQuery,
    overlay: &[(Bytes, Option<Bytes>)],
) -> Result<WriteWorkspace<'s>, Error> {
    let (from, to) = VersionKey::range(shard, &[], None);
    let mut changed = BTreeSet::new();
    for (store_key, _) in overlay {
        if (&from[..]..&to[..]).contains(&&store_key[..])
            && !query.bugs.overlay_omits_entries.is_on()
        {
            changed.insert(parent_key(VersionKey::user_key(store_key)?));
        }
    }

    let (reader, index) = (
        LogicalKeyReader::as_logged(state, shard),
        &query.selection.index,
    );
    let mut extended = WriteWorkspace::new(state, false);
    for key in changed
        .into_iter()
        .filter(|key| position::is_indexed(&index.definition, key))
    {
        let store_key = VersionKey::encode(shard, key);
        if let Some(record) = state.get(&store_key)? {
            for entry in entries_of_record(reader, index, (&store_key, &record))? {
                extended.put(entry, IndexEntryKey::encode_record(RecordHeader::default()));
            }
        }
    }
    Ok(extended)
}

struct IndexSearch<'a> {
    reader: LogicalKeyReader<'a>,
    query: &'a IndexQuery,
    /// The indexed fields of a map.
    fields: FieldSelection,
    page: ScanPageBuilder,
    /// The storage keys to visit after the current range.
    remaining: Option<KeyRange>,
}

impl IndexSearch<'_> {
    fn store_key(&self, position: &[&[u8]]) -> Vec<u8> {
        IndexEntryKey::encode(
            self.reader.prefix,
            self.query.selection.index.id,
            &position.concat(),
        )
    }

    fn first_range(&self) -> KeyRange {
        let IndexQuery {
            selection,
            from,
            to,
            ..
        } = self.query;
        let (first, end) = if selection.tag.is_none() && selection.index.definition.has_tags() {
            IndexEntryKey::all(self.reader.prefix, selection.index.id)
        } else {
            let tag = position::encode_tag(selection.tag.as_deref());
            (
                self.store_key(&[&tag, &selection.terms.0]),
                self.store_key(&[&tag, &selection.terms.1]),
            )
        };

        let ends = to.iter().map(|to| self.store_key(&[to]));
        (first.max(self.store_key(&[from])), ends.fold(end, Ord::min))
    }

    fn visit_range(&mut self, range: &KeyRange) -> Result<(), Error> {
        let (read, (from, to)) = (self.reader.read, range);
        if from >= to {
            return Ok(());
        }

        let (is_descending, mut outcome) = (self.query.is_descending, Ok(()));
        let mut visit = |store_key: &[u8], _: &[u8]| {
            self.visit_entry(store_key, range).unwrap_or_else(|error| {
                outcome = Err(error);
                ControlFlow::Break(())
            })
        };
        if is_descending {
            read.scan_back(from, to, &mut visit)?;
        } else {
            read.scan(from, to, &mut visit)?;
        }
        outcome
    }

    fn visit_entry(
        &mut self,
        store_key: &[u8],
        range: &KeyRange,
    ) -> Result<ControlFlow<()>, Error> {
        let (selection, encoded) = (&self.query.selection, IndexEntryKey::position(store_key)?);
        let position = Position::parse(&selection.index.definition, encoded)?;
        self.page.read_bytes += INDEX_LOOKUP_BYTES;

        if !selection.has_term(position.term) {
            if self
                .page
                .skip_key(encoded, &SiblingSet::new())
                .is_continue()
            {
                self.remaining = Some(self.range_after_gap(position, range.clone()));
            }
            return Ok(ControlFlow::Break(()));
        }
        Ok(match self.load_match(position)? {
            Some(set) => self
                .page
                .add_key(encoded, set, self.query.limit.clamp(1, SCAN_KEYS_MAX)),
            None => self.page.skip_key(encoded, &SiblingSet::new()),
        })
    }

    /// In a query of all tags, narrows a range to continue at the next entries that can have a selected term.
    fn range_after_gap(
        &self,
        Position { tag, term, .. }: Position<'_>,
        (from, to): KeyRange,
    ) -> KeyRange {
        let (first, end) = &self.query.selection.terms;
        match (self.query.is_descending, term < &first[..]) {
            (false, true) => (self.store_key(&[tag, first]), to),
            (false, false) => (prefix_end(&self.store_key(&[tag])), to),
            (true, false) => (from, self.store_key(&[tag, end])),
            (true, true) => (from, self.store_key(&[tag])),
        }
    }

    /// Returns the key as a scan would, if this is its position in the result.
    fn load_match(
        &mut self,
        Position { term, key, .. }: Position<'_>,
    ) -> Result<Option<SiblingSet>, Error> {
        let (query, (_, set)) = (
            self.query,
            self.reader.load_stamped(key, Some(&self.fields))?,
        );
        let sizes = set
            .siblings()
            .iter()
            .map(|sibling| sibling.content.size_bytes());
        self.page.read_bytes += sizes.sum::<usize>();

        let visible = terms::of_siblings(
            &query.selection.index.definition,
            query.conflicts.read(&set).siblings(),
        );
        let mut selected = visible.iter().filter(|term| query.selection.has_term(term));
        let first = if query.is_descending {
            selected.next_back()
        } else {
            selected.next()
        };
        if first.is_none_or(|first| first != term) && !query.bugs.unchecked_candidates.is_on() {
            return Ok(None);
        }

        Ok(Some(match set.map_extent() {
            _ if query.keys_only => without_values(&set),
            Some(_) => self.reader.load(key)?,
            None => set,
        }))
    }
}
