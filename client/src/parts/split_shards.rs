//! Divides each shard into several key ranges (parts) of similar size, for a parallel read.
//!
//! Keys are assigned to shards by hash, so split points that divide one shard evenly also divide
//! the others evenly.

use bytes::Bytes;

use super::descriptor::Part;
use crate::calls::client::Client;
use crate::values::error::Error;

/// Number of keys to sample for each key range (part) into which a shard is split. Part sizes then
/// differ by at most one sixteenth.
const SAMPLES_PER_PART: usize = 32;

/// Splits every shard into up to `per_shard` key ranges (parts). Consecutive parts belong to
/// different shards, so that reading a few at a time spreads the load over nodes.
pub(super) async fn split_shards(
    client: &Client,
    shards: Vec<Part>,
    per_shard: u32,
) -> Result<Vec<Part>, Error> {
    let Some(first) = shards.first().filter(|_| per_shard > 1) else {
        return Ok(shards);
    };
    let mut sample = KeySample::new(usize::try_from(per_shard).unwrap_or(1));
    let mut keys_only_part = first.clone();
    keys_only_part.0.request.keys_only = true;
    let mut rows = client.read_part(&keys_only_part);
    while let Some(page) = rows.next_page().await? {
        page.rows.iter().for_each(|row| sample.observe(&row.key));
    }
    let (split_points, full_range) = (sample.split_points(), &first.0.request);
    let starts = std::iter::once(&full_range.from).chain(&split_points);
    let ranges = starts.zip(split_points.iter().chain([&full_range.to]));
    let parts = ranges.flat_map(|(from, to)| {
        shards.iter().cloned().map(|mut part| {
            (part.0.request.from, part.0.request.to) = (from.clone(), to.clone());
            part
        })
    });
    Ok(parts.collect())
}

/// A bounded sample of every n-th key in a sorted sequence of unknown length.
struct KeySample {
    parts: usize,
    keys: Vec<Bytes>,
    stride: u64,
    seen: u64,
}

impl KeySample {
    const fn new(parts: usize) -> Self {
        Self {
            parts,
            keys: Vec::new(),
            stride: 1,
            seen: 0,
        }
    }

    fn observe(&mut self, key: &[u8]) {
        if self.seen.is_multiple_of(self.stride) {
            self.keys.push(Bytes::copy_from_slice(key));
        }
        self.seen += 1;
        if self.keys.len() == self.parts * SAMPLES_PER_PART {
            self.keys = self.keys.iter().step_by(2).cloned().collect();
            self.stride *= 2;
        }
    }

    /// Returns the keys that divide the sample into equally large ranges, in ascending order. Each
    /// is the first key of a range.
    fn split_points(&self) -> Vec<Bytes> {
        let indexes = (1..self.parts).map(|part| part * self.keys.len() / self.parts);
        let borders = indexes.filter_map(|index| self.keys.get(index));
        let mut borders: Vec<Bytes> = borders
            .filter(|key| Some(*key) != self.keys.first())
            .cloned()
            .collect();
        borders.dedup();
        borders
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split_points_for(keys: u32, parts: usize) -> Vec<u32> {
        let mut sample = KeySample::new(parts);
        (0..keys).for_each(|key| sample.observe(&key.to_be_bytes()));
        assert!(sample.keys.len() < parts * SAMPLES_PER_PART);
        let number = |key: &Bytes| u32::from_be_bytes(key.as_ref().try_into().unwrap());
        sample.split_points().iter().map(number).collect()
    }

    #[test]
    fn many_keys_are_divided_evenly() {
        let borders = split_points_for(100_000, 4);
        assert_eq!(borders.len(), 3);
        for (border, even) in borders.into_iter().zip([25_000, 50_000, 75_000]) {
            assert!(border.abs_diff(even) < 25_000 / 16, "{border}");
        }
    }

    #[test]
    fn few_keys_produce_fewer_parts() {
        assert_eq!(split_points_for(3, 8), [1, 2]);
        assert!(split_points_for(1, 8).is_empty() && split_points_for(0, 8).is_empty());
    }
}
