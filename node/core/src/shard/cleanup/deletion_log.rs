//! A log of the keys whose records were removed from the shard, for incremental backups (protocol
//! rule 37).
//!
//! An incremental backup finds changed keys by the log index in each record, but a removed record
//! leaves no trace. While backups are in use, each removed key is therefore added to the deletion
//! log, up to a size limit. Entries from before the last complete backup are discarded.
//!
//! Keeping the tombstones instead would cost more, because the tombstone GC scan would step over
//! all of them every second.
//!
//! Invariant: every key that was removed after the Raft log index at which the deletion log starts
//! (its `floor`) either has an entry in the deletion log or exists in the shard again.

use std::ops::ControlFlow;

use az::SaturatingAs;
use meridian_causal::VersionVector;
use meridian_storage::Read as _;

use meridian_causal::Subkey;

use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::DELETION_LOG_BYTES_MAX;
use crate::log::command::BackupEvent;
use crate::shard::applier::Applier;
use crate::store::keys::DeletionLogKey;

impl Applier<'_, '_, '_> {
    /// Adds a key whose record is being removed to the deletion log. If logging is off or the log
    /// is full, abandons the log instead.
    pub(in crate::shard) fn log_deletion(&mut self, key: &[u8]) {
        let is_subkey = Subkey::parse(key).is_some();
        if is_subkey
            || self.meta.feature_level < FeatureLevel::BACKUPS
            || self.injected_bugs.skip_deletion_log.is_on()
        {
            return;
        }
        let bytes = key.len().saturating_as::<u64>();
        let log = &mut self.meta.deletion_log;
        let log_bytes = log.logged_bytes.saturating_sub(log.truncated_bytes);
        if log.is_enabled && log_bytes.saturating_add(bytes) <= DELETION_LOG_BYTES_MAX {
            log.logged_bytes = log.logged_bytes.saturating_add(bytes);
            let record = DeletionLogKey::encode_record(self.header, log.logged_bytes);
            let store_key = DeletionLogKey::encode(self.prefix, self.header.index, key);
            self.work.put(store_key, record);
        } else {
            self.abandon_deletion_log();
        }
    }

    /// Discards the deletion log and turns logging off. A removal that is not logged makes the
    /// existing entries useless.
    fn abandon_deletion_log(&mut self) {
        let log = &mut self.meta.deletion_log;
        if log.logged_bytes > log.truncated_bytes {
            let (from, to) = DeletionLogKey::range_after(self.prefix, 0);
            self.work.delete_range(from, to);
        }
        log.truncated_bytes = log.logged_bytes;
        log.is_enabled = false;
        log.floor = self.header.index;
    }

    /// Raises the shard's feature level to `level`. If that enables backups, the deletion log
    /// starts at this entry.
    pub(in crate::shard) fn raise_feature_level(
        &mut self,
        level: FeatureLevel,
    ) -> Result<(), Error> {
        if self.meta.feature_level < FeatureLevel::BACKUPS && level >= FeatureLevel::BACKUPS {
            // Removals before this entry were not logged.
            self.meta.deletion_log.floor = self.header.index;
        }

        if (FeatureLevel::MAPS..FeatureLevel::BULK_PAGES).contains(&self.meta.feature_level)
            && level >= FeatureLevel::BULK_PAGES
            && self.meta.op_count > 0
        {
            // Evicted op ids are below the floor, so it does not matter which of them the index has seen.
            let newest_ms = self.op_index.stamp_ms_max.saturating_add(1);
            self.meta.inexact_hashes_before_ms = newest_ms.max(self.meta.op_floor_ms);
        }

        let had_transaction_log = self.meta.feature_level >= FeatureLevel::TRANSACTION_LOG;
        self.meta.feature_level = self.meta.feature_level.max(level);
        if !had_transaction_log || self.meta.feature_level >= FeatureLevel::VISIBLE_BYTES {
            self.count_live_bytes()?;
        }
        if had_transaction_log {
            return Ok(());
        }
        self.note_unlogged_writes(&VersionVector::new(), &self.meta.received.clone())
    }

    /// Applies the start or the completion of a backup. A start turns the deletion log on, and a
    /// completion truncates it.
    pub(in crate::shard) fn apply_backup_note(&mut self, note: &BackupEvent) -> Result<(), Error> {
        if self.meta.feature_level < FeatureLevel::BACKUPS {
            return Ok(());
        }
        match note {
            BackupEvent::Started => self.meta.deletion_log.is_enabled = true,
            BackupEvent::Completed { through, cut_ms } => {
                self.truncate_deletion_log(*through)?;
                self.meta.deletion_log.backup_ms = self.meta.deletion_log.backup_ms.max(*cut_ms);
            }
        }
        Ok(())
    }

    pub(in crate::shard) fn truncate_deletion_log(&mut self, through: u64) -> Result<(), Error> {
        let through = through.min(self.header.index);
        if through <= self.meta.deletion_log.floor {
            return Ok(());
        }
        let (from, to) = DeletionLogKey::range_after(self.prefix, through);
        let mut truncated_bytes = None;
        let mut outcome = Ok(());
        self.work.scan(&from, &to, &mut |store_key, record| {
            outcome =
                bytes_logged_before(store_key, record).map(|before| truncated_bytes = Some(before));
            ControlFlow::Break(())
        })?;
        outcome?;
        let (from, to) = DeletionLogKey::range_through(self.prefix, through);
        self.work.delete_range(from, to);
        let log = &mut self.meta.deletion_log;
        log.truncated_bytes = truncated_bytes.unwrap_or(log.logged_bytes);
        log.floor = through;
        Ok(())
    }
}

/// Returns the total size of all keys that were added to the deletion log before the given entry,
/// which is the first one that a truncation keeps.
fn bytes_logged_before(store_key: &[u8], record: &[u8]) -> Result<u64, Error> {
    let key_bytes = DeletionLogKey::user_key(store_key)?
        .len()
        .saturating_as::<u64>();
    Ok(DeletionLogKey::decode_record(store_key, record)?.saturating_sub(key_bytes))
}
