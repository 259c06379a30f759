//! The oldest part of a Raft log, which is kept on disk only. It has the entries that are retained for
//! members that are behind (`log_retention`, `witness`).
//!
//! Invariants:
//! * every spilled entry is applied, so it is never overwritten;
//! * the entries of a chunk have one term.

use std::cell::Cell;
use std::collections::VecDeque;

use crate::error::Error;
use crate::limits::CATCH_UP_APPEND_BYTES;

/// A run of consecutive entries. One is read for each append.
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
    /// The size of all chunks.
    bytes: u64,
    /// The error of a failed read, until the group reports it.
    pub(super) read_error: Cell<Option<Error>>,
}

impl SpilledEntries {
    pub(super) fn last(&self) -> Option<EntryChunk> {
        self.chunks.back().copied()
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds the entry that follows the last one.
    pub(super) fn push(&mut self, index: u64, term: u64, bytes: u64) {
        self.bytes = self.bytes.saturating_add(bytes);
        let open = self
            .chunks
            .pop_back_if(|last| last.term == term && last.bytes < CATCH_UP_APPEND_BYTES);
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
        while let Some(chunk) = self.chunks.pop_front_if(|chunk| chunk.last_index <= index) {
            self.bytes = self.bytes.strict_sub(chunk.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_end_at_a_new_term_or_at_the_size_limit() {
        let mut spilled = SpilledEntries::default();
        for (index, term, bytes) in [
            (2, 1, 10),
            (3, 2, CATCH_UP_APPEND_BYTES),
            (4, 2, 10),
            (5, 2, 10),
        ] {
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
        assert_eq!((spilled.bytes_after(0), spilled.bytes()), (20, 20));
    }
}
