//! Loads a group's log from the engine, and handles damaged records.

use meridian_storage::Read;

use super::{GroupLog, SpillLimit, entry_size};
use crate::consensus::log_records::{
    HELD_VOTE, RaftStateRecord, corruption_error, decode_entry, decode_state,
};
use crate::error::Error;
use crate::ids::GroupId;
use crate::store::keys::raft_log::{RaftEntryKey, RaftStateKey};

impl GroupLog {
    /// Loads a group's log from storage. Returns `None` if the group has no stored log.
    pub(crate) fn load(
        group: GroupId,
        read: &dyn Read,
        spill: SpillLimit,
    ) -> Result<Option<Self>, Error> {
        let Some(bytes) = read
            .get(&RaftStateKey::encode(group))
            .map_err(Error::from)?
        else {
            return Ok(None);
        };
        let record: RaftStateRecord = decode_state(group, &bytes)?;
        let mut log = Self::create(group, record.conf());
        log.hard_state = record.hard_state();
        log.truncated = record.truncated;
        log.installing = record.installing;
        log.is_vote_held = record.vote == HELD_VOTE;
        log.is_stored_vote_held = log.is_vote_held;
        let through = if log.installing {
            0
        } else {
            spill.through.min(log.hard_state.commit)
        };
        log.load_entries(read, SpillLimit { through, ..spill })?;
        if log.hard_state.commit > log.last_entry_index() {
            return Err(corruption_error(
                group,
                "the commit index is beyond the last entry",
            ));
        }
        Ok(Some(log))
    }

    /// Whether the stored Raft state shows that the replica has its group's complete state: it
    /// knows its voters and is not in the middle of installing a snapshot. See
    /// [`GroupLog::is_complete`].
    pub(crate) fn is_stored_complete(group: GroupId, read: &dyn Read) -> Result<bool, Error> {
        let stored = read.get(&RaftStateKey::encode(group))?;
        let record: Option<RaftStateRecord> = stored
            .map(|bytes| decode_state(group, &bytes))
            .transpose()?;
        Ok(record.is_none_or(|record| !record.installing && !record.voters.is_empty()))
    }

    /// Whether the stored Raft state shows that the replica has lost synced state, and has yet to recover it.
    pub(crate) fn is_stored_held(group: GroupId, read: &dyn Read) -> Result<bool, Error> {
        let stored = read.get(&RaftStateKey::encode(group))?;
        let record = stored
            .map(|bytes| decode_state(group, &bytes))
            .transpose()?;
        Ok(record.is_some_and(|record| record.vote == HELD_VOTE))
    }

    fn load_entries(&mut self, read: &dyn Read, spill: SpillLimit) -> Result<(), Error> {
        let (from, to) =
            RaftEntryKey::range(self.group, self.truncated.index.saturating_add(1), u64::MAX);
        let mut failure = None;
        let mut next = self.truncated.index;
        read.scan_partial(&from, &to, &mut |key, value, is_damaged| {
            next = next.saturating_add(1);
            if is_damaged {
                self.last_damaged = Some(next);
            }
            match decode_entry(self.group, next, value) {
                Ok(entry) if key == RaftEntryKey::encode(self.group, next) => {
                    self.bytes = self.bytes.saturating_add(entry_size(&entry));
                    self.entries.push_back(entry);
                    if self.bytes > spill.memory_bytes {
                        self.spill(spill.through);
                    }
                    std::ops::ControlFlow::Continue(())
                }
                Ok(_) => {
                    failure = Some(corruption_error(self.group, "an entry is missing"));
                    std::ops::ControlFlow::Break(())
                }
                Err(error) => {
                    failure = Some(error);
                    std::ops::ControlFlow::Break(())
                }
            }
        })
        .map_err(Error::from)?;
        failure.map_or(Ok(()), Err)
    }

    /// Compacts a newly loaded log through the last entry whose value is corrupt on disk. That
    /// entry must already be applied. A follower that needs the entry gets a Raft snapshot.
    ///
    /// A spilled entry is kept, because it is verified whenever it is read. The only other copy of its
    /// value may be in a witness's log, from which only the same entry can be repaired.
    pub(crate) fn compact_damaged(&mut self, applied: u64) -> Result<(), Error> {
        let last_spilled = self.memory_start().index;
        let Some(index) = self.last_damaged.take_if(|index| *index > last_spilled) else {
            return Ok(());
        };
        if index > applied.min(self.hard_state.commit) {
            let problem =
                format!("Raft log entry {index} contains a damaged value and is not applied yet");
            return Err(corruption_error(self.group, &problem));
        }
        self.delete_from = self.compact_in_memory(index);
        Ok(())
    }
}
