//! Reads chunks of spilled entries in the background, for the appends to members that are far behind.
//!
//! A spilled entry never changes, so a result is valid for any member and in any later term.

use std::collections::BTreeMap;
use std::ops::Range;

use az::SaturatingAs;
use meridian_storage::{BackgroundRead, Engine, Read};
use raft::eraftpb::Entry;

use crate::consensus::log_records::{corruption_error, decode_entry};
use crate::error::Error;
use crate::ids::GroupId;
use crate::limits::{CATCH_UP_APPEND_BYTES, READ_AHEAD_TICKS_MAX};
use crate::store::keys::raft_log::RaftEntryKey;

struct ChunkRead {
    entries: BackgroundRead<Result<Vec<Entry>, Error>>,
    idle_ticks: usize,
}

/// The chunks of one log that are being read, or have been read and not sent.
#[derive(Default)]
pub(in crate::consensus) struct ChunkReads {
    /// By the index of the first entry.
    reads: BTreeMap<u64, ChunkRead>,
    /// The number of reads from which no further chunk is read ahead.
    reads_max: usize,
    /// Whether Raft has put off an append because its chunk was not ready.
    pub(in crate::consensus) is_awaited: bool,
}

impl ChunkReads {
    /// Returns the entries of `chunk` if they have been read. Otherwise also starts to read some of the
    /// `following` chunks, because one chunk for each turn could be less than clients write.
    pub(super) fn poll(
        &mut self,
        engine: &dyn Engine,
        group: GroupId,
        chunk: Range<u64>,
        following: impl Iterator<Item = Range<u64>>,
    ) -> Result<Option<Vec<Entry>>, Error> {
        let first = chunk.start;
        if let Some(entries) = self.start(engine, group, chunk)?.entries.take() {
            self.reads.remove(&first);
            return entries.map(Some);
        }

        for chunk in following {
            if self.reads.len() >= self.reads_max {
                break;
            }
            self.start(engine, group, chunk)?;
        }
        self.is_awaited = true;
        Ok(None)
    }

    /// Returns the read of `chunk`, which it starts if there is none.
    fn start(
        &mut self,
        engine: &dyn Engine,
        group: GroupId,
        chunk: Range<u64>,
    ) -> Result<&ChunkRead, Error> {
        let first = chunk.start;
        let entries = if let Some(read) = self.reads.remove(&first) {
            read.entries
        } else {
            let view = engine.view()?;
            BackgroundRead::start(engine, move || {
                chunk
                    .map(|index| read_entry(&*view, group, index))
                    .collect()
            })
        };

        let idle_ticks = 0;
        Ok(self.reads.entry(first).or_insert(ChunkRead {
            entries,
            idle_ticks,
        }))
    }

    /// Returns the size of a full read-ahead.
    pub(super) fn window_bytes(&self) -> u64 {
        CATCH_UP_APPEND_BYTES.saturating_mul(self.reads_max.saturating_as::<u64>())
    }

    /// Sets how far to read ahead, and frees the chunks that no member has come to need.
    pub(in crate::consensus) fn tick(&mut self, reads_max: usize) {
        self.reads_max = reads_max;
        if !self.reads.is_empty() {
            self.reads.retain(|_, read| {
                read.idle_ticks = read.idle_ticks.saturating_add(1);
                read.idle_ticks < READ_AHEAD_TICKS_MAX
            });
        }
    }

    pub(in crate::consensus) fn has_reads(&self) -> bool {
        !self.reads.is_empty()
    }
}

/// Reads an entry that must be stored.
pub(super) fn read_entry(store: &dyn Read, group: GroupId, index: u64) -> Result<Entry, Error> {
    let record = store.get(&RaftEntryKey::encode(group, index))?;
    let record = record.ok_or_else(|| corruption_error(group, "an entry is missing"))?;
    decode_entry(group, index, &record)
}

#[cfg(test)]
mod tests {
    use meridian_storage::MemoryEngine;

    use super::*;

    fn poll(reads: &mut ChunkReads, engine: &MemoryEngine) -> Result<Option<Vec<Entry>>, Error> {
        let following = (2..100).map(|index| index..index + 1);
        reads.poll(engine, GroupId::CONTROL, 1..2, following)
    }

    #[test]
    fn read_ahead_is_bounded_and_freed_when_no_member_needs_it() {
        let (engine, mut reads) = (MemoryEngine::new(), ChunkReads::default());
        engine.hold_background_reads(true);
        for _ in 0..3 {
            reads.tick(4);
            assert_eq!(poll(&mut reads, &engine).unwrap(), None);
            assert_eq!(reads.reads.len(), 4);
        }

        (0..READ_AHEAD_TICKS_MAX).for_each(|_| reads.tick(4));
        assert!(reads.reads.is_empty());
    }

    #[test]
    fn missing_entry_is_reported_when_its_read_finishes() {
        let (engine, mut reads) = (MemoryEngine::new(), ChunkReads::default());
        engine.hold_background_reads(true);
        assert_eq!(poll(&mut reads, &engine).unwrap(), None);

        engine.hold_background_reads(false);
        assert!(matches!(
            poll(&mut reads, &engine),
            Err(Error::Corruption { .. })
        ));
    }
}
