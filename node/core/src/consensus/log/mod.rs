//! The Raft log of one group. Each entry is stored as one record in the engine.
//!
//! The newest entries are also kept in memory, up to
//! [`ConfigurableLimits::log_bytes_max`](crate::config::ConfigurableLimits). Older ones are read from
//! the engine when a member needs them (`spilled_entries`). This module never writes to the engine: it
//! adds its writes to the turn's [`WriteWorkspace`].
//!
//! An entry that is applied in the same batch that would store it needs no record. Such an
//! *unlogged* entry stays in memory until the batch is written, and counts as compacted in that
//! batch (`append_unlogged`). The Raft state record need not be rewritten either, as long as the
//! term and vote are unchanged. If the state machine is ahead of the stored log at startup, the
//! missing entries are known to be compacted, and committed in the stored term
//! (`restore_unlogged_position`).
//!
//! Invariants:
//! * the spilled entries and `entries` are contiguous and begin at `truncated.index + 1`;
//! * every entry from `first_unlogged` on is applied in the turn that appends it;
//! * `hard_state.commit` is at least `truncated.index`, and at least the applied index of any batch
//!   that stores it (otherwise raft-rs does not start: protocol rule 31);
//! * a compacted entry was applied in the same batch or an earlier one.

mod chunk_reads;
mod load;
pub(crate) mod salvage;
mod storage;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;

use az::SaturatingAs;
use meridian_storage::Engine;
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};

use super::conf_change::member_change::can_bypass_voters;
use super::log_records::{HELD_VOTE, RaftStateRecord, STATE_FORMAT, encode, encode_entry};
use super::spilled_entries::SpilledEntries;
use crate::error::Error;
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::store::keys::raft_log::{RaftEntryKey, RaftStateKey};
use crate::store::write_workspace::WriteWorkspace;
use chunk_reads::{ChunkReads, read_entry};

pub(crate) use super::log_records::EntryPosition;

/// The position after which the log of an initial member begins.
const BOOTSTRAP_POSITION: EntryPosition = EntryPosition { index: 1, term: 1 };

/// The entries that stay on disk when a log is loaded.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SpillLimit {
    /// The last entry that may be spilled. It must be applied.
    pub(crate) through: u64,
    /// The size up to which entries are kept in memory anyway.
    pub(crate) memory_bytes: u64,
}

impl SpillLimit {
    /// Spills every entry up to `index`.
    pub(crate) const fn all_through(index: u64) -> Self {
        Self {
            through: index,
            memory_bytes: 0,
        }
    }
}

/// The log, hard state and configuration of one group. Implements `Storage` for raft-rs.
pub(crate) struct GroupLog {
    group: GroupId,
    hard_state: HardState,
    conf: ConfState,
    truncated: EntryPosition,
    spilled: SpilledEntries,
    pub(super) chunk_reads: RefCell<ChunkReads>,
    /// The engine from which spilled entries are read. `None` in the control group.
    engine: Option<Arc<dyn Engine>>,
    entries: VecDeque<Entry>,
    bytes: u64,
    /// The index of the first unlogged entry (one that is applied without being stored), until the
    /// write batch that applies it is written.
    first_unlogged: Option<u64>,
    /// The term and vote in the stored Raft state record. `None` if the record must be rewritten
    /// even when all new entries are unlogged (applied without being stored).
    stored_term_and_vote: Option<(u64, u64)>,
    /// The index of the last entry loaded at startup whose value is corrupt on disk. Cleared by
    /// [`GroupLog::compact_damaged`].
    last_damaged: Option<u64>,
    /// The index of the first compacted entry whose record is still stored. The next `save` deletes
    /// these records.
    delete_from: Option<u64>,
    installing: bool,
    /// Whether the replica has lost synced state (`recovery::vote_hold`), and whether the stored record says so.
    is_vote_held: bool,
    is_stored_vote_held: bool,
    snapshot: Option<Snapshot>,
    snapshot_requested: Cell<bool>,
    /// In a group with a witness, the only nodes to which Raft may send a snapshot of the state.
    pub(super) snapshot_targets: Option<BTreeSet<NodeId>>,
}

impl GroupLog {
    /// Creates an empty log for a group with the members in `conf`.
    ///
    /// The log of an initial member begins after index 1, as if the bootstrap had been an entry
    /// that is already compacted. A replica that joins later, with no members and no state,
    /// therefore cannot replay the log from the first entry, which would leave the initial members
    /// out of its configuration. It needs a Raft snapshot, which lists them.
    pub(crate) fn create(group: GroupId, conf: ConfState) -> Self {
        let mut hard_state = HardState::default();
        let mut truncated = EntryPosition::default();
        if !conf.voters.is_empty() {
            truncated = BOOTSTRAP_POSITION;
            hard_state.term = BOOTSTRAP_POSITION.term;
            hard_state.commit = BOOTSTRAP_POSITION.index;
        }
        Self {
            group,
            hard_state,
            conf,
            truncated,
            spilled: SpilledEntries::default(),
            chunk_reads: RefCell::default(),
            engine: None,
            snapshot_targets: None,
            entries: VecDeque::new(),
            bytes: 0,
            first_unlogged: None,
            stored_term_and_vote: None,
            last_damaged: None,
            delete_from: None,
            installing: false,
            is_vote_held: false,
            is_stored_vote_held: false,
            snapshot: None,
            snapshot_requested: Cell::new(false),
        }
    }

    /// Replaces a group's stored log with an empty one that begins after `start`.
    pub(super) fn replace_stored(
        group: GroupId,
        conf: ConfState,
        start: EntryPosition,
        work: &mut WriteWorkspace<'_>,
    ) {
        let (from, to) = RaftEntryKey::all(group);
        work.delete_range(from, to);
        let mut log = Self::create(group, conf);
        log.truncated = start;
        (log.hard_state.term, log.hard_state.commit) = (start.term, start.index);
        log.save(work);
    }

    /// Allows entries to be spilled, and read back from `engine`.
    pub(crate) fn enable_spilling(&mut self, engine: Arc<dyn Engine>) {
        self.engine = Some(engine);
    }

    /// Returns the engine that stores a data group's log.
    pub(super) const fn engine(&self) -> Option<&Arc<dyn Engine>> {
        self.engine.as_ref()
    }

    pub(crate) fn last_entry_index(&self) -> u64 {
        self.last_position().index
    }

    /// Returns the position after which the entries in memory begin.
    fn memory_start(&self) -> EntryPosition {
        self.spilled
            .last()
            .map_or(self.truncated, |chunk| EntryPosition {
                index: chunk.last_index,
                term: chunk.term,
            })
    }

    /// Returns the term of the entry at `index`, which may be the last compacted one.
    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        if index <= self.truncated.index {
            return (index == self.truncated.index).then_some(self.truncated.term);
        }
        let in_memory = self.entry(index).map(|entry| entry.term);
        in_memory.or_else(|| Some(self.spilled.chunk_of(index)?.term))
    }

    /// Checks the size of the entries in memory, and that they have no gap.
    #[cfg(any(test, feature = "injected-bugs"))]
    pub(crate) fn audit(&self) -> Result<(), String> {
        let bytes: u64 = self.entries.iter().map(entry_size).sum();
        if bytes != self.bytes {
            return Err(format!(
                "the log has {bytes} bytes, but counts {}",
                self.bytes
            ));
        }

        let mut pairs = self.entries.iter().zip(self.entries.iter().skip(1));
        let broken = pairs.find(|(one, next)| next.index != one.index + 1 || next.term < one.term);
        broken.map_or(Ok(()), |(one, _)| {
            Err(format!("the log is out of order after entry {}", one.index))
        })
    }

    /// Drops the entries up to `index` from memory, but keeps them in the log. They must be applied.
    pub(super) fn spill(&mut self, index: u64) {
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= index) {
            self.bytes = self.bytes.strict_sub(entry_size(&entry));
            self.spilled
                .push(entry.index, entry.term, entry_size(&entry));
        }
    }

    /// Whether the entries up to `index` stay in memory until a background read ends. Otherwise its member
    /// would find newly spilled entries after every read, and never reach those in memory.
    pub(super) fn defers_spill(&self, index: u64) -> bool {
        let reads = self.chunk_reads.borrow();
        let due = self.entries.iter().take_while(|entry| entry.index <= index);
        reads.is_awaited && due.map(entry_size).sum::<u64>() <= reads.window_bytes()
    }

    /// Returns the index of the last spilled entry, if there is one.
    pub(super) fn last_spilled(&self) -> Option<u64> {
        self.spilled.last().map(|chunk| chunk.last_index)
    }

    /// Returns the size of the spilled entries, rounded up to whole chunks.
    pub(crate) const fn spilled_bytes(&self) -> u64 {
        self.spilled.bytes()
    }

    /// Returns the size of the spilled entries after `index`, rounded up to whole chunks.
    pub(super) fn spilled_bytes_after(&self, index: u64) -> u64 {
        self.spilled.bytes_after(index)
    }

    /// Returns the size of the entries after `index`, rounded up to whole chunks of spilled entries.
    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        let later = self
            .entries
            .iter()
            .rev()
            .take_while(|entry| entry.index > index);
        later
            .map(entry_size)
            .sum::<u64>()
            .saturating_add(self.spilled.bytes_after(index))
    }

    /// Returns the indexes of the spilled entries from `first` up to `end` (exclusive), chunk by chunk.
    fn spilled_chunks(&self, first: u64, end: u64) -> impl Iterator<Item = Range<u64>> {
        let chunk_from = move |first: u64| {
            let chunk = self.spilled.chunk_of(first).filter(|_| first < end)?;
            Some(first..end.min(chunk.last_index.saturating_add(1)))
        };
        std::iter::successors(chunk_from(first), move |chunk| chunk_from(chunk.end))
    }

    /// Reads spilled entries from `first`, up to `end` (exclusive) or to the end of their chunk.
    /// Returns `None` if `first` is not spilled or the read fails.
    pub(super) fn read_spilled(&self, first: u64, end: u64) -> Option<Vec<Entry>> {
        let (chunk, engine) = self
            .spilled_chunks(first, end)
            .next()
            .zip(self.engine.as_deref())?;
        let entries = chunk.map(|index| read_entry(engine, self.group, index));
        self.ok_or_record(entries.collect())
    }

    /// Like [`GroupLog::read_spilled`], but does not wait for the disk.
    fn poll_spilled(&self, first: u64, end: u64) -> Option<Poll<Vec<Entry>>> {
        let mut chunks = self.spilled_chunks(first, end);
        let (chunk, engine) = chunks.next().zip(self.engine.as_deref())?;
        let entries = self
            .chunk_reads
            .borrow_mut()
            .poll(engine, self.group, chunk, chunks);
        Some(
            self.ok_or_record(entries)?
                .map_or(Poll::Pending, Poll::Ready),
        )
    }

    fn ok_or_record<T>(&self, read: Result<T, Error>) -> Option<T> {
        read.map_err(|error| self.spilled.read_error.set(Some(error)))
            .ok()
    }

    /// Returns the error of the last failed read of a spilled entry, once.
    pub(crate) fn take_read_error(&self) -> Option<Error> {
        self.spilled.read_error.take()
    }

    /// Whether an entry after `index` is a membership change that could allow other replicas to
    /// commit without the current voters.
    pub(crate) fn can_bypass_voters_after(&self, index: u64) -> bool {
        let mut later = self.entries.iter().rev();
        let mut later = later.by_ref().take_while(|entry| entry.index > index);
        later.any(|entry| {
            entry.get_entry_type() != EntryType::EntryNormal && can_bypass_voters(&entry.context)
        })
    }

    pub(crate) const fn truncated(&self) -> EntryPosition {
        self.truncated
    }

    pub(crate) fn len(&self) -> u64 {
        self.entries.len().saturating_as::<u64>()
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the index through which the log must be compacted so that its entries up to `applied`
    /// take at most `bytes_max`.
    pub(crate) fn last_index_beyond(&self, bytes_max: u64, applied: u64) -> u64 {
        let newest = self.entries.iter().rev();
        let unapplied = newest.take_while(|entry| entry.index > applied);
        let mut bytes = self.bytes.saturating_sub(unapplied.map(entry_size).sum());
        let excess = self.entries.iter().take_while(|entry| {
            let is_excess = bytes > bytes_max;
            bytes = bytes.saturating_sub(entry_size(entry));
            is_excess
        });
        excess
            .last()
            .map_or(self.truncated.index, |entry| entry.index)
    }

    pub(crate) const fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    pub(crate) const fn conf(&self) -> &ConfState {
        &self.conf
    }

    /// Whether a Raft snapshot is being installed, so that the shard's stored state is incomplete.
    pub(crate) const fn is_installing(&self) -> bool {
        self.installing
    }

    /// Whether the replica has a complete state of its group. A replica that joined later has no
    /// state and knows no members until it has installed its first snapshot.
    pub(crate) fn is_complete(&self) -> bool {
        !self.installing && !self.conf.voters.is_empty()
    }

    /// Returns the entry at `index`, if it is in memory.
    pub(crate) fn entry(&self, index: u64) -> Option<&Entry> {
        let offset = index
            .checked_sub(self.memory_start().index)?
            .checked_sub(1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Appends entries, replacing any existing entries at or after the index of the first one.
    pub(crate) fn append(&mut self, entries: Vec<Entry>, work: &mut WriteWorkspace<'_>) {
        let Some(first) = entries.first().map(|entry| entry.index) else {
            return;
        };
        self.stored_term_and_vote = None;
        assert!(
            first > self.memory_start().index,
            "internal error: attempted to overwrite a Raft log entry that was already applied and compacted"
        );
        assert!(
            first <= self.last_entry_index().saturating_add(1),
            "internal error: appending these entries would leave a gap in the Raft log"
        );
        let old_last = self.last_entry_index();
        while self.last_entry_index() >= first {
            if let Some(entry) = self.entries.pop_back() {
                self.bytes = self.bytes.strict_sub(entry_size(&entry));
            }
        }
        for entry in entries {
            work.put(
                RaftEntryKey::encode(self.group, entry.index),
                encode_entry(&entry),
            );
            self.bytes = self.bytes.saturating_add(entry_size(&entry));
            self.entries.push_back(entry);
        }
        for index in self.last_entry_index().saturating_add(1)..=old_last {
            work.delete(RaftEntryKey::encode(self.group, index));
        }
    }

    /// Appends entries without storing them, and deletes the records of all earlier entries. The
    /// earlier entries must already be applied, and the new ones must be applied in this turn.
    pub(crate) fn append_unlogged(&mut self, entries: Vec<Entry>, work: &mut WriteWorkspace<'_>) {
        let Some(first) = entries.first().map(|entry| entry.index) else {
            return;
        };
        assert!(
            first == self.last_entry_index().saturating_add(1) && self.first_unlogged.is_none(),
            "internal error: Raft entries that are held only in memory do not directly follow the end of the log"
        );
        if self.last_entry_index() > self.truncated.index {
            let begin = self.truncated.index.saturating_add(1);
            let (from, to) = RaftEntryKey::range(self.group, begin, first);
            work.delete_range(from, to);
            self.stored_term_and_vote = None;
        }
        for entry in entries {
            self.bytes = self.bytes.saturating_add(entry_size(&entry));
            self.entries.push_back(entry);
        }
        self.first_unlogged = Some(first);
    }

    /// Whether the entry at `index` is kept only in memory. Such an entry must be applied in the
    /// event loop turn that appended it.
    pub(crate) fn is_unlogged(&self, index: u64) -> bool {
        self.first_unlogged.is_some_and(|first| index >= first)
    }

    /// Drops the unlogged entries (those that were applied without being stored) from memory.
    /// Called once the write batch that applied them is written.
    pub(crate) fn drop_unlogged(&mut self) {
        if self.first_unlogged.take().is_some() {
            self.truncated = self.last_position();
            self.spilled.drop_through(self.truncated.index);
            self.entries.clear();
            self.bytes = 0;
        }
    }

    /// Returns the index and term of the last entry.
    pub(super) fn last_position(&self) -> EntryPosition {
        let last = self.entries.back();
        last.map_or_else(
            || self.memory_start(),
            |entry| EntryPosition {
                index: entry.index,
                term: entry.term,
            },
        )
    }

    pub(crate) fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    /// Raises the commit index to `applied`. The commit index that a write batch stores must cover
    /// every entry that the batch applies.
    pub(crate) fn raise_commit(&mut self, applied: u64) {
        self.hard_state.commit = self.hard_state.commit.max(applied);
    }

    pub(crate) fn set_conf(&mut self, conf: ConfState) {
        self.stored_term_and_vote = None;
        self.conf = conf;
    }

    pub(crate) const fn set_installing(&mut self, installing: bool) {
        self.stored_term_and_vote = None;
        self.installing = installing;
    }

    pub(super) const fn is_vote_held(&self) -> bool {
        self.is_vote_held
    }

    pub(super) const fn hold_vote(&mut self, is_held: bool) {
        self.stored_term_and_vote = None;
        self.is_vote_held = is_held;
    }

    /// Whether the hold of the vote has begun or ended since the last `save`.
    pub(super) const fn has_unsaved_hold(&self) -> bool {
        self.is_vote_held != self.is_stored_vote_held
    }

    /// Adds the Raft state record (term, vote, commit index and members) to the current write
    /// batch, unless the stored record and the applied index already imply it.
    pub(crate) fn save(&mut self, work: &mut WriteWorkspace<'_>) {
        let term_and_vote = Some((self.hard_state.term, self.hard_state.vote));
        let truncated = match self.first_unlogged {
            Some(_) if self.stored_term_and_vote == term_and_vote => return,
            Some(_) => self.last_position(),
            None => self.truncated,
        };
        self.stored_term_and_vote = term_and_vote;
        self.is_stored_vote_held = self.is_vote_held;
        if let Some(first) = self.delete_from.take() {
            let end = self.truncated.index.saturating_add(1);
            let (from, to) = RaftEntryKey::range(self.group, first, end);
            work.delete_range(from, to);
        }
        let record = RaftStateRecord {
            format: STATE_FORMAT,
            term: self.hard_state.term,
            vote: if self.is_vote_held {
                HELD_VOTE
            } else {
                self.hard_state.vote
            },
            commit: self.hard_state.commit,
            voters: self.conf.voters.clone(),
            learners: self.conf.learners.clone(),
            voters_outgoing: self.conf.voters_outgoing.clone(),
            learners_next: self.conf.learners_next.clone(),
            auto_leave: self.conf.auto_leave,
            truncated,
            installing: self.installing,
        };
        work.put(RaftStateKey::encode(self.group), encode(&record));
    }

    /// Whether `replica` is the only member of the group, counting both voters and learners.
    pub(crate) fn is_sole_member(&self, replica: ReplicaId) -> bool {
        let others = [
            &self.conf.learners,
            &self.conf.voters_outgoing,
            &self.conf.learners_next,
        ];
        self.conf.voters == [replica.0] && others.iter().all(|members| members.is_empty())
    }

    /// Moves the start of the log to `applied`, if the state machine of a group's only member is
    /// ahead of the stored log. The missing entries were applied without being stored, and belong
    /// to the stored term.
    ///
    /// In a group with several members, a replica that has installed a Raft snapshot may also be
    /// ahead of its log. Raft corrects that log, so this function leaves it unchanged.
    pub(crate) fn restore_unlogged_position(&mut self, applied: u64, replica: ReplicaId) {
        if applied > self.last_entry_index()
            && self.entries.is_empty()
            && self.is_sole_member(replica)
        {
            self.truncated = EntryPosition {
                index: applied,
                term: self.hard_state.term,
            };
            self.raise_commit(applied);
        }
    }

    /// Removes the entries up to `index`, which must already be applied.
    pub(crate) fn compact(&mut self, index: u64, work: &mut WriteWorkspace<'_>) {
        if let Some(first) = self.compact_in_memory(index) {
            let (from, to) = RaftEntryKey::range(self.group, first, index.saturating_add(1));
            work.delete_range(from, to);
        }
    }

    /// Removes the entries up to `index` from memory only. Returns the index of the first removed
    /// entry.
    fn compact_in_memory(&mut self, index: u64) -> Option<u64> {
        let first = self.truncated.index.saturating_add(1);
        let term = self.term_at(index).filter(|_| index >= first)?;
        self.spilled.drop_through(index);
        while self
            .entries
            .front()
            .is_some_and(|entry| entry.index <= index)
        {
            if let Some(entry) = self.entries.pop_front() {
                self.bytes = self.bytes.strict_sub(entry_size(&entry));
            }
        }
        self.truncated = EntryPosition { index, term };
        self.stored_term_and_vote = None;
        Some(first)
    }

    /// Empties the log after `snapshot` was installed, so that it continues after the snapshot's
    /// index.
    pub(crate) fn reset_to(&mut self, snapshot: &Snapshot, work: &mut WriteWorkspace<'_>) {
        let metadata = snapshot.get_metadata();
        let (from, to) = RaftEntryKey::all(self.group);
        work.delete_range(from, to);
        self.spilled = SpilledEntries::default();
        self.entries.clear();
        self.bytes = 0;
        self.stored_term_and_vote = None;
        self.truncated = EntryPosition {
            index: metadata.index,
            term: metadata.term,
        };
        self.conf = metadata.get_conf_state().clone();
        self.raise_commit(metadata.index);
    }

    /// Whether Raft requested a snapshot when none was available.
    pub(crate) const fn is_snapshot_requested(&self) -> bool {
        self.snapshot_requested.get()
    }

    /// Sets the Raft snapshot for followers that cannot catch up from the log. `None` withdraws it.
    pub(crate) fn offer_snapshot(&mut self, snapshot: Option<Snapshot>) {
        self.snapshot_requested.set(false);
        self.snapshot = snapshot;
    }
}

/// Whether `replica` is a member in `conf`. During joint consensus this includes the outgoing
/// voters, because the change cannot finish without a quorum of them.
pub(crate) fn is_member(conf: &ConfState, replica: u64) -> bool {
    let members = [&conf.voters, &conf.learners, &conf.voters_outgoing];
    members.iter().any(|members| members.contains(&replica))
}

/// Returns the number of bytes that an entry counts toward the log's size bounds.
fn entry_size(entry: &Entry) -> u64 {
    entry
        .data
        .len()
        .saturating_add(entry.context.len())
        .saturating_add(24)
        .saturating_as::<u64>()
}

#[cfg(test)]
mod tests {
    use meridian_storage::{Batch, Durability, MemoryEngine};

    use raft::Storage;

    use super::*;

    /// Returns whether a new log with these voters counts as having its group's complete state:
    /// first according to the log in memory, and then according to its stored form.
    fn completeness(voters: Vec<u64>, installing: bool) -> [bool; 2] {
        let conf = ConfState {
            voters,
            ..ConfState::default()
        };
        let mut log = GroupLog::create(GroupId::CONTROL, conf);
        log.set_installing(installing);
        let engine = MemoryEngine::new();
        let mut work = WriteWorkspace::new(&engine, false);
        log.save(&mut work);
        let batch: Batch = work.into_batch();
        engine.write(&batch, Durability::Synced).unwrap();
        let stored = GroupLog::is_stored_complete(GroupId::CONTROL, &engine);
        [log.is_complete(), stored.unwrap()]
    }

    #[test]
    fn damaged_entry_is_compacted_unless_it_is_spilled() {
        for (spill_through, first_index) in [(0, 3), (2, 2)] {
            let conf = ConfState {
                voters: vec![1, 2, 3],
                ..ConfState::default()
            };
            let mut log = GroupLog::create(GroupId::CONTROL, conf);
            let entry = Entry {
                index: 2,
                term: 1,
                ..Entry::default()
            };
            let engine = MemoryEngine::new();
            log.append(vec![entry], &mut WriteWorkspace::new(&engine, false));
            log.raise_commit(2);
            log.spill(spill_through);

            log.last_damaged = Some(2);
            log.compact_damaged(2).unwrap();
            assert_eq!(log.first_index().unwrap(), first_index);
        }
    }

    #[test]
    fn replica_is_complete_after_bootstrap_or_its_first_snapshot() {
        assert_eq!(completeness(vec![1, 2, 3], false), [true; 2]);
        assert_eq!(completeness(vec![], false), [false; 2]);
        assert_eq!(completeness(vec![1, 2, 3], true), [false; 2]);
    }
}
