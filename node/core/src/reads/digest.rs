//! Hashes the live content of a shard. The hashes of its pages add up to that of the whole shard.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{Clear, Subkey, SubkeyKind};
use meridian_storage::Read;

use crate::api::request::{ReadResult, ShardDigest};
use crate::error::Error;
use crate::limits::PAGE_READ_BYTES_MAX;
use crate::shard::records::versions;
use crate::store::keys::{ShardPrefix, SubkeySummary, VersionKey};

pub(super) fn serve_whole(read: &dyn Read, place: ShardPrefix) -> Result<ReadResult, Error> {
    read_page(read, place, &[], usize::MAX).map(|(total, _)| ReadResult::Digest(total))
}

pub(super) fn serve_page(
    read: &dyn Read,
    place: ShardPrefix,
    from: &[u8],
) -> Result<ReadResult, Error> {
    read_page(read, place, from, PAGE_READ_BYTES_MAX)
        .map(|(total, next)| ReadResult::DigestPage(total, next))
}

/// Hashes about `bytes_max` of records, starting at `from`. Also returns where the next page starts.
pub(super) fn read_page(
    read: &dyn Read,
    place: ShardPrefix,
    from: &[u8],
    bytes_max: usize,
) -> Result<(ShardDigest, Option<Bytes>), Error> {
    let (mut total, mut bytes, mut next) = (ShardDigest::default(), 0, None);
    // The key of the last subkey, and its clears. Zones remove cleared versions at different times.
    let mut parent: (Vec<u8>, Vec<Clear>) = Default::default();
    versions::scan(read, place, (from, None), &mut |stored, record| {
        let (_, mut set) = VersionKey::decode_borrowed(stored, record)?;
        let name = VersionKey::user_key(stored)?;

        // The next page would not know the clears that apply to the rest of a map.
        let needs_clears = !parent.1.is_empty()
            && Subkey::parse(name).is_some_and(|subkey| subkey.key == parent.0);
        if bytes >= bytes_max && !needs_clears {
            next = Some(Bytes::copy_from_slice(name));
            return Ok(ControlFlow::Break(()));
        }
        bytes += stored.len() + record.len();

        if let Some(subkey) = Subkey::parse(name) {
            if parent.0 != subkey.key {
                parent = (subkey.key.to_vec(), Vec::new());
            }
            // A key's clears precede its fields.
            for clear in set.clears() {
                clear.add_to(&mut parent.1);
            }
            if matches!(subkey.kind, SubkeyKind::Field(_)) {
                set = set.without_cleared(&parent.1).unwrap_or(set);
            }
        }
        let (is_key, is_map) = (
            Subkey::parse(name).is_none(),
            SubkeySummary::has_visible_fields(VersionKey::subkey_summary(stored, record)?),
        );
        total = total.add(ShardDigest {
            sum: set.digest(name).map_or(0, u128::from_be_bytes),
            keys: u64::from(is_key && (is_map || set.has_live())),
            conflicts: u64::from(is_key && (set.is_conflict() || (is_map && set.has_live()))),
        });
        Ok(ControlFlow::Continue(()))
    })?;
    Ok((total, next))
}
