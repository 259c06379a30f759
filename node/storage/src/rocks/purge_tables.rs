//! The steps of a purge in RocksDB: rewrites the tables of key ranges, and replaces the manifest, which has the
//! first and the last key of every table that has existed.

use std::collections::BTreeSet;

use rocksdb::{BottommostLevelCompaction, CompactOptions, properties};

use super::column_family::ColumnFamilyId;
use super::{SharedDb, errors, manifest_copy, options};
use crate::StorageError;
use crate::keys::KeyRange;

/// Ranges with less data than this between them are compacted together, because they probably share a table.
const RANGE_GAP_BYTES: u64 = 32 << 20;

/// The length of the key that fills the manifest. Each round adds it twice.
const PADDING_KEY_BYTES: usize = 128 << 10;

/// The rounds after which a manifest of a gigabyte has been replaced.
const PADDING_ROUNDS_MAX: usize = 1024;

impl SharedDb {
    /// Fails unless the store can rewrite its tables. Unlogged writes need a journal.
    pub(super) fn check_can_purge(&self, has_journal: bool) -> Result<(), StorageError> {
        self.check_poison()?;
        if let Some(detail) = self.damage.get().cloned() {
            return Err(StorageError::Corruption { detail });
        }
        if !has_journal || !self.compacts {
            let detail =
                "the store cannot rewrite its files while it is starting or being repaired";
            return Err(io_error(detail));
        }
        self.space.claim_bytes(0)
    }

    /// Returns ranges that cover `ranges`, and that are far enough apart to be compacted separately.
    pub(super) fn plan_compactions(
        &self,
        mut ranges: Vec<KeyRange>,
    ) -> Result<Vec<KeyRange>, StorageError> {
        ranges.sort_unstable();

        let mut merged: Vec<KeyRange> = Vec::new();
        for (from, to) in ranges {
            match merged.last_mut() {
                Some((_, end)) if self.table_bytes(end, &from)? < RANGE_GAP_BYTES => {
                    *end = to.max(std::mem::take(end));
                }
                Some(_) | None => merged.push((from, to)),
            }
        }
        Ok(merged)
    }

    /// Rewrites every table that has a key of the range, down to the last level.
    pub(super) fn compact_completely(&self, (from, to): &KeyRange) -> Result<(), StorageError> {
        for family in ColumnFamilyId::ALL {
            let Some((from, to)) = family.clip(from, to) else {
                continue;
            };
            let old_tables = self.tables_ending_in(family, (from, to))?;
            let errors = self.int_property(family, properties::BACKGROUND_ERRORS)?;

            let handle = self.family_handle(family)?;
            self.db
                .compact_range_cf_opt(handle, Some(from), Some(to), &forced_compaction());

            // RocksDB's C interface does not return the result of a compaction.
            let tables = self.tables_ending_in(family, (from, to))?;
            if !tables.is_disjoint(&old_tables)
                || errors != self.int_property(family, properties::BACKGROUND_ERRORS)?
            {
                return Err(io_error(
                    "a compaction has failed; store/LOG in the data directory has the cause",
                ));
            }
        }
        Ok(())
    }

    /// Returns the names of the tables whose first or last key is in the range.
    fn tables_ending_in(
        &self,
        family: ColumnFamilyId,
        (from, to): (&[u8], &[u8]),
    ) -> Result<BTreeSet<String>, StorageError> {
        let tables = self.db.live_files();
        let mut tables = tables.map_err(|error| self.record_error(&error))?;

        // The last key of a table can be the exclusive end of a range deletion.
        tables.retain(|table| {
            table.column_family_name == options::family_name(family)
                && [&table.start_key, &table.end_key]
                    .into_iter()
                    .flatten()
                    .any(|key| from < key.as_slice() && key.as_slice() < to)
        });
        Ok(tables.into_iter().map(|table| table.name).collect())
    }

    /// Makes RocksDB start a manifest that lists only the current tables. It does so only when the old one is
    /// full, so this adds and removes tables with a long key in the unused column family.
    pub(super) fn replace_manifest(&self) -> Result<(), StorageError> {
        let old_name = manifest_copy::current_name(&self.path);
        let family = self.db.cf_handle(options::UNUSED_FAMILY);
        let family = family.ok_or_else(|| io_error("the default column family is missing"))?;

        for _ in 0..PADDING_ROUNDS_MAX {
            let (key, all) = (vec![0; PADDING_KEY_BYTES], None::<&[u8]>);
            self.poison_on_error(self.db.delete_cf_opt(family, key, &self.unlogged_write))?;
            self.db
                .compact_range_cf_opt(family, all, all, &forced_compaction());

            if manifest_copy::current_name(&self.path) != old_name {
                return self.copy_manifest();
            }
        }
        Err(io_error("RocksDB has not started a new manifest"))
    }

    /// Returns the names of the table files that are not part of the database: those that readers keep open, and
    /// those that are being written.
    pub(super) fn unlisted_tables(&self) -> Result<BTreeSet<String>, StorageError> {
        let list_error = |error| errors::from_io("list", &self.path, &error);
        let mut names = BTreeSet::new();
        for entry in std::fs::read_dir(&self.path).map_err(list_error)? {
            let path = entry.map_err(list_error)?.path();
            let is_table = path.extension().is_some_and(|extension| extension == "sst");
            let name = path.file_name().filter(|_| is_table);
            names.extend(name.map(|name| name.to_string_lossy().into_owned()));
        }

        let tables = self.db.live_files();
        for table in tables.map_err(|error| self.record_error(&error))? {
            names.remove(table.name.trim_start_matches('/'));
        }
        Ok(names)
    }
}

/// Returns the options of a compaction that rewrites all its tables in the last level. `ForceOptimized` can stop
/// at a new table, and then leaves the old ones after it.
fn forced_compaction() -> CompactOptions {
    let mut options = CompactOptions::default();
    options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
    options
}

fn io_error(detail: &str) -> StorageError {
    let detail = detail.to_owned();
    StorageError::Io { detail }
}
