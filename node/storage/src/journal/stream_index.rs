//! The locations of the stream records that are in the journal, in key order.
//!
//! Neighbouring keys differ only in their last eight bytes, so they are kept in runs that store the
//! rest once. A record then takes 32 bytes. A copy of the index shares all runs with the original.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;

use super::segment::Location;

/// The number of records from which a run is not extended. A write copies a run that a view shares.
const RUN_RECORDS: usize = 128;

/// Records of one stream by ascending number.
type Run = Arc<Vec<(u64, Location)>>;

/// The number and the size of the records in a [`StreamIndex`].
#[derive(Debug, Default)]
pub(super) struct StreamUsage {
    pub(super) records: u64,
    bytes_by_segment: BTreeMap<u32, u64>,
}

impl StreamUsage {
    pub(super) fn live_bytes(&self, segment: u32) -> u64 {
        self.bytes_by_segment.get(&segment).copied().unwrap_or(0)
    }

    pub(super) fn total_live_bytes(&self) -> u64 {
        self.bytes_by_segment.values().sum()
    }

    // A record counts one byte more, so that a segment with an empty record is not empty.
    fn add(&mut self, location: Location) {
        self.records += 1;
        *self.bytes_by_segment.entry(location.segment).or_default() +=
            u64::from(location.record_bytes) + 1;
    }

    fn remove(&mut self, location: Location) {
        self.records -= 1;
        let bytes = self.bytes_by_segment.entry(location.segment).or_default();
        *bytes -= u64::from(location.record_bytes) + 1;
        if *bytes == 0 {
            self.bytes_by_segment.remove(&location.segment);
        }
    }
}

/// Maps the keys of stream records to their locations.
#[derive(Clone, Debug, Default)]
pub(super) struct StreamIndex {
    /// Each run is stored under the first key that it ever had, and ends before the next run's key.
    runs: OrdMap<Bytes, Run>,
}

fn split(key: &[u8]) -> (&[u8], u64) {
    let parts = key.split_last_chunk();
    parts.map_or((key, 0), |(stream, number)| {
        (stream, u64::from_be_bytes(*number))
    })
}

fn join(stream: &[u8], number: u64) -> Vec<u8> {
    [stream, &number.to_be_bytes()].concat()
}

/// Returns the positions of the records of a run whose keys are in `[from, to)`.
fn positions(stream: &[u8], run: &Run, (from, to): (&[u8], &[u8])) -> std::ops::Range<usize> {
    let first_from = |bound: &[u8]| match bound.strip_prefix(stream) {
        Some(rest) => run.partition_point(|(number, _)| number.to_be_bytes().as_slice() < rest),
        None if stream < bound => run.len(),
        None => 0,
    };
    first_from(from)..first_from(to)
}

impl StreamIndex {
    pub(super) fn get(&self, key: &[u8]) -> Option<Location> {
        let (stream, number) = split(key);
        let (start, run) = self.runs.get_prev(key)?;
        let position = run.binary_search_by_key(&number, |record| record.0).ok()?;
        Some(run.get(position).filter(|_| split(start).0 == stream)?.1)
    }

    pub(super) fn insert(&mut self, key: &[u8], location: Location, usage: &mut StreamUsage) {
        usage.add(location);
        let (stream, number) = split(key);
        let has_room =
            |run: &Run| run.len() < RUN_RECORDS || run.last().is_some_and(|last| number <= last.0);
        let run = self.runs.get_prev_mut(key);
        let Some((_, run)) = run.filter(|(start, run)| split(start).0 == stream && has_room(run))
        else {
            let run = Arc::new(vec![(number, location)]);
            self.runs.insert(Bytes::copy_from_slice(key), run);
            return;
        };

        let run = Arc::make_mut(run);
        let position = run.partition_point(|record| record.0 < number);
        match run.get_mut(position).filter(|record| record.0 == number) {
            Some(record) => usage.remove(std::mem::replace(&mut record.1, location)),
            None => run.insert(position, (number, location)),
        }
    }

    /// Removes the record of `key`, if there is one.
    pub(super) fn remove(&mut self, key: &[u8], usage: &mut StreamUsage) {
        if self.get(key).is_some() {
            self.remove_range(key, &[key, &[0]].concat(), usage);
        }
    }

    /// Removes the records in `[from, to)`.
    pub(super) fn remove_range(&mut self, from: &[u8], to: &[u8], usage: &mut StreamUsage) {
        let affected = self.runs_in(from, to).filter_map(|(start, run)| {
            let removed = positions(split(start).0, run, (from, to));
            (!removed.is_empty()).then(|| (start.clone(), removed))
        });
        for (start, removed) in affected.collect::<Vec<_>>() {
            let Some(run) = self.runs.get_mut(&start).map(Arc::make_mut) else {
                continue;
            };
            run.drain(removed).for_each(|record| usage.remove(record.1));
            if run.is_empty() {
                self.runs.remove(&start);
            }
        }
    }

    /// Iterates over the records in `[from, to)`.
    pub(super) fn range<'a>(
        &'a self,
        from: &'a [u8],
        to: &'a [u8],
    ) -> impl DoubleEndedIterator<Item = (Vec<u8>, Location)> {
        self.runs_in(from, to).flat_map(move |(start, run)| {
            let stream = split(start).0;
            let records = run.get(positions(stream, run, (from, to)));
            let records = records.unwrap_or_default().iter();
            records.map(|(number, location)| (join(stream, *number), *location))
        })
    }

    /// Iterates over the records in one segment.
    pub(super) fn in_segment(&self, segment: u32) -> impl Iterator<Item = (Vec<u8>, Location)> {
        self.runs.iter().flat_map(move |(start, run)| {
            let records = run.iter().filter(move |record| record.1.segment == segment);
            records.map(|(number, location)| (join(split(start).0, *number), *location))
        })
    }

    /// Iterates over the runs that may have records in `[from, to)`.
    fn runs_in<'a>(
        &'a self,
        from: &[u8],
        to: &'a [u8],
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a Run)> + use<'a> {
        let first = self.runs.get_prev(from).map(|(start, _)| &start[..]);
        let bounds = (first.map_or(Unbounded, Included), Excluded(to));
        let runs = (from < to).then(|| self.runs.range::<_, [u8]>(bounds));
        runs.into_iter().flatten()
    }
}
