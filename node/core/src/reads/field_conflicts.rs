//! Finds the fields of maps, and the members of collections, that have lost a value to a concurrent write.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{SiblingSet, Subkey, SubkeyKind};

use crate::api::field_selection::FieldSelection;
use crate::error::Error;
use crate::limits::{CONFLICT_FIELDS_BYTES_MAX, CONFLICT_FIELDS_MAX};
use crate::shard::records::key_reader::LogicalKeyReader;
use crate::shard::records::versions;
use crate::store::keys::{FieldConflictKey, successor};

/// Returns the first key in `[from, to)` that has such fields. Its set is a partial map with the first of them.
pub(super) fn next_map(
    reader: LogicalKeyReader<'_>,
    from: &[u8],
    to: Option<&[u8]>,
) -> Result<Option<(Bytes, SiblingSet)>, Error> {
    let (mut start, end) = FieldConflictKey::range(reader.prefix, from, to);
    loop {
        let entries = entries_of_one_key(reader, &start, &end)?;
        let Some(last) = entries.last() else {
            return Ok(None);
        };
        let (key, _) = FieldConflictKey::decode(last)?;

        let names = names_to_read(reader, &key, &entries)?;
        let (_, set) = reader.load_stamped(&key, Some(&FieldSelection::Named(names.clone())))?;
        let set = set
            .only_map()
            .with_selected_fields(|name| names.contains(name), None);
        if set
            .map()
            .is_some_and(|map| map.conflicts().next().is_some())
        {
            return Ok(Some((key.into(), set)));
        }

        // These fields have equal values, or have expired or been cleared.
        start = successor(entries.get(names.len() - 1).unwrap_or(last));
    }
}

/// Returns the first storage keys of the index in `[start, end)`, as far as they belong to one map.
fn entries_of_one_key(
    reader: LogicalKeyReader<'_>,
    start: &[u8],
    end: &[u8],
) -> Result<Vec<Vec<u8>>, Error> {
    let key_of = |stored: &[u8]| FieldConflictKey::decode(stored).ok().map(|(key, _)| key);
    let mut entries: Vec<Vec<u8>> = Vec::new();
    reader.read.scan(start, end, &mut |stored, _| {
        let is_same_key = entries
            .first()
            .is_none_or(|first| key_of(first) == key_of(stored));
        if !is_same_key || entries.len() == CONFLICT_FIELDS_MAX {
            return ControlFlow::Break(());
        }
        entries.push(stored.to_vec());
        ControlFlow::Continue(())
    })?;
    Ok(entries)
}

/// Returns the fields of the first `entries` that fit into one result. There is at least one.
fn names_to_read(
    reader: LogicalKeyReader<'_>,
    key: &[u8],
    entries: &[Vec<u8>],
) -> Result<Vec<Bytes>, Error> {
    let (mut names, mut bytes) = (Vec::new(), 0);
    for entry in entries {
        let (_, name) = FieldConflictKey::decode(entry)?;
        let kind = SubkeyKind::Field(name);
        let set = versions::load(reader.read, reader.prefix, &Subkey { key, kind }.name())?;
        names.push(Bytes::copy_from_slice(name));

        let sizes = set.siblings().iter().map(|one| one.content.size_bytes());
        bytes += sizes.sum::<usize>();
        if bytes > CONFLICT_FIELDS_BYTES_MAX {
            break;
        }
    }
    Ok(names)
}
