//! Reads a page of an initial copy, which needs no comparison because the receiver has none of the keys.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::SiblingSet;
use meridian_storage::Read;

use crate::api::packed_records::{PackedRecords, RecordPacker};
use crate::api::peer_message::RangeStates;
use crate::catalog::shard_split::KeyFilter;
use crate::error::Error;
use crate::limits::{ANTI_ENTROPY_HASHED_BYTES_MAX, PLAIN_RECORD_BYTES_MAX};
use crate::shard::page_load::is_plain;
use crate::shard::records::versions;
use crate::store::keys::{ShardPrefix, VersionKey};

/// Selects the keys of a page.
#[derive(Clone, Debug)]
pub(crate) struct CopyRequest {
    pub(crate) prefix: ShardPrefix,
    pub(crate) filter: KeyFilter,
    pub(crate) from: Bytes,
    pub(crate) bytes_max: usize,
    /// The maximum number of keys that are not plain, which the receiver joins one by one.
    pub(crate) others_max: usize,
    /// The injected bug `copy-keeps-foreign-keys`.
    pub(crate) keeps_foreign_keys: bool,
}

/// All keys of a range that the filter accepts.
#[derive(Debug)]
pub(crate) struct CopyPage {
    pub(crate) plain: PackedRecords,
    pub(crate) others: RangeStates,
}

impl CopyRequest {
    /// Reads the page. The keys that the filter rejects count toward a limit too, which bounds the scan.
    pub(crate) fn read(self, read: &dyn Read) -> Result<CopyPage, Error> {
        let (mut plain, mut states, mut to) = (RecordPacker::default(), Vec::new(), Bytes::new());
        let (mut bytes, mut scanned_bytes) = (0, 0);
        let mut visit = |store_key: &[u8], record: &[u8]| {
            let name = VersionKey::user_key(store_key)?;
            if bytes >= self.bytes_max
                || states.len() >= self.others_max
                || scanned_bytes >= ANTI_ENTROPY_HASHED_BYTES_MAX
            {
                to = Bytes::copy_from_slice(name);
                return Ok(ControlFlow::Break(()));
            }
            scanned_bytes += store_key.len() + record.len();
            let is_own = self.filter.accepts(name);
            if !is_own && !self.keeps_foreign_keys {
                return Ok(ControlFlow::Continue(()));
            }

            let encoded = VersionKey::set_bytes(store_key, record)?;
            bytes += name.len() + encoded.len();
            if record.len() < PLAIN_RECORD_BYTES_MAX
                && VersionKey::subkey_summary(store_key, record)?.is_none()
                && SiblingSet::decode(encoded).is_ok_and(|set| is_plain(name, &set))
            {
                plain.push(name, encoded);
            } else if is_own {
                let set = versions::set_bytes(store_key, record)?;
                states.push((Bytes::copy_from_slice(name), set));
            }
            Ok(ControlFlow::Continue(()))
        };
        versions::scan(read, self.prefix, (&self.from, None), &mut visit)?;

        let from = self.from;
        Ok(CopyPage {
            plain: plain.finish(),
            others: RangeStates { from, to, states },
        })
    }
}

/// Returns whether a shard has no key from `from` on.
pub(crate) fn is_empty_from(
    read: &dyn Read,
    prefix: ShardPrefix,
    from: &[u8],
) -> Result<bool, Error> {
    let ((first, end), mut is_empty) = (VersionKey::range(prefix, from, None), true);
    read.scan_partial(&first, &end, &mut |_, _, _| {
        is_empty = false;
        ControlFlow::Break(())
    })?;
    Ok(is_empty)
}
