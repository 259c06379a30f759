//! The stored form of a group's Raft state and of its log entries.

use std::ops::RangeInclusive;

use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, HardState};
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::ids::GroupId;
use crate::log::entry::{ENTRY_FORMAT, RaftEntryRecord};

/// Format version of `RaftStateRecord`. In version 1 the record always held the exact start of the
/// log, regardless of the applied index. Both versions are decoded the same way.
pub(crate) const STATE_FORMAT: u8 = 2;
const STATE_FORMAT_FIRST: u8 = 1;

/// The index and term of a Raft log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntryPosition {
    pub index: u64,
    pub term: u64,
}

impl EntryPosition {
    /// Whether a log that ends here is at least as up to date as one that ends at `other`.
    pub(super) fn has_reached(self, other: Self) -> bool {
        (self.term, self.index) >= (other.term, other.index)
    }

    /// Returns the end of the more up-to-date log.
    pub(super) fn latest(self, other: Self) -> Self {
        if self.has_reached(other) { self } else { other }
    }
}

/// The stored vote of a replica that has lost synced state (`recovery::vote_hold`). No replica has this id, so Raft
/// takes it for a vote that is already cast.
pub(super) const HELD_VOTE: u64 = u64::MAX;

/// The stored Raft state of a group, except for its entries.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RaftStateRecord {
    pub(crate) format: u8,
    pub(super) term: u64,
    pub(super) vote: u64,
    pub(super) commit: u64,
    pub(super) voters: Vec<u64>,
    pub(super) learners: Vec<u64>,
    pub(super) voters_outgoing: Vec<u64>,
    pub(super) learners_next: Vec<u64>,
    pub(super) auto_leave: bool,
    pub(super) truncated: EntryPosition,
    pub(super) installing: bool,
}

impl RaftStateRecord {
    pub(super) fn hard_state(&self) -> HardState {
        HardState {
            term: self.term,
            vote: self.vote,
            commit: self.commit,
        }
    }

    pub(super) fn conf(&self) -> ConfState {
        ConfState {
            voters: self.voters.clone(),
            learners: self.learners.clone(),
            voters_outgoing: self.voters_outgoing.clone(),
            learners_next: self.learners_next.clone(),
            auto_leave: self.auto_leave,
        }
    }
}

pub(crate) fn encode<T: Serialize>(record: &T) -> Bytes {
    match postcard::to_stdvec(record) {
        Ok(bytes) => Bytes::from(bytes),
        Err(error) => unreachable!("cannot encode a Raft log record: {error}"),
    }
}

pub(crate) fn decode_state(group: GroupId, bytes: &[u8]) -> Result<RaftStateRecord, Error> {
    decode(group, bytes, STATE_FORMAT_FIRST..=STATE_FORMAT)
}

fn decode<'a, T: Deserialize<'a>>(
    group: GroupId,
    bytes: &'a [u8],
    formats: RangeInclusive<u8>,
) -> Result<T, Error> {
    match bytes.first() {
        Some(format) if formats.contains(format) => {
            postcard::from_bytes(bytes).map_err(|error| corruption_error(group, &error.to_string()))
        }
        Some(other) => Err(corruption_error(
            group,
            &format!("unsupported record format {other}"),
        )),
        None => Err(corruption_error(group, "a record is empty")),
    }
}

pub(crate) fn encode_entry(entry: &Entry) -> Bytes {
    encode(&RaftEntryRecord {
        format: ENTRY_FORMAT,
        kind: entry.entry_type,
        term: entry.term,
        data: &entry.data,
        context: &entry.context,
    })
}

pub(crate) fn decode_entry(group: GroupId, index: u64, bytes: &[u8]) -> Result<Entry, Error> {
    let record: RaftEntryRecord<'_> = decode(group, bytes, ENTRY_FORMAT..=ENTRY_FORMAT)?;
    Ok(Entry {
        entry_type: record.kind,
        term: record.term,
        index,
        data: record.data.to_vec(),
        context: record.context.to_vec(),
        ..Entry::default()
    })
}

pub(super) fn corruption_error(group: GroupId, detail: &str) -> Error {
    Error::Corruption {
        detail: format!("Raft log of group {group}: {detail}"),
    }
}
