//! The oldest part of a Raft log, which is kept on disk only. A group with a witness needs it,
//! because it retains every entry that a data zone lacks (`witness`).
//!
//! Invariants:
//! * every spilled entry is applied, so it is never overwritten;
//! * the entries of a chunk have one term.

use std::cell::Cell;
use std::collections::VecDeque;

use crate::error::Error;

/// Size from which a chunk takes no more entries. One chunk is read for each append, so this and
/// Raft's limit on appends in flight bound the memory of a zone's catch-up.
const CHUNK_BYTES: u64 = 256 << 10;

/// A run of consecutive entries.
#[derive(Clone, Copy, Debug)]
pub(super) struct EntryChunk {
    pub(super) last_index: u64,
    pub(super) term: u64,
    bytes: u64,
}

/// The index of the log entries that are not in memory.
#[derive(Default)]
pub(super) struct SpilledEntries {
    chunks: VecDeque<EntryChunk>,
    /// The error of a failed read, until the group reports it.
    pub(super) read_error: Cell<Option<Error>>,
}

impl SpilledEntries {
    pub(super) fn last(&self) -> Option<EntryChunk> {
        self.chunks.back().copied()
    }

    /// Adds the entry that follows the last one.
    pub(super) fn push(&mut self, index: u64, term: u64, bytes: u64) {
        let open = self
            .chunks
            .pop_back_if(|last| last.term == term && last.bytes < CHUNK_BYTES);
        let bytes = bytes.saturating_add(open.map_or(0, |chunk| chunk.bytes));
        self.chunks.push_back(EntryChunk {
            last_index: index,
            term,
            bytes,
        });
    }

    /// Returns the chunk of the entry at `index`, which must not be compacted.
    pub(super) fn chunk_of(&self, index: u64) -> Option<EntryChunk> {
        let position = self
            .chunks
            .partition_point(|chunk| chunk.last_index < index);
        self.chunks.get(position).copied()
    }

    /// Returns the size of the chunks that have entries after `index`.
    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        let later = self
            .chunks
            .iter()
            .rev()
            .take_while(|chunk| chunk.last_index > index);
        later.map(|chunk| chunk.bytes).sum()
    }

    /// Forgets the chunks that end at or before `index`.
    pub(super) fn drop_through(&mut self, index: u64) {
        while self
            .chunks
            .pop_front_if(|chunk| chunk.last_index <= index)
            .is_some()
        {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_end_at_a_new_term_or_at_the_size_limit() {
        let mut spilled = SpilledEntries::default();
        for (index, term, bytes) in [(2, 1, 10), (3, 2, CHUNK_BYTES), (4, 2, 10), (5, 2, 10)] {
            spilled.push(index, term, bytes);
        }
        let chunk = |index| {
            spilled
                .chunk_of(index)
                .map(|chunk| (chunk.last_index, chunk.term))
        };
        assert_eq!(
            [2, 3, 4, 6].map(chunk),
            [Some((2, 1)), Some((3, 2)), Some((5, 2)), None]
        );
        assert_eq!(spilled.bytes_after(3), 20);
        spilled.drop_through(4);
        assert_eq!(spilled.bytes_after(0), 20);
    }
}
