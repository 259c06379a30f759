//! Compares a shard's totals, indexes and locks with a recount of its records.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use meridian_storage::Read;

use super::indexes::{entries_of, field_names};
use super::records::key_reader::LogicalKeyReader;
use super::records::live_bytes::RecordBytes;
use super::records::versions::IndexContribution;
use super::{Shard, ShardLocks};
use crate::api::field_selection::FieldSelection;
use crate::error::Error;
use crate::indexes::position::is_indexed;
use crate::store::keys::{
    ConflictKey, ExpiryKey, IndexEntryKey, RecordKind, ShardPrefix, TombstoneKey, VersionKey,
    kind_range,
};
use crate::store::shard_indexes::ShardIndex;

/// The totals of a shard, and the store keys of its indexes.
#[derive(Debug, Default)]
struct Recount {
    keys: usize,
    bytes: RecordBytes,
    conflicts: BTreeSet<Vec<u8>>,
    tombstones: BTreeSet<Vec<u8>>,
    expiries: BTreeSet<Vec<u8>>,
}

impl Shard {
    /// Describes the first difference. A shard with an unreadable record passes, because damage is not a bug.
    pub(crate) fn audit(&self, read: &dyn Read) -> Result<(), String> {
        self.find_difference(read)
            .ok()
            .flatten()
            .map_or(Ok(()), Err)
    }

    fn find_difference(&self, read: &dyn Read) -> Result<Option<String>, Error> {
        if self.meta.staged.pages > 0 {
            // The store may have the keys of a load, which the totals do not include yet.
            return Ok(None);
        }

        let (prefix, meta, found) = (self.group.into(), &self.meta, self.recount(read)?);
        let totals = [
            ("keys", meta.keys, found.keys),
            ("conflicts", meta.conflicts, found.conflicts.len()),
            ("tombstones", meta.tombstones, found.tombstones.len()),
            ("live bytes", meta.live_bytes.total, found.bytes.live),
            (
                "visible bytes",
                meta.visible_bytes.total,
                found.bytes.visible,
            ),
            ("loser bytes", meta.loser_bytes, found.bytes.losers),
        ];
        if let Some((name, counted, found)) = totals
            .iter()
            .find(|(_, counted, found)| *counted != *found as u64)
        {
            return Ok(Some(format!(
                "the shard has {found} {name}, but counts {counted}"
            )));
        }

        let indexes = [
            (RecordKind::Conflict, found.conflicts),
            (RecordKind::Tombstone, found.tombstones),
            (RecordKind::Expiry, found.expiries),
        ];
        for (kind, expected) in indexes {
            if let Some(key) = stored_keys(read, prefix, kind)?
                .symmetric_difference(&expected)
                .next()
            {
                let state = if expected.contains(key) {
                    "lacks"
                } else {
                    "has the obsolete entry"
                };
                return Ok(Some(format!(
                    "the {kind:?} index {state} {}",
                    key.escape_ascii()
                )));
            }
        }

        if let Some(difference) = self.find_entry_difference(read)? {
            return Ok(Some(difference));
        }

        let is_locked_as_stored = ShardLocks::load(read, prefix)?.has_same_locks(&self.locks);
        Ok((!is_locked_as_stored).then(|| "the locks differ from the stored intents".to_owned()))
    }

    /// Compares the secondary indexes with the terms of the keys, as a get reads them.
    fn find_entry_difference(&self, read: &dyn Read) -> Result<Option<String>, Error> {
        let reader = LogicalKeyReader::as_logged(read, self.group.into());
        let mut stored = stored_keys(read, reader.prefix, RecordKind::IndexEntry)?;

        for state in &self.meta.indexes.all {
            let (from, to) = IndexEntryKey::all(reader.prefix, state.index.id);
            let own: BTreeSet<_> = stored.extract_if(from..to, |_| true).collect();
            let needed = needed_entries(reader, state)?;

            if let Some(key) = needed.difference(&own).next() {
                return Ok(Some(format!(
                    "a secondary index lacks {}",
                    key.escape_ascii()
                )));
            }
            if state.has_obsolete_entries {
                continue;
            }
            if let Some(key) = own.difference(&needed).next() {
                return Ok(Some(format!(
                    "a secondary index has the obsolete entry {}",
                    key.escape_ascii()
                )));
            }
            let bytes = own.iter().map(|key| key.len() as u64).sum();
            if (state.size.entries, state.size.bytes) != (own.len() as u64, bytes) {
                return Ok(Some(format!(
                    "a secondary index has {} entries, but counts {:?}",
                    own.len(),
                    state.size
                )));
            }
        }
        Ok(stored
            .first()
            .map(|key| format!("a dropped index has the entry {}", key.escape_ascii())))
    }

    fn recount(&self, read: &dyn Read) -> Result<Recount, Error> {
        let (prefix, mut found) = (ShardPrefix::from(self.group), Recount::default());
        let mut count = |store_key: &[u8], record: &[u8]| -> Result<(), Error> {
            let name = VersionKey::user_key(store_key)?;
            let set = VersionKey::decode_borrowed(store_key, record)?.1;
            let part =
                IndexContribution::new(name, &set, VersionKey::subkey_summary(store_key, record)?);

            found.keys += usize::from(part.is_live);
            found.bytes.live += part.bytes.live * usize::from(self.meta.live_bytes.includes(name));
            if self.meta.visible_bytes.includes(name) {
                found.bytes.visible += part.bytes.visible;
                found.bytes.losers += part.bytes.losers;
            }
            found
                .conflicts
                .extend(part.is_conflict.then(|| ConflictKey::encode(prefix, name)));
            found.tombstones.extend(
                part.tombstones
                    .iter()
                    .map(|dot| TombstoneKey::encode(prefix, *dot)),
            );
            found.expiries.extend(
                part.expiries
                    .iter()
                    .map(|at_ms| ExpiryKey::encode(prefix, *at_ms, name)),
            );
            Ok(())
        };

        let ((from, to), mut outcome) = (VersionKey::range(prefix, &[], None), Ok(()));
        read.scan(&from, &to, &mut |store_key, record| {
            outcome = count(store_key, record);
            if outcome.is_ok() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        outcome.map(|()| found)
    }
}

fn needed_entries(
    reader: LogicalKeyReader<'_>,
    state: &ShardIndex,
) -> Result<BTreeSet<Vec<u8>>, Error> {
    let (definition, mut needed) = (&state.index.definition, BTreeSet::new());
    let selection = FieldSelection::Named(field_names([definition]));

    reader.scan(
        (&definition.key_prefix(None), state.cursor.as_deref()),
        &mut |store_key, record| {
            let key = VersionKey::user_key(store_key)?;
            if is_indexed(definition, key) {
                let set = reader.load_scanned(store_key, record, Some(&selection))?;
                needed.extend(entries_of(reader.prefix, &state.index, key, set.siblings()));
            }
            Ok(ControlFlow::Continue(()))
        },
    )?;
    Ok(needed)
}

fn stored_keys(
    read: &dyn Read,
    prefix: ShardPrefix,
    kind: RecordKind,
) -> Result<BTreeSet<Vec<u8>>, Error> {
    let ((from, to), mut keys) = (kind_range(kind, prefix), BTreeSet::new());
    read.scan(&from, &to, &mut |store_key, _| {
        keys.insert(store_key.to_vec());
        ControlFlow::Continue(())
    })?;
    Ok(keys)
}
