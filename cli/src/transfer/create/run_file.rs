//! Sorts records in bounded memory, by writing them to a temporary file as sorted runs.
//!
//! A *run* has the records that fitted into memory together, sorted by shard, then by key, and then
//! by their order in the input. Its records of one shard are a *segment*. The file has no name, so
//! its space is freed however the process ends.

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};

use az::SaturatingAs;
use meridian_client::proto::routing::{hash_tag, shard_of};

use super::sort_record::{self, HEADER_BYTES, WriteKind};
use crate::exit::Failure;
use crate::human_format;
use crate::transfer::records::Record;

/// All runs are merged in one pass, which needs a buffer and a key for each. With runs of 64 MiB, this
/// allows three billion records of 100 bytes.
pub(super) const RUNS_MAX: usize = 8192;

const WRITE_BUFFER_BYTES: usize = 1 << 20;

/// The temporary file, and its directory for messages.
pub(super) struct SortFile {
    pub(super) file: File,
    pub(super) directory: PathBuf,
}

impl SortFile {
    pub(super) fn create(directory: &Path) -> Result<Self, Failure> {
        let file = tempfile::tempfile_in(directory).map_err(|error| {
            Failure::other(format!(
                "cannot create a temporary file in {}: {error}; choose another directory with --sort-dir",
                directory.display()
            ))
        })?;
        Ok(Self {
            file,
            directory: directory.to_owned(),
        })
    }

    pub(super) fn read_error(&self, error: &io::Error) -> Failure {
        Failure::other(format!(
            "nothing was imported: cannot read the sorted records in {}: {error}; choose another directory with --sort-dir",
            self.directory.display()
        ))
    }
}

/// The assignment of keys to the shards of the new keyspace.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sharding {
    pub(super) shards: u32,
    pub(super) has_hash_tags: bool,
}

impl Sharding {
    fn shard_of(self, key: &[u8]) -> u32 {
        shard_of(
            if self.has_hash_tags {
                hash_tag(key)
            } else {
                key
            },
            self.shards,
        )
    }
}

/// The runs of a complete input.
pub(super) struct SortedRuns {
    pub(super) file: SortFile,
    /// For each shard, the positions of its segments in the file, in the order of the input.
    segments: Vec<Vec<Range<u64>>>,
    records: u64,
    bytes: u64,
}

impl SortedRuns {
    pub(super) fn segments(&self, shard: u32) -> &[Range<u64>] {
        self.segments
            .get(shard.saturating_as::<usize>())
            .map_or(&[], Vec::as_slice)
    }

    pub(super) const fn records(&self) -> u64 {
        self.records
    }

    /// Returns the size of all keys and values.
    pub(super) const fn content_bytes(&self) -> u64 {
        self.bytes - self.records * HEADER_BYTES as u64
    }
}

/// The location of a record in the run that is being collected.
#[derive(Clone, Copy)]
struct Slot {
    /// The first bytes in which the keys of the run can differ. They decide most comparisons, without
    /// the cache miss of reading the key.
    abbreviation: u64,
    shard: u32,
    start: u32,
    key_end: u32,
    end: u32,
}

impl Slot {
    fn key(self, records: &[u8]) -> &[u8] {
        let key = records.get(self.start as usize + HEADER_BYTES..self.key_end as usize);
        key.expect("a slot lies within its run")
    }

    fn record(self, records: &[u8]) -> &[u8] {
        let record = records.get(self.start as usize..self.end as usize);
        record.expect("a slot lies within its run")
    }
}

pub(super) struct RunWriter {
    sorted: SortedRuns,
    sharding: Sharding,
    runs: usize,
    /// The memory of `records` and `slots` at which they are written as a run.
    run_bytes: usize,
    records: Vec<u8>,
    slots: Vec<Slot>,
}

impl RunWriter {
    pub(super) fn new(file: SortFile, sharding: Sharding, run_bytes: usize) -> Self {
        Self {
            sorted: SortedRuns {
                file,
                segments: (0..sharding.shards.max(1)).map(|_| Vec::new()).collect(),
                records: 0,
                bytes: 0,
            },
            sharding,
            runs: 0,
            run_bytes,
            records: Vec::new(),
            slots: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, record: &Record, kind: WriteKind) -> Result<(), Failure> {
        let start = self.records.len();
        sort_record::encode(record, kind, &mut self.records);

        let offset = |at: usize| u32::try_from(at).expect("a run is far smaller than 4 GiB");
        self.slots.push(Slot {
            abbreviation: 0,
            shard: self.sharding.shard_of(&record.key),
            start: offset(start),
            key_end: offset(start + HEADER_BYTES + record.key.len()),
            end: offset(self.records.len()),
        });

        if self.records.len() + size_of_val(self.slots.as_slice()) >= self.run_bytes {
            self.close_run()?;
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<SortedRuns, Failure> {
        if !self.slots.is_empty() {
            self.close_run()?;
        }
        Ok(self.sorted)
    }

    fn close_run(&mut self) -> Result<(), Failure> {
        if self.runs == RUNS_MAX {
            return Err(Failure::other(format!(
                "nothing was imported because --create can sort at most {} of records; create the keyspace from a part of the \
                 input, and import the rest without --create",
                human_format::bytes(self.sorted.bytes)
            )));
        }

        self.sort_slots();
        self.write_run().map_err(|error| self.write_error(&error))?;

        self.runs += 1;
        self.records.clear();
        self.slots.clear();
        Ok(())
    }

    fn sort_slots(&mut self) {
        let records = self.records.as_slice();
        let keys = self.slots.iter().map(|slot| slot.key(records));
        let skipped = keys.reduce(common_prefix).map_or(0, <[u8]>::len);
        for slot in &mut self.slots {
            slot.abbreviation = abbreviate(slot.key(records).split_at(skipped).1);
        }

        self.slots.sort_unstable_by(|one, other| {
            let by_abbreviation =
                (one.shard, one.abbreviation).cmp(&(other.shard, other.abbreviation));
            by_abbreviation
                .then_with(|| (one.key(records), one.start).cmp(&(other.key(records), other.start)))
        });
    }

    fn write_run(&mut self) -> io::Result<()> {
        let sorted = &mut self.sorted;
        let mut file = BufWriter::with_capacity(WRITE_BUFFER_BYTES, &sorted.file.file);
        for segment in self.slots.chunk_by(|one, other| one.shard == other.shard) {
            let start = sorted.bytes;
            for slot in segment {
                file.write_all(slot.record(&self.records))?;
                sorted.bytes += u64::from(slot.end - slot.start);
            }

            let shard = segment
                .first()
                .and_then(|slot| sorted.segments.get_mut(slot.shard as usize));
            shard
                .expect("a segment has a record, of a valid shard")
                .push(start..sorted.bytes);
        }

        sorted.records += self.slots.len() as u64;
        file.flush()
    }

    fn write_error(&self, error: &io::Error) -> Failure {
        Failure::other(format!(
            "nothing was imported: cannot write the sorted records to {} after {}: {error}. They need about as much space as the \
             uncompressed input; free some space, or choose another directory with --sort-dir",
            self.sorted.file.directory.display(),
            human_format::bytes(self.sorted.bytes)
        ))
    }
}

fn common_prefix<'a>(one: &'a [u8], other: &'a [u8]) -> &'a [u8] {
    let length = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    one.split_at(length).0
}

/// Returns the first eight bytes, padded with zeros. If two results differ, they are ordered like their inputs.
fn abbreviate(bytes: &[u8]) -> u64 {
    let mut padded = [0; 8];
    for (into, byte) in padded.iter_mut().zip(bytes) {
        *into = *byte;
    }
    u64::from_be_bytes(padded)
}
