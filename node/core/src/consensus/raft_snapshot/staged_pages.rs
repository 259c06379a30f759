//! The pages of a Raft snapshot that wait on disk while the replica still has its old state.
//!
//! Once the old state is erased and every page has arrived, a *seal* is stored: an empty page with the
//! highest number.
//!
//! Invariant: if the seal is stored, the group's state and the stored pages together are one complete
//! snapshot. Pages without a seal are useless after a restart.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use meridian_storage::Read;

use crate::error::Error;
use crate::ids::GroupId;
use crate::store::keys::{StagedSnapshotKey, corruption_error};
use crate::store::write_workspace::WriteWorkspace;

/// The stored pages of one group.
#[derive(Debug, Default)]
pub(crate) struct StagedPages {
    numbers: Range<u64>,
    is_sealed: bool,
}

impl StagedPages {
    /// Finds the pages that an earlier process has left.
    pub(crate) fn load(group: GroupId, read: &dyn Read) -> Result<Self, Error> {
        let (from, _) = StagedSnapshotKey::all(group);
        let seal = StagedSnapshotKey::seal(group);
        let (mut first, mut last) = (None, None);
        let stop_at = |found: &mut Option<_>, key: &[u8]| {
            *found = Some(StagedSnapshotKey::number(key));
            ControlFlow::Break(())
        };
        read.scan(&from, &seal, &mut |key, _| stop_at(&mut first, key))?;
        read.scan_back(&from, &seal, &mut |key, _| stop_at(&mut last, key))?;

        let ends = first.transpose()?.zip(last.transpose()?);
        Ok(Self {
            numbers: ends.map_or(0..0, |(first, last)| first..last.saturating_add(1)),
            is_sealed: read.get(&seal)?.is_some(),
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.numbers.is_empty()
    }

    pub(crate) const fn is_sealed(&self) -> bool {
        self.is_sealed
    }

    pub(super) fn push(
        &mut self,
        group: GroupId,
        records: &[(Bytes, Bytes)],
        work: &mut WriteWorkspace<'_>,
    ) {
        assert!(
            !self.is_sealed,
            "internal error: a page was added to a complete Raft snapshot"
        );
        let key = StagedSnapshotKey::encode(group, self.numbers.end);
        work.put(key, StagedSnapshotKey::encode_record(records));
        self.numbers.end = self.numbers.end.saturating_add(1);
    }

    /// Moves the records of the oldest page into the group's state.
    pub(crate) fn install_next(
        &mut self,
        group: GroupId,
        work: &mut WriteWorkspace<'_>,
    ) -> Result<(), Error> {
        if self.is_empty() {
            return Ok(());
        }
        let key = StagedSnapshotKey::encode(group, self.numbers.start);
        let page = work.get(&key)?;
        let page = page.ok_or_else(|| corruption_error(&key, "the page is missing"))?;

        for (key, value) in StagedSnapshotKey::decode_record(&key, &page)? {
            work.put(key, value);
        }
        work.delete(key);
        self.numbers.start = self.numbers.start.saturating_add(1);
        Ok(())
    }

    pub(super) fn seal(&mut self, group: GroupId, work: &mut WriteWorkspace<'_>) {
        if !std::mem::replace(&mut self.is_sealed, true) {
            let key = StagedSnapshotKey::seal(group);
            work.put(key, StagedSnapshotKey::encode_record(&[]));
        }
    }

    /// Deletes the pages and the seal.
    pub(crate) fn discard(&mut self, group: GroupId, work: &mut WriteWorkspace<'_>) {
        if self.is_sealed || !self.is_empty() {
            let (from, to) = StagedSnapshotKey::all(group);
            work.delete_range(from, to);
        }
        *self = Self::default();
    }
}
