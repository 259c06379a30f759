//! Finds the runs of deleted records that a burst of deletes has left, before a client's scan pays for them.
//!
//! A sample of the deleted keys is kept. Once the deletes have stopped, the store scans from each of those keys
//! to the next live one, which reports the slow ones to `slow_ranges`. A steady stream of deletes causes no
//! probes, because the compactions that it causes remove them anyway.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::SharedDb;
use super::column_family::ColumnFamilyId;
use super::options::KIND_AND_SHARD_BYTES;
use super::scan::{self, ScanDirection};
use crate::{StorageError, prefix_end};

/// One delete in this many is sampled. A scan steps over as many in about a millisecond.
const SAMPLE_INTERVAL: u64 = 4_093;

/// The maximum number of samples, which bounds the time of the probes. The oldest are dropped.
const SAMPLES_MAX: usize = 64;

/// The number of checks, about two seconds apart, without a new sample after which the deletes have stopped.
const QUIET_CHECKS: u32 = 3;

/// The number of checks that probe the same samples. A range that is not compacted by then is too dear.
const PROBING_CHECKS: u32 = 15;

#[derive(Debug, Default)]
pub(super) struct DeletionProbes {
    deletes: AtomicU64,
    /// The sampled keys, and the number of checks since the last was added.
    samples: Mutex<(VecDeque<Bytes>, u32)>,
}

impl DeletionProbes {
    pub(super) fn record_delete(&self, key: &Bytes) {
        if ColumnFamilyId::for_key(key) == ColumnFamilyId::State
            && self.deletes.fetch_add(1, Ordering::Relaxed) % SAMPLE_INTERVAL == SAMPLE_INTERVAL - 1
        {
            let (keys, checks) = &mut *self.samples.lock();
            keys.drain(..keys.len().saturating_sub(SAMPLES_MAX - 1));
            keys.push_back(Bytes::copy_from_slice(key));
            *checks = 0;
        }
    }

    /// Returns the keys to probe in this check.
    fn take_due(&self) -> Vec<Bytes> {
        let (keys, checks) = &mut *self.samples.lock();
        *checks = checks.saturating_add(1);
        if *checks > QUIET_CHECKS + PROBING_CHECKS {
            keys.clear();
        }
        keys.iter()
            .filter(|_| *checks > QUIET_CHECKS)
            .cloned()
            .collect()
    }
}

impl SharedDb {
    /// Scans past the sampled deletions in both directions, within their record kind and shard.
    pub(super) fn probe_deletions(&self) -> Result<(), StorageError> {
        for key in self.deletion_probes.take_due() {
            let prefix = key.get(..KIND_AND_SHARD_BYTES).unwrap_or(&key);
            let stop = &mut |_: &[u8], _: &[u8]| ControlFlow::Break(());
            scan::scan_latest(
                self,
                (&key, &prefix_end(prefix)),
                ScanDirection::Forward,
                stop,
            )?;
            scan::scan_latest(self, (prefix, &key), ScanDirection::Backward, stop)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_probed_for_a_while_once_the_deletes_have_stopped() {
        let probes = DeletionProbes::default();
        let delete = |key: &'static [u8]| {
            (0..SAMPLE_INTERVAL).for_each(|_| probes.record_delete(&Bytes::from_static(key)));
        };
        for _ in 0..2 * SAMPLES_MAX {
            delete(b"state");
            assert!(probes.take_due().is_empty());
        }
        delete(b"\x80log");

        let probed: Vec<usize> = (0..99).map(|_| probes.take_due().len()).collect();
        assert_eq!(probed[1..3], [0, SAMPLES_MAX]);
        assert_eq!(
            probed.iter().sum::<usize>(),
            SAMPLES_MAX * PROBING_CHECKS as usize
        );
    }
}
