//! A batch that is in the journal but not yet in the tables, in a form that reads can search.

use std::sync::OnceLock;

use bytes::Bytes;

use super::segment::Location;
use super::stream_index::{StreamIndex, StreamUsage};
use super::tables::PROGRESS_KEY;
use crate::Op;

/// A batch of a frame.
#[derive(Debug)]
pub(super) struct PendingBatch {
    pub(super) frame: u64,
    pub(super) segment: u32,
    pub(super) size_bytes: usize,
    ops: Vec<Op>,
    /// The positions of the puts of stream records in `ops`, with the records' locations.
    locations: Vec<(usize, Location)>,
    /// Most batches are never read, so this is computed by the first read.
    outcome: OnceLock<Outcome>,
}

/// The net effect of a batch, without the changes that its later changes replace.
#[derive(Debug)]
struct Outcome {
    /// The positions of the puts and deletes in key order. They apply after `deleted`.
    keys: Vec<usize>,
    /// Disjoint ranges in key order.
    deleted: Vec<(Bytes, Bytes)>,
}

/// A key with its value, or with `None` if it is deleted.
pub(super) type KeyChange<'a> = (&'a [u8], Option<&'a Bytes>);

fn key_change(op: &Op) -> Option<KeyChange<'_>> {
    match op {
        Op::Put { key, value } => Some((key, Some(value))),
        Op::Delete { key } => Some((key, None)),
        Op::PutPartial { .. } | Op::DeleteRange { .. } => None,
    }
}

impl PendingBatch {
    pub(super) fn new(
        (frame, segment): (u64, u32),
        mut ops: Vec<Op>,
        size_bytes: usize,
        locations: Vec<(usize, Location)>,
    ) -> Self {
        for op in &mut ops {
            if let Op::DeleteRange { to, .. } = op
                && to[..] > *PROGRESS_KEY
            {
                *to = Bytes::from_static(PROGRESS_KEY);
            }
        }
        Self {
            frame,
            segment,
            size_bytes,
            ops,
            locations,
            outcome: OnceLock::new(),
        }
    }

    /// Iterates over the changes, each with its location if it puts a stream record.
    fn located_ops(&self) -> impl Iterator<Item = (&Op, Option<Location>)> {
        let mut locations = self.locations.iter().peekable();
        self.ops.iter().enumerate().map(move |(position, op)| {
            let location = locations.next_if(|(located, _)| *located == position);
            (op, location.map(|(_, location)| *location))
        })
    }

    /// Iterates over the changes for the tables. These include the deletions of stream records, which
    /// may have been moved there.
    pub(super) fn table_ops(&self) -> impl Iterator<Item = &Op> {
        let ops = self.located_ops();
        ops.filter_map(|(op, location)| location.is_none().then_some(op))
    }

    pub(super) fn apply_to(&self, streams: &mut StreamIndex, usage: &mut StreamUsage) {
        for (op, location) in self.located_ops() {
            match (op, location) {
                (Op::Put { key, .. }, Some(location)) => streams.insert(key, location, usage),
                (Op::Delete { key }, _) => streams.remove(key, usage),
                (Op::DeleteRange { from, to }, _) => streams.remove_range(from, to, usage),
                (Op::Put { .. } | Op::PutPartial { .. }, _) => {}
            }
        }
    }

    /// Returns this batch's change to `key`, if it has one.
    pub(super) fn find(&self, key: &[u8]) -> Option<KeyChange<'_>> {
        let Outcome { keys, deleted } = self.outcome();
        if let Some(position) = keys.get(self.count_before(keys, key))
            && self.change_at(*position).0 == key
        {
            return Some(self.change_at(*position));
        }

        let range = deleted.get(deleted.partition_point(|(_, to)| to[..] <= *key));
        let (from, _) = range.filter(|(from, _)| from[..] <= *key)?;
        Some((from, None))
    }

    /// Iterates over the puts and deletes in `[from, to)`.
    pub(super) fn changes(
        &self,
        from: &[u8],
        to: &[u8],
    ) -> impl DoubleEndedIterator<Item = KeyChange<'_>> + use<'_> {
        let keys = &self.outcome().keys;
        let found = keys.get(self.count_before(keys, from)..self.count_before(keys, to));
        let found = found.unwrap_or_default().iter();
        found.map(|position| self.change_at(*position))
    }

    /// Returns the parts of `[from, to)` that no range deletion of this batch covers, in key order.
    pub(super) fn undeleted<'a>(
        &'a self,
        mut from: &'a [u8],
        to: &'a [u8],
    ) -> Vec<(&'a [u8], &'a [u8])> {
        let deleted = &self.outcome().deleted;
        let first = deleted.partition_point(|(_, end)| end[..] <= *from);
        let deleted = deleted.iter().skip(first);

        let mut parts = Vec::new();
        for (start, end) in deleted.take_while(|(start, _)| start[..] < *to) {
            parts.push((from, &start[..]));
            from = end;
        }
        parts.push((from, to));
        parts.retain(|(from, to)| from < to);
        parts
    }

    fn change_at(&self, position: usize) -> KeyChange<'_> {
        let change = self.ops.get(position).and_then(key_change);
        change.unwrap_or_default()
    }

    fn count_before(&self, keys: &[usize], bound: &[u8]) -> usize {
        keys.partition_point(|position| self.change_at(*position).0 < bound)
    }

    fn outcome(&self) -> &Outcome {
        self.outcome.get_or_init(|| {
            let key = |position: &usize| self.change_at(*position).0;
            let ops = self.ops.iter().enumerate();
            let points = ops.clone().filter(|(_, op)| key_change(op).is_some());
            let mut keys: Vec<usize> = points.map(|(position, _)| position).collect();
            keys.sort_by(|a, b| key(a).cmp(key(b)).then(b.cmp(a)));
            keys.dedup_by(|a, b| key(a) == key(b));

            let (mut is_deleted, mut deleted) = (vec![false; keys.len()], Vec::new());
            for (position, op) in ops {
                if let Op::DeleteRange { from, to } = op
                    && from < to
                {
                    let covered = self.count_before(&keys, from)..self.count_before(&keys, to);
                    let entries = keys.iter().zip(&mut is_deleted).take(covered.end);
                    for (earlier, is_deleted) in entries.skip(covered.start) {
                        *is_deleted |= *earlier < position;
                    }
                    deleted.push((from.clone(), to.clone()));
                }
            }
            let mut is_deleted = is_deleted.into_iter();
            keys.retain(|_| is_deleted.next() == Some(false));

            deleted.sort();
            deleted.dedup_by(|(from, to), (_, end)| {
                let overlaps = from <= end;
                if overlaps && to > end {
                    std::mem::swap(to, end);
                }
                overlaps
            });
            Outcome { keys, deleted }
        })
    }
}
