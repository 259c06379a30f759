//! The keys that a replica's unapplied log entries affect. A lease read of any other key need not
//! wait for those entries.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft::eraftpb::Entry;

use crate::api::fast_path::LogPosition;
use crate::config::FastPathBugs;
use crate::log::command::{Command, Op};

/// The keys that each unapplied entry affects. `None` means any key.
#[derive(Default)]
pub(super) struct PendingWrites {
    entries: BTreeMap<LogPosition, Option<BTreeSet<Bytes>>>,
}

impl PendingWrites {
    /// Replaces the tracked entries with `unapplied`. Each entry is decoded only once.
    pub(super) fn refresh<'a>(
        &mut self,
        unapplied: impl Iterator<Item = &'a Entry>,
        bugs: FastPathBugs,
    ) {
        let mut known = std::mem::take(&mut self.entries);
        for entry in unapplied {
            let position = LogPosition {
                term: entry.term,
                index: entry.index,
            };
            let keys = known
                .remove(&position)
                .unwrap_or_else(|| affected_keys(entry, bugs));
            self.entries.insert(position, keys);
        }
    }

    /// Returns the last entry that may affect `key`, or the last of all entries if `key` is `None`.
    /// Returns the lowest position if there is no such entry.
    pub(super) fn last_affecting(&self, key: Option<&Bytes>) -> LogPosition {
        let mut entries = self.entries.iter();
        let found = entries.rfind(|(_, keys)| {
            keys.as_ref()
                .zip(key)
                .is_none_or(|(keys, key)| keys.contains(key))
        });
        found.map(|(position, _)| *position).unwrap_or_default()
    }
}

/// Returns the keys that an entry may change or lock. An entry that is not a command, and any
/// operation that is not listed here, counts as affecting every key.
fn affected_keys(entry: &Entry, bugs: FastPathBugs) -> Option<BTreeSet<Bytes>> {
    let mut keys = BTreeSet::new();
    for op in Command::decode(&entry.data).ok()?.ops {
        if let Op::Write(write) = op {
            keys.insert(write.key);
        } else if let Op::Transact(op) = op {
            keys.extend(op.part.keys().cloned());
        } else if let Op::Decide(op) | Op::DecideWithReads(op, ..) = op {
            keys.extend(op.part.keys().cloned());
        } else if let Op::Prepare(op) | Op::PrepareBranches(op, _) = op {
            keys.extend(
                op.part
                    .keys()
                    .filter(|_| !bugs.prepare_touches_nothing.is_on())
                    .cloned(),
            );
        } else if !matches!(
            op,
            Op::TrimOutbox { .. } | Op::EvictOpIds { .. } | Op::ForgetDecisions { .. }
        ) {
            return None;
        }
    }
    Some(keys)
}
