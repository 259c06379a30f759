//! Range reads for transactions. A read returns the live keys in order, and a *stamp*: a hash over
//! all records in the range, with which the commit detects changes.
//!
//! The stamp includes tombstones, so a key that was created and deleted again still changes it.

use std::ops::ControlFlow;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::SiblingSet;
use meridian_storage::Read;

use crate::api::redis_script_keys::is_script_key;
use crate::api::request::ReadResult;
use crate::error::Error;
use crate::limits::{RANGE_KEYS_MAX, SCAN_BYTES_MAX};
use crate::shard::records::key_reader::{LogicalKeyReader, is_live_key, map_bytes};
use crate::store::keys::{ShardPrefix, VersionKey};

/// Computes the stamp of a key range: a hash of its keys and the log index of each key's last
/// change, with which a transaction detects that the range has changed.
///
/// Equal input in the same order gives an equal stamp. The stamp protects against accidental
/// collisions only: a client that forges one affects only its own transaction.
#[derive(Clone, Debug)]
pub(crate) struct RangeHash(blake3::Hasher);

impl RangeHash {
    pub(crate) fn new() -> Self {
        Self(blake3::Hasher::new())
    }

    /// Adds the next key that has a record, with the log index of its last change.
    pub(crate) fn add(&mut self, key: &[u8], index: u64) {
        let length = key.len().saturating_as::<u64>();
        self.0.update(&length.to_be_bytes());
        self.0.update(key);
        self.0.update(&index.to_be_bytes());
    }

    pub(crate) fn finish(&self) -> u128 {
        let mut stamp = [0; 16];
        self.0.finalize_xof().fill(&mut stamp);
        u128::from_be_bytes(stamp)
    }
}

/// Returns a page of live keys starting at `from`, with the stamp of the range that the page
/// covers: a hash with which the transaction's commit detects changes to that range.
pub(crate) fn read_page(
    read: &dyn Read,
    prefix: ShardPrefix,
    (from, to): (&[u8], Option<&[u8]>),
    limit: usize,
) -> Result<ReadResult, Error> {
    let limit = limit.clamp(1, RANGE_KEYS_MAX);
    let mut keys: Vec<(Bytes, SiblingSet)> = Vec::new();
    let mut hash = RangeHash::new();
    let mut bytes = 0;
    let mut next: Option<Bytes> = None;
    let key_reader = LogicalKeyReader::as_logged(read, prefix);
    key_reader.scan((from, to), &mut |store_key, record| {
        let (header, set) = (
            VersionKey::header(store_key, record)?,
            key_reader.load_scanned(store_key, record, None)?,
        );
        let key = VersionKey::user_key(store_key)?;
        if set.has_live() && !is_script_key(key) {
            bytes += record.len() + map_bytes(&set);
            if keys.len() >= limit || (bytes > SCAN_BYTES_MAX && !keys.is_empty()) {
                next = Some(Bytes::copy_from_slice(key));
                return Ok(ControlFlow::Break(()));
            }
            keys.push((Bytes::copy_from_slice(key), set));
        }
        hash.add(key, header.index);
        Ok(ControlFlow::Continue(()))
    })?;
    let more = next.is_some();
    let end = next.or_else(|| to.map(Bytes::copy_from_slice));
    Ok(ReadResult::Range {
        keys,
        end: end.unwrap_or_default(),
        stamp: hash.finish(),
        more,
    })
}

/// Returns the current stamp of `[from, to)`, a hash that changes with every write to the range.
/// Returns `None` if the range has more keys than a transaction may compare.
pub(crate) fn stamp(
    read: &dyn Read,
    prefix: ShardPrefix,
    from: &[u8],
    to: &[u8],
) -> Result<Option<u128>, Error> {
    let mut hash = RangeHash::new();
    let mut remaining = RANGE_KEYS_MAX;
    let mut too_many = false;
    let to = (!to.is_empty()).then_some(to);
    LogicalKeyReader::as_logged(read, prefix).scan((from, to), &mut |store_key, record| {
        let (header, set) = VersionKey::decode_borrowed(store_key, record)?;
        let Some(next_remaining) =
            remaining.checked_sub(usize::from(is_live_key(store_key, record, &set)?))
        else {
            too_many = true;
            return Ok(ControlFlow::Break(()));
        };
        remaining = next_remaining;
        hash.add(VersionKey::user_key(store_key)?, header.index);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok((!too_many).then(|| hash.finish()))
}
