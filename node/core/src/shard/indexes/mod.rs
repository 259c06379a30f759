//! Stores the entries of a shard's secondary indexes. See `docs/internals/indexes.md`.
//!
//! `maintenance` follows the changes of keys, and `build` creates, fills and drops indexes.
//!
//! Invariant: applying an entry never reads an index, because damage can make the indexes of replicas differ.

pub(crate) mod build;
pub(super) mod maintenance;

use bytes::Bytes;
use meridian_causal::{Sibling, SiblingSet};

use super::records::key_reader::LogicalKeyReader;
use crate::catalog::indexes::{Index, IndexDefinition};
use crate::error::Error;
use crate::indexes::{position, terms};
use crate::store::keys::{IndexEntryKey, ShardPrefix, SubkeySummary, VersionKey};

/// Returns the sorted storage keys of the entries that `siblings` of `key` need in an index.
pub(crate) fn entries_of<'s>(
    shard: ShardPrefix,
    index: &Index,
    key: &[u8],
    siblings: impl IntoIterator<Item = &'s Sibling>,
) -> impl Iterator<Item = Vec<u8>> {
    let terms = terms::of_siblings(&index.definition, siblings).into_iter();
    terms.map(move |term| {
        IndexEntryKey::encode(
            shard,
            index.id,
            &position::encode(&index.definition, &term, key),
        )
    })
}

/// Returns the sorted names of the map fields that these indexes read.
pub(crate) fn field_names<'d>(
    definitions: impl IntoIterator<Item = &'d IndexDefinition>,
) -> Vec<Bytes> {
    let fields = definitions.into_iter().flat_map(IndexDefinition::fields);
    let mut names: Vec<Bytes> = fields.map(|field| field.path.clone().into()).collect();
    names.sort_unstable();
    names.dedup();
    names
}

/// Returns `own`, the siblings in a key's record, with the fields of its map that `definitions` read.
fn with_indexed_fields<'d>(
    reader: LogicalKeyReader<'_>,
    own: SiblingSet,
    (store_key, record): (&[u8], &[u8]),
    definitions: impl IntoIterator<Item = &'d IndexDefinition>,
) -> Result<SiblingSet, Error> {
    if !SubkeySummary::has_visible_fields(VersionKey::subkey_summary(store_key, record)?) {
        return Ok(own);
    }

    // A field that can be damaged is too long to index, and so is its placeholder.
    let (key, names) = (VersionKey::user_key(store_key)?, field_names(definitions));
    reader.with_stand_ins(|reader| Ok(reader.load_only_fields(key, &names)?.1))
}

/// Returns the entries that the key with this intact record needs in an index.
pub(crate) fn entries_of_record(
    reader: LogicalKeyReader<'_>,
    index: &Index,
    (store_key, record): (&[u8], &[u8]),
) -> Result<Vec<Vec<u8>>, Error> {
    let key = VersionKey::user_key(store_key)?;
    if !position::is_indexed(&index.definition, key) {
        return Ok(Vec::new());
    }

    let (_, own) = VersionKey::decode_borrowed(store_key, record)?;
    let set = with_indexed_fields(reader, own, (store_key, record), [&index.definition])?;
    Ok(entries_of(reader.prefix, index, key, set.siblings()).collect())
}
