//! Preserves siblings during an import.
//!
//! A file can list several siblings of one key. This module chooses the write mode (`Intent`) of
//! each record so that, together, they replace the key's existing value but not each other.

use std::collections::HashSet;

use bytes::Bytes;
use meridian_client::{Context, Intent};

use super::records::Record;

/// Tracks the keys that have several siblings in the import file.
#[derive(Debug, Default)]
pub(super) struct SiblingTracker {
    /// Whether `--if-absent` was given, so that only keys that do not exist yet are written.
    if_absent: bool,
    /// With `--if-absent`, the keys that already existed, or whose first sibling has not been
    /// stored yet. Their other siblings must not be added to the existing value.
    existing: HashSet<Bytes>,
    /// The keys whose first sibling in the file was skipped because it had expired. The key's next
    /// unexpired sibling takes over its task of replacing the existing value.
    first_expired: HashSet<Bytes>,
}

impl SiblingTracker {
    pub(super) fn new(if_absent: bool) -> Self {
        Self {
            if_absent,
            ..Self::default()
        }
    }

    /// Returns the `Intent` with which to write `record`, which determines the existing versions
    /// that the write replaces. `is_resumed` means that an earlier run has already started to
    /// import this key.
    pub(super) fn intent(&mut self, record: &Record, is_resumed: bool) -> Intent {
        // The parts of a large map are added to each other, as siblings are.
        let (index, siblings) = match (record.part, record.sibling) {
            (0, sibling) => sibling,
            (1, (index, siblings)) => (index, siblings.max(2)),
            (2.., _) => (2, 2),
        };
        let is_first = index == 1 || self.first_expired.remove(&record.key);
        match (if is_first { 1 } else { index }, siblings) {
            (2.., _) if self.existing.contains(&record.key) => Intent::IfAbsent,
            (2.., _) => Intent::Context(Context::default()),
            (_, 2..) if is_resumed => Intent::Context(Context::default()),
            (_, siblings) if self.if_absent => {
                if siblings > 1 {
                    // Assume that the key exists until this write succeeds.
                    self.existing.insert(record.key.clone());
                }
                Intent::IfAbsent
            }
            (_, 2..) => Intent::Overwrite,
            _ => Intent::Blind,
        }
    }

    pub(super) fn on_expired(&mut self, record: &Record) {
        if record.sibling.0 == 1 && record.sibling.1 > 1 {
            self.first_expired.insert(record.key.clone());
        }
    }

    pub(super) fn on_stored(&mut self, key: &Bytes) {
        self.existing.remove(key);
    }
}
