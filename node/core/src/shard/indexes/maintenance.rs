//! Keeps the entries of a key in step with its versions, in the batch that writes them.
//!
//! Before a log entry first changes a key or one of its subkeys, the key's entries are computed. They are computed again
//! at the end, and the difference is written. Whole keys are compared, because clears and the expiry of a map hide
//! fields without changing their records.

use std::collections::BTreeMap;

use meridian_causal::{SiblingDedup, Subkey, SubkeyKind, parent_key};
use meridian_storage::Read as _;

use super::{entries_of, with_indexed_fields};
use crate::api::index_query::IndexSize;
use crate::catalog::indexes::IndexId;
use crate::error::Error;
use crate::indexes::position::{self, Position};
use crate::shard::applier::Applier;
use crate::shard::records::damaged_values::DamagedValues;
use crate::shard::records::key_reader::{LogicalKeyReader, is_live_key};
use crate::store::keys::{IndexEntryKey, VersionKey};
use crate::store::shard_indexes::ShardIndex;

/// The indexed keys that a log entry has changed, with their earlier entries.
pub(in crate::shard) type ChangedKeys = BTreeMap<Vec<u8>, KeyEntries>;

/// The entries that one state of a key needs.
#[derive(Default)]
pub(in crate::shard) struct KeyEntries {
    /// The place of each entry's index in the shard's list, and its storage key. They are sorted.
    entries: Vec<(usize, Vec<u8>)>,
    /// Whether a sibling is unreadable, so that its entries are unknown.
    has_damage: bool,
}

/// Must be called before the record `name` changes.
pub(in crate::shard) fn note_change(
    applier: &mut Applier<'_, '_, '_>,
    name: &[u8],
) -> Result<(), Error> {
    if applier.meta.indexes.all.is_empty() {
        return Ok(());
    }
    let key = parent_key(name);
    if covering(applier, key).next().is_none() || applier.indexed_keys.contains_key(key) {
        return Ok(());
    }

    let mut before = compute(applier, key)?;
    if applier.injected_bugs.indexes.ignore_clears.is_on()
        && Subkey::parse(name).is_some_and(|subkey| matches!(subkey.kind, SubkeyKind::Clear(_)))
    {
        before = KeyEntries::default();
    }
    applier.indexed_keys.insert(key.to_vec(), before);
    Ok(())
}

/// Updates the entries of the keys that have changed. It must be called before the indexes or their cursors change.
pub(in crate::shard) fn write_changes(applier: &mut Applier<'_, '_, '_>) -> Result<(), Error> {
    for (key, before) in std::mem::take(&mut applier.indexed_keys) {
        let after = compute(applier, &key)?;
        if before.has_damage || after.has_damage {
            for state in &mut applier.meta.indexes.all {
                state.has_obsolete_entries |= position::is_indexed(&state.index.definition, &key);
            }
        }

        // An unreadable sibling may need an entry that it shared with a replaced one.
        if !after.has_damage || applier.injected_bugs.indexes.delete_despite_damage.is_on() {
            for (slot, store_key) in before.missing_from(&after) {
                delete_entry(applier, *slot, store_key.clone());
            }
        }
        for (slot, store_key) in after.missing_from(&before) {
            put_entry(applier, *slot, store_key.clone());
        }
    }
    Ok(())
}

/// Deletes an entry that damage has left behind, if its key has `prefix` and does not exist.
pub(in crate::shard) fn delete_obsolete(
    applier: &mut Applier<'_, '_, '_>,
    prefix: &[u8],
    (id, position): (IndexId, &[u8]),
) -> Result<(), Error> {
    let Some(state) = applier.meta.indexes.get(id) else {
        return Ok(());
    };
    let key = Position::parse(&state.index.definition, position)?.key;
    let state = applier.load_key(key)?;

    let is_live = state
        .record
        .as_ref()
        .map(|record| is_live_key(&state.store_key, record, &state.set));
    if key.starts_with(prefix) && is_live.transpose()? != Some(true) {
        applier
            .work
            .delete(IndexEntryKey::encode(applier.prefix, id, position));
    }
    Ok(())
}

pub(super) fn put_entry(applier: &mut Applier<'_, '_, '_>, slot: usize, store_key: Vec<u8>) {
    if let Some(state) = applier.meta.indexes.all.get_mut(slot) {
        state.size.add(IndexSize::of_entry(&store_key));
    }
    applier
        .work
        .put(store_key, IndexEntryKey::encode_record(applier.header));
}

fn delete_entry(applier: &mut Applier<'_, '_, '_>, slot: usize, store_key: Vec<u8>) {
    if let Some(state) = applier.meta.indexes.all.get_mut(slot) {
        state.size.subtract(IndexSize::of_entry(&store_key));
    }
    applier.work.delete(store_key);
}

/// Returns the indexes that have entries for `key`, with their places in the shard's list.
fn covering<'a>(
    applier: &'a Applier<'_, '_, '_>,
    key: &'a [u8],
) -> impl Iterator<Item = (usize, &'a ShardIndex)> {
    let skips_unfinished = applier.injected_bugs.indexes.ignore_writes_in_build.is_on();
    applier
        .meta
        .indexes
        .all
        .iter()
        .enumerate()
        .filter(move |(_, state)| {
            position::is_indexed(&state.index.definition, key)
                && state.has_reached(key)
                && !(skips_unfinished && state.cursor.is_some())
        })
}

/// Computes the entries of all live siblings as they are logged, so neither a TTL nor the conflict policy matters.
fn compute(applier: &Applier<'_, '_, '_>, key: &[u8]) -> Result<KeyEntries, Error> {
    let store_key = VersionKey::encode(applier.prefix, key);
    let Some(record) = applier.work.get_partial(&store_key)? else {
        return Ok(KeyEntries::default());
    };
    let (own, damaged) = DamagedValues::decode(&store_key, &record)?;

    let reader = LogicalKeyReader::as_logged(applier.work, applier.prefix);
    let definitions = covering(applier, key).map(|(_, state)| &state.index.definition);
    let mut set = with_indexed_fields(reader, own, (&store_key, &record.bytes), definitions)?;
    if applier.injected_bugs.indexes.only_winner.is_on() {
        set = set.lww_winner(SiblingDedup::Value).into_owned();
    }

    let mut entries = Vec::new();
    for (slot, state) in covering(applier, key) {
        let readable = set
            .siblings()
            .iter()
            .filter(|sibling| !damaged.contains(sibling.dot));
        let needed = entries_of(applier.prefix, &state.index, key, readable);
        entries.extend(needed.map(|store_key| (slot, store_key)));
    }
    let has_damage = !damaged.is_empty();
    Ok(KeyEntries {
        entries,
        has_damage,
    })
}

impl KeyEntries {
    fn missing_from<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a (usize, Vec<u8>)> {
        self.entries
            .iter()
            .filter(|entry| other.entries.binary_search(entry).is_err())
    }
}
