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
//! Invariant: every key that was removed after the deletion log's floor either has an entry in the
//! log or exists in the shard again.

use std::ops::ControlFlow;

use meridian_storage::Read as _;

use meridian_causal::Part;

use super::step::Step;
use crate::catalog::level::Level;
use crate::error::Error;
use crate::limits::GONE_KEYS_BYTES_MAX;
use crate::log::command::BackupNote;
use crate::store::keys::GoneKey;

impl Step<'_, '_, '_> {
    /// Adds a key whose record is being removed to the deletion log. If logging is off or the log
    /// is full, abandons the log instead.
    pub(super) fn note_gone(&mut self, key: &[u8]) {
        let is_part = Part::named(key).is_some();
        if is_part || self.meta.level < Level::BACKUPS || self.planted.forget_gone_keys.is_on() {
            return;
        }
        let bytes = u64::try_from(key.len()).unwrap_or(u64::MAX);
        let gone = &mut self.meta.gone;
        let kept = gone.entered_bytes.saturating_sub(gone.forgotten_bytes);
        if gone.noted && kept.saturating_add(bytes) <= GONE_KEYS_BYTES_MAX {
            gone.entered_bytes = gone.entered_bytes.saturating_add(bytes);
            let record = GoneKey::encode_record(self.header, gone.entered_bytes);
            let noted = GoneKey::encode(self.place, self.header.index, key);
            self.work.put(noted, record);
        } else {
            self.give_up_gone();
        }
    }

    /// Discards the deletion log and turns logging off. A removal that is not logged makes the
    /// existing entries useless.
    fn give_up_gone(&mut self) {
        let gone = &mut self.meta.gone;
        if gone.entered_bytes > gone.forgotten_bytes {
            let (from, to) = GoneKey::after(self.place, 0);
            self.work.delete_range(from, to);
        }
        gone.forgotten_bytes = gone.entered_bytes;
        gone.noted = false;
        gone.floor = self.header.index;
    }

    /// Raises the shard's feature level to `level`.
    pub(super) fn rise(&mut self, level: Level) {
        if self.meta.level < Level::BACKUPS && level >= Level::BACKUPS {
            // Removals before this entry were not logged.
            self.meta.gone.floor = self.header.index;
        }
        self.meta.level = self.meta.level.max(level);
    }

    /// Applies the start or the completion of a backup. A start turns the deletion log on, and a
    /// completion truncates it.
    pub(super) fn backup_noted(&mut self, note: &BackupNote) -> Result<(), Error> {
        if self.meta.level < Level::BACKUPS {
            return Ok(());
        }
        match note {
            BackupNote::Begins => self.meta.gone.noted = true,
            BackupNote::Whole { through, cut_ms } => {
                self.forget_gone(*through)?;
                self.meta.gone.backup_ms = self.meta.gone.backup_ms.max(*cut_ms);
            }
        }
        Ok(())
    }

    fn forget_gone(&mut self, through: u64) -> Result<(), Error> {
        let through = through.min(self.header.index);
        if through <= self.meta.gone.floor {
            return Ok(());
        }
        let (from, to) = GoneKey::after(self.place, through);
        let mut kept = None;
        let mut outcome = Ok(());
        self.work.scan(&from, &to, &mut |stored, record| {
            outcome = first_kept(stored, record).map(|before| kept = Some(before));
            ControlFlow::Break(())
        })?;
        outcome?;
        let (from, to) = GoneKey::through(self.place, through);
        self.work.delete_range(from, to);
        let gone = &mut self.meta.gone;
        gone.forgotten_bytes = kept.unwrap_or(gone.entered_bytes);
        gone.floor = through;
        Ok(())
    }
}

/// Given the first entry that a truncation keeps, returns the total size of all keys logged before
/// it.
fn first_kept(stored: &[u8], record: &[u8]) -> Result<u64, Error> {
    let own = u64::try_from(GoneKey::user_key(stored)?.len()).unwrap_or(u64::MAX);
    Ok(GoneKey::decode_record(stored, record)?.saturating_sub(own))
}
