//! Rewrites the stored Raft state of a replica whose store has been salvaged.

use meridian_storage::{Batch, Read};

use crate::consensus::log_records::{
    EntryPosition, HELD_VOTE, RaftStateRecord, decode_entry, decode_state, encode,
};
use crate::error::Error;
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::store::keys::raft_log::{RaftEntryKey, RaftStateKey};

/// The stored Raft state of a replica that is not running.
pub(crate) struct SalvagedLog {
    group: GroupId,
    record: RaftStateRecord,
}

impl SalvagedLog {
    pub(crate) fn decode(store_key: &[u8], record: &[u8]) -> Result<Self, Error> {
        let group = RaftStateKey::group(store_key)?;
        let record = decode_state(group, record)?;
        Ok(Self { group, record })
    }

    pub(crate) const fn group(&self) -> GroupId {
        self.group
    }

    /// Returns the index after which the log begins.
    pub(crate) const fn start_index(&self) -> u64 {
        self.record.truncated.index
    }

    pub(crate) fn is_only_voter(&self, node: NodeId) -> bool {
        let is_own = matches!(self.record.voters[..], [only] if ReplicaId(only).node() == node);
        is_own && self.record.voters_outgoing.is_empty()
    }

    /// Whether the state machine lacks entries that the log records as committed.
    pub(crate) const fn has_commits_after(&self, applied: u64) -> bool {
        self.record.commit > applied
    }

    /// Deletes all entries, so that the log continues after `applied`. If the term of that entry is in doubt, the
    /// replica needs a Raft snapshot.
    pub(crate) fn drop_entries(
        &mut self,
        applied: u64,
        node: NodeId,
        read: &dyn Read,
        batch: &mut Batch,
    ) -> Result<(), Error> {
        if applied > self.start_index() {
            // An entry that a later leader has replaced may have returned, but no leader follows the current term.
            let entry = read.get_without_values(&RaftEntryKey::encode(self.group, applied))?;
            let entry = entry
                .map(|bytes| decode_entry(self.group, applied, &bytes))
                .transpose()?;
            let term = self.record.term;
            if self.is_only_voter(node) || entry.is_some_and(|entry| entry.term == term) {
                self.record.truncated = EntryPosition {
                    index: applied,
                    term,
                };
            } else {
                self.require_snapshot();
            }
        }

        self.record.commit = self.start_index();
        let (from, to) = RaftEntryKey::all(self.group);
        batch.delete_range(from, to);
        Ok(())
    }

    /// Makes the replica ignore its state machine, and replace it from the leader.
    pub(crate) const fn require_snapshot(&mut self) {
        self.record.installing = true;
    }

    /// Makes the replica recover like one whose store was rolled back (`recovery::vote_hold`).
    pub(crate) const fn hold_vote(&mut self) {
        self.record.vote = HELD_VOTE;
    }

    pub(crate) fn save(&self, batch: &mut Batch) {
        batch.put(RaftStateKey::encode(self.group), encode(&self.record));
    }
}
