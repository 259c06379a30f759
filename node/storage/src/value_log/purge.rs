//! The steps of a purge in the value log: collects the files that may have a deleted value of some key ranges,
//! however much of them is live.

use std::collections::BTreeSet;

use super::ValueLogEngine;
use crate::{KeyRange, StorageError};

impl ValueLogEngine {
    /// Continues in a new value file, and returns the numbers of all earlier ones.
    pub fn seal_files(&self) -> Result<Vec<u32>, StorageError> {
        self.check_failed()?;
        let _collecting = self.collecting.lock();
        self.files.seal_active();

        // A write lists its records only after it has appended their values.
        self.relocation.wait_for_writes();
        let sealed = self.files.list_sealed()?;
        Ok(sealed.into_iter().map(|(file, _)| file).collect())
    }

    /// Collects the sealed `file` if a record in `ranges` has ever pointed to it.
    ///
    /// # Errors
    /// Returns [`StorageError::Corruption`] if the file must stay, because one of its live values is damaged.
    pub fn collect_if_referenced(
        &self,
        file: u32,
        ranges: &[KeyRange],
    ) -> Result<(), StorageError> {
        let _collecting = self.collecting.lock();
        let keys = self.referencing_keys(file)?;
        let has_key = |(from, to): &KeyRange| {
            let mut later = keys.range(bytes::Bytes::copy_from_slice(from)..);
            later.next().is_some_and(|key| key < to)
        };
        if !ranges.iter().any(has_key) {
            return Ok(());
        }

        self.collect_file(file, &mut || {})?;
        if self.files.pin().contains_key(&file) {
            let detail = format!("value file {file} has a damaged value, and cannot be rewritten");
            return Err(StorageError::Corruption { detail });
        }
        Ok(())
    }

    /// Returns the files that have been collected, and that stay on disk because a view reads them.
    pub fn collected_files(&self) -> Result<BTreeSet<u32>, StorageError> {
        self.files.delete_unpinned(1);
        self.files.list_obsolete()
    }
}
