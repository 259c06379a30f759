//! Finds damaged and deleted segments while the engine runs, and replaces them.
//!
//! A running engine reads only the live stream records of a segment, but a start needs every frame. The tables
//! and the index of the streams already have the effect of all frames, so retiring the segments repairs them.

use std::sync::Arc;

use az::SaturatingAs;

use super::segment::Segment;
use super::{JournalEngine, frame};
use crate::{FileCheck, StorageError};

impl JournalEngine {
    /// Repairs the journal if one of its files is missing or too short. Returns the damage that was repaired.
    pub fn check_segment_files(&self) -> Result<Option<String>, StorageError> {
        let mut retirement = self.retirement.lock();
        let segments = Arc::clone(&self.overlay.read().segments);
        let spare = segments.keys().last().map(|last| (last + 1, 0));
        let lengths = segments.values().map(|known| (known.number, known.len()));
        let expected: Vec<_> = lengths.chain(spare).collect();
        drop(segments);

        let found = self.shared.files.list()?;
        let exists = |(number, len): &(u32, u64)| {
            let mut found = found.iter();
            found.any(|found| found.0 == *number && found.1 >= *len)
        };
        let Some((number, _)) = expected.iter().find(|file| !exists(file)) else {
            return Ok(None);
        };
        self.replace_segments(&mut retirement)?;
        Ok(Some(format!(
            "journal segment {number} was deleted or shortened"
        )))
    }

    /// Verifies all frames of one segment, and repairs the journal if one is damaged. Returns `None` if none is left.
    ///
    /// The check goes from the newest segment to the oldest, so that it ends even if writes are faster. A `step`
    /// other than 0 is one more than the number of the previous segment.
    pub(super) fn verify_segment(&self, step: u32) -> Result<Option<FileCheck>, StorageError> {
        let segments = Arc::clone(&self.overlay.read().segments);
        let previous = step.checked_sub(1).unwrap_or(u32::MAX);
        let Some(segment) = segments
            .range(..previous)
            .next_back()
            .map(|(_, found)| Arc::clone(found))
        else {
            return Ok(None);
        };
        let mut check = FileCheck {
            next: Some(segment.number + 1),
            bytes: segment.len(),
            repaired: None,
        };

        if !self.is_intact(&segment)? {
            check.repaired = Some(format!("journal segment {} was damaged", segment.number));
            // A file is not deleted while its handle exists.
            drop((segments, segment));
            self.replace_segments(&mut self.retirement.lock())?;
        }
        Ok(Some(check))
    }

    fn is_intact(&self, segment: &Segment) -> Result<bool, StorageError> {
        let mut file = vec![0; segment.len().saturating_as()];
        match self.shared.files.read_uncached(segment.number, &mut file) {
            Err(StorageError::Corruption { .. }) => return Ok(false),
            read => read?,
        }

        let (mut offset, page_bytes) = (0, self.shared.options.page_bytes);
        while let Ok(frame) = frame::parse(&file, segment.number, offset, page_bytes) {
            offset = frame.end;
        }
        Ok(offset == file.len())
    }
}
