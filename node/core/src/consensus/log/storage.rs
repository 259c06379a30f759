//! Serves the log to raft-rs.

use std::task::Poll;

use raft::eraftpb::{Entry, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use super::{GroupLog, entry_size, is_member};
use crate::ids::ReplicaId;
use crate::limits::{CATCH_UP_APPEND_BYTES, CAUGHT_UP_ENTRIES};

impl Storage for GroupLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.truncated.index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        if low <= self.memory_start().index {
            let entries = if context.can_async() {
                self.poll_spilled(low, high)
            } else {
                self.read_spilled(low, high).map(Poll::Ready)
            };
            return match entries {
                Some(Poll::Ready(entries)) => Ok(entries),
                Some(Poll::Pending) => {
                    Err(raft::Error::Store(StorageError::LogTemporarilyUnavailable))
                }
                // After a failed read, Raft falls back to a snapshot.
                None => Err(raft::Error::Store(StorageError::Compacted)),
            };
        }
        let mut max = max_size.into().unwrap_or(u64::MAX);
        // Only the entries for an append may be fetched asynchronously.
        if context.can_async() && high.saturating_sub(low) > CAUGHT_UP_ENTRIES {
            max = max.min(CATCH_UP_APPEND_BYTES);
        }
        let mut total_bytes = 0_u64;
        let mut found = Vec::new();
        for index in low..high {
            let entry = self
                .entry(index)
                .ok_or(raft::Error::Store(StorageError::Unavailable))?;
            total_bytes = total_bytes.saturating_add(entry_size(entry));
            if total_bytes > max && !found.is_empty() {
                break;
            }
            found.push(entry.clone());
        }
        Ok(found)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index < self.truncated.index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        self.term_at(index)
            .ok_or(raft::Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.truncated.index.saturating_add(1))
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last_entry_index())
    }

    /// Returns the snapshot that was set with `offer_snapshot`, if it is recent enough and lists
    /// the replica `to` as a member. A replica cannot install a snapshot from before it joined.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let targets = self.snapshot_targets.as_ref();
        if targets.is_some_and(|targets| !targets.contains(&ReplicaId(to).node())) {
            return Err(raft::Error::Store(
                StorageError::SnapshotTemporarilyUnavailable,
            ));
        }
        match &self.snapshot {
            Some(snapshot)
                if snapshot.get_metadata().index >= request_index.max(self.truncated.index)
                    && is_member(snapshot.get_metadata().get_conf_state(), to) =>
            {
                Ok(snapshot.clone())
            }
            Some(_) | None => {
                self.snapshot_requested.set(true);
                Err(raft::Error::Store(
                    StorageError::SnapshotTemporarilyUnavailable,
                ))
            }
        }
    }
}
