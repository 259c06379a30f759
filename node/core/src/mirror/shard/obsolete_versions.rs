//! Finds the versions of changed keys that a mirror no longer needs.
//!
//! Starting a scan seeks in every level of the store, which costs as much as reading dozens of records.
//! One scan therefore serves all keys that are close together, as those of a copy or an import are.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::parent_key;
use meridian_storage::Read;

use super::sweep_cursor::ChangedKeyEntry;
use crate::error::Error;
use crate::limits::MIRROR_SWEEP_GAP_BYTES;
use crate::shard::records::key_reader::is_live_key;
use crate::store::keys::{MirrorChangeKey, MirrorVersionKey, ShardPrefix, VersionKey};

/// The result of one scan.
#[derive(Default)]
pub(super) struct ObsoleteVersions<'c> {
    /// The number of leading keys whose versions were all read. It is at least one, if there are any.
    pub(super) covered_keys: usize,
    /// The storage keys of all versions but the newest of each key.
    pub(super) replaced: Vec<Vec<u8>>,
    /// The user key and storage key of each newest version that has no effect on reads.
    pub(super) tombstones: Vec<(&'c [u8], Vec<u8>)>,
}

impl<'c> ObsoleteVersions<'c> {
    /// Reads the versions up to the generation `floor` of `changes`, which are sorted by key, until the next
    /// key is too far away.
    pub(super) fn find(
        read: &dyn Read,
        place: ShardPrefix,
        changes: &'c [ChangedKeyEntry],
        floor: u64,
    ) -> Result<Self, Error> {
        let range_of = |(.., key): &'c ChangedKeyEntry| {
            let (from, to) = MirrorVersionKey::versions_range(place, key, floor);
            (key.as_slice(), from, to)
        };
        let mut found = Self {
            covered_keys: changes.len(),
            ..Self::default()
        };
        let [Some((_, start, _)), Some((.., end))] =
            [changes.first(), changes.last()].map(|change| change.map(range_of))
        else {
            return Ok(found);
        };

        let mut ranges = changes.iter().map(range_of).peekable();
        let (mut is_newest, mut gap_bytes, mut outcome) = (true, 0, Ok(()));
        read.scan_partial(&start, &end, &mut |stored, record, _| {
            while ranges.next_if(|(.., to)| **to <= *stored).is_some() {
                (is_newest, gap_bytes) = (true, 0);
            }

            match ranges.peek().filter(|(_, from, _)| **from <= *stored) {
                None => gap_bytes += stored.len() + record.len(),
                Some(&(key, ..)) if std::mem::take(&mut is_newest) => {
                    outcome = found.add_newest(key, stored, record);
                }
                Some(_) => found.replaced.push(stored.to_vec()),
            }

            if gap_bytes > MIRROR_SWEEP_GAP_BYTES || outcome.is_err() {
                found.covered_keys -= ranges.len();
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })?;
        outcome.map(|()| found)
    }

    fn add_newest(&mut self, key: &'c [u8], stored: &[u8], record: &[u8]) -> Result<(), Error> {
        if !affects_reads(key, stored, record)? {
            self.tombstones.push((key, stored.to_vec()));
        }
        Ok(())
    }
}

/// Returns whether reads would give a different result without this record. Apart from live data,
/// that is true of a clear, and of a map's expiry record whose time has passed, because they hide fields.
fn affects_reads(name: &[u8], stored: &[u8], record: &[u8]) -> Result<bool, Error> {
    let (_, set) = VersionKey::decode_borrowed(stored, record)?;
    let hides_fields =
        parent_key(name) != name && (set.expiry_cutoff_ms() > 0 || set.clears().next().is_some());
    Ok(hides_fields || is_live_key(stored, record, &set)?)
}

/// Returns the entry that lists a version among the changes of its generation.
///
/// A first generation that `is_unlisted` replaces no versions, and is rolled back as a whole. It lists only
/// the records that garbage collection may remove.
pub(super) fn change_record(
    place: ShardPrefix,
    generation: u64,
    key: &[u8],
    record: &[u8],
    is_unlisted: bool,
) -> Option<(Vec<u8>, Bytes)> {
    let is_listed = !is_unlisted || affects_reads(key, key, record) != Ok(true);
    is_listed.then(|| {
        let store_key = MirrorChangeKey::encode(place, generation, key);
        (store_key, MirrorChangeKey::encode_record())
    })
}
