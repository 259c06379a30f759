//! The wire encoding of stamps, which identify the version of a key or range that a transaction
//! read.
//!
//! A key's stamp is the byte 0 if the key has no record, or else the byte 1 followed by eight
//! bytes. A range's stamp is 16 bytes.
//!
//! A stamp is meaningful only in the Raft log that issued it. The log can be replaced between a
//! read and the commit, if the keyspace is altered, or if the zone loses its disk and the group is
//! bootstrapped again. Each stamp is therefore XORed with the incarnation of the issuing group, an
//! id that changes with its log. It then fails to match in any other group, and the transaction
//! fails with a conflict.

use bytes::Bytes;
use meridian_causal::Incarnation;
use meridian_core::api::transaction::KeyChangeIndex;
use meridian_core::ids::ShardId;
use meridian_proto::kv::v1 as kv;

use crate::api_error::ApiError;
use crate::convert::request_scope::RequestScope;

const ABSENT: u8 = 0;
const PRESENT: u8 = 1;

/// Encodes a key's stamp (the log index of its last change), XORed with `log`, the id of the Raft
/// log that issued it.
pub(crate) fn key_to_wire(stamp: KeyChangeIndex, log: Incarnation) -> Bytes {
    let Some(index) = stamp else {
        return Bytes::from_static(&[ABSENT]);
    };
    let mut bytes = vec![PRESENT];
    let masked = index ^ log.raw();
    bytes.extend_from_slice(&masked.to_be_bytes());
    bytes.into()
}

/// Returns the range of indexes in the shard's Raft log during which a key had the value that was
/// read.
///
/// Returns `None` for a key without a record, because such a key may have been written and
/// garbage-collected in the meantime.
pub(crate) fn span_to_wire(
    shard: ShardId,
    log: Incarnation,
    stamp: KeyChangeIndex,
    through: u64,
) -> Option<kv::HeldSpan> {
    let shard = u32::from(shard.0);
    let span = |from| kv::HeldSpan {
        shard,
        from,
        through,
        log: log.raw(),
    };
    stamp.filter(|from| *from <= through).map(span)
}

/// Encodes a key range's stamp (which identifies the version that was read), XORed with `log`, the
/// id of the Raft log that issued it.
pub(crate) fn range_to_wire(stamp: u128, log: Incarnation) -> Bytes {
    let masked = stamp ^ u128::from(log.raw());
    Bytes::copy_from_slice(&masked.to_be_bytes())
}

/// Decodes a key's stamp (the log index of its last change). The result is the original stamp only
/// if the Raft log with the id `log` issued it.
pub(super) fn key_from_wire(bytes: &[u8], log: Incarnation) -> Result<KeyChangeIndex, ApiError> {
    match bytes.split_first() {
        Some((&ABSENT, [])) => Ok(None),
        Some((&PRESENT, index)) => match <[u8; 8]>::try_from(index) {
            Ok(masked) => Ok(Some(u64::from_be_bytes(masked) ^ log.raw())),
            Err(_size) => Err(bad_stamp("key")),
        },
        Some(_) | None => Err(bad_stamp("key")),
    }
}

/// Decodes a key range's stamp (which identifies the version that was read). The result is the
/// original stamp only if the Raft log with the id `log` issued it.
pub(super) fn range_from_wire(bytes: &[u8], log: Incarnation) -> Result<u128, ApiError> {
    match <[u8; 16]>::try_from(bytes) {
        Ok(masked) => Ok(u128::from_be_bytes(masked) ^ u128::from(log.raw())),
        Err(_size) => Err(bad_stamp("range")),
    }
}

fn bad_stamp(kind: &str) -> ApiError {
    ApiError::invalid(
        "BAD_TOKEN",
        format!(
            "a comparison in the transaction has an invalid {kind} stamp. A stamp identifies the version that was read: to get one, \
             read with the `stamped` option, then pass it unchanged"
        ),
    )
}
impl RequestScope<'_> {
    /// Adds a key's stamp (the log index of its last change) to a read response, together with the
    /// range of log indexes during which the key was unchanged.
    pub(crate) fn add_stamp(
        &self,
        get: kv::GetResponse,
        shard: ShardId,
        stamp: KeyChangeIndex,
        unchanged_through: u64,
    ) -> kv::GetResponse {
        let log = self.log_incarnation(shard);
        kv::GetResponse {
            stamp: key_to_wire(stamp, log),
            span: span_to_wire(shard, log, stamp, unchanged_through),
            ..get
        }
    }
}
