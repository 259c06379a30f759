//! Reads the pending batches, the stream records and the tables as one ordered map.

use std::collections::VecDeque;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;

use bytes::Bytes;

use super::pending_batch::PendingBatch;
use super::segment::{Location, SegmentReader, Segments};
use super::stream_index::StreamIndex;
use super::tables::PROGRESS_KEY;
use super::{JournalOptions, Shared};
use crate::{Read, ScanCallback, StorageError, View};

/// Everything that takes precedence over the tables. A copy is cheap.
#[derive(Clone, Debug, Default)]
pub(super) struct Overlay {
    /// Oldest first.
    pub(super) pending: VecDeque<Arc<PendingBatch>>,
    pub(super) streams: StreamIndex,
    pub(super) segments: Segments,
}

/// The state of a key in an [`Overlay`].
pub(super) enum Found {
    Pending(Option<Bytes>),
    Stream(Location, Segments),
}

impl Found {
    pub(super) fn read(self, shared: &Shared) -> Result<Option<Bytes>, StorageError> {
        match self {
            Self::Pending(value) => Ok(value),
            Self::Stream(location, segments) => SegmentReader::new(shared, &segments)
                .read(location)
                .map(Some),
        }
    }
}

impl Overlay {
    /// Returns `None` if the tables have the latest state of `key`.
    pub(super) fn find(&self, key: &[u8], options: &JournalOptions) -> Option<Found> {
        if let Some((_, value)) = self.pending.iter().rev().find_map(|batch| batch.find(key)) {
            return Some(Found::Pending(value.cloned()));
        }

        let location = (options.is_stream_key)(key).then(|| self.streams.get(key))??;
        Some(Found::Stream(location, Arc::clone(&self.segments)))
    }
}

/// A snapshot of a [`super::JournalEngine`]. It prevents the deletion of its segments.
pub(super) struct JournalView {
    pub(super) shared: Arc<Shared>,
    pub(super) overlay: Overlay,
    pub(super) tables: Box<dyn View>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Forward,
    Backward,
}

impl Direction {
    fn order<T>(self, mut items: impl DoubleEndedIterator<Item = T>) -> impl Iterator<Item = T> {
        std::iter::from_fn(move || match self {
            Self::Forward => items.next(),
            Self::Backward => items.next_back(),
        })
    }

    fn is_not_after(self, key: &[u8], other: &[u8]) -> bool {
        match self {
            Self::Forward => key <= other,
            Self::Backward => key >= other,
        }
    }
}

/// Whether a scan has reached its end, as opposed to being stopped by its visitor.
type IsComplete = bool;

/// Visits the records of the scan `lower`, merged with the changes `upper`, which replace records
/// with the same key. `resolve` returns the value of a change, or `None` for a deletion.
fn merge<K: AsRef<[u8]>, C>(
    direction: Direction,
    upper: impl DoubleEndedIterator<Item = (K, C)>,
    mut resolve: impl FnMut(C) -> Result<Option<Bytes>, StorageError>,
    lower: impl FnOnce(&mut ScanCallback<'_>) -> Result<IsComplete, StorageError>,
    visit: &mut ScanCallback<'_>,
) -> Result<IsComplete, StorageError> {
    let mut upper = direction.order(upper).peekable();
    if upper.peek().is_none() {
        return lower(visit);
    }

    // Visits the changes up to a record, and the record, or all remaining changes.
    let mut advance = |record: Option<(&[u8], &[u8])>| {
        let is_due = |key: &[u8]| record.is_none_or(|(next, _)| direction.is_not_after(key, next));
        let mut is_replaced = false;
        while let Some((key, change)) = upper.next_if(|(key, _)| is_due(key.as_ref())) {
            is_replaced = record.is_some_and(|(next, _)| next == key.as_ref());
            if resolve(change)?.is_some_and(|value| visit(key.as_ref(), &value).is_break()) {
                return Ok(false);
            }
        }
        Ok(is_replaced || record.is_none_or(|(key, value)| visit(key, value).is_continue()))
    };

    let mut outcome = Ok(true);
    lower(&mut |key, value| {
        outcome = advance(Some((key, value)));
        if matches!(outcome, Ok(true)) {
            Continue(())
        } else {
            Break(())
        }
    })?;
    Ok(outcome? && advance(None)?)
}

impl JournalView {
    fn scan_all(
        &self,
        (from, to): (&[u8], &[u8]),
        direction: Direction,
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.shared.check_failed()?;
        let range = (from, to.min(PROGRESS_KEY));
        self.scan_pending(self.overlay.pending.len(), range, direction, visit)
            .map(drop)
    }

    /// Scans the state after the first `count` pending batches.
    fn scan_pending(
        &self,
        count: usize,
        (from, to): (&[u8], &[u8]),
        direction: Direction,
        visit: &mut ScanCallback<'_>,
    ) -> Result<IsComplete, StorageError> {
        let last = count.checked_sub(1);
        let Some(batch) = last.and_then(|last| self.overlay.pending.get(last)) else {
            return self.scan_stored((from, to), direction, visit);
        };

        // A deleted range may have millions of records, so it is skipped and not filtered.
        let earlier = |visit: &mut ScanCallback<'_>| {
            for part in direction.order(batch.undeleted(from, to).into_iter()) {
                if !self.scan_pending(count - 1, part, direction, visit)? {
                    return Ok(false);
                }
            }
            Ok(true)
        };
        let resolve = |value: Option<&Bytes>| Ok(value.cloned());
        merge(direction, batch.changes(from, to), resolve, earlier, visit)
    }

    fn scan_stored(
        &self,
        (from, to): (&[u8], &[u8]),
        direction: Direction,
        visit: &mut ScanCallback<'_>,
    ) -> Result<IsComplete, StorageError> {
        let tables = |visit: &mut ScanCallback<'_>| {
            let mut flow = Continue(());
            let mut remember = |key: &[u8], value: &[u8]| {
                flow = visit(key, value);
                flow
            };
            match direction {
                Direction::Forward => self.tables.scan(from, to, &mut remember)?,
                Direction::Backward => self.tables.scan_back(from, to, &mut remember)?,
            }
            Ok(flow.is_continue())
        };

        let mut reader = SegmentReader::new(&self.shared, &self.overlay.segments);
        let resolve = |location| reader.read(location).map(Some);
        let streams = self.overlay.streams.range(from, to);
        merge(direction, streams, resolve, tables, visit)
    }
}

impl Read for JournalView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.shared.check_failed()?;
        match self.overlay.find(key, &self.shared.options) {
            Some(found) => found.read(&self.shared),
            None => self.tables.get(key),
        }
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.scan_all((from, to), Direction::Forward, visit)
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanCallback<'_>,
    ) -> Result<(), StorageError> {
        self.scan_all((from, to), Direction::Backward, visit)
    }
}

impl View for JournalView {}
