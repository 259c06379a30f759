//! Chooses the write intent of each imported record, so that the siblings in a file replace the
//! key's existing value and become siblings again.

use std::collections::HashSet;

use bytes::Bytes;
use meridian_client::{Context, Intent};

use super::records::Record;

/// Tracks the keys that have several siblings in the import file.
#[derive(Debug, Default)]
pub(super) struct Siblings {
    /// Whether `--if-absent` was given, so that only keys that do not exist yet are written.
    if_absent: bool,
    /// With `--if-absent`, the keys that already existed, or whose first sibling has not been
    /// stored yet. Their other siblings must not be added to the existing value.
    left_alone: HashSet<Bytes>,
    /// The keys whose leading siblings were skipped because they had expired. The next sibling
    /// replaces the existing value instead.
    headless: HashSet<Bytes>,
}

impl Siblings {
    pub(super) fn new(if_absent: bool) -> Self {
        Self {
            if_absent,
            ..Self::default()
        }
    }

    /// Returns the intent with which to write `record`. `is_resumed` means that an earlier run has
    /// already started to import this key.
    pub(super) fn intent(&mut self, record: &Record, is_again: bool) -> Intent {
        let (place, siblings) = record.sibling;
        let is_first = place == 1 || self.headless.remove(&record.key);
        match (if is_first { 1 } else { place }, siblings) {
            (2.., _) if self.left_alone.contains(&record.key) => Intent::IfAbsent,
            (2.., _) => Intent::Context(Context::default()),
            (_, 2..) if is_again => Intent::Context(Context::default()),
            (_, siblings) if self.if_absent => {
                if siblings > 1 {
                    // Assume that the key exists until this write succeeds.
                    self.left_alone.insert(record.key.clone());
                }
                Intent::IfAbsent
            }
            (_, 2..) => Intent::Overwrite,
            _ => Intent::Blind,
        }
    }

    pub(super) fn expired(&mut self, record: Record) {
        if record.sibling.0 == 1 && record.sibling.1 > 1 {
            self.headless.insert(record.key);
        }
    }

    pub(super) fn stored(&mut self, key: &Bytes) {
        self.left_alone.remove(key);
    }
}
