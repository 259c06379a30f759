//! Helpers shared by the wire conversions, and the error type for invalid peer messages.

use bytes::Bytes;
use meridian_causal::{CausalContext, DecodeError, VersionVector, ZoneId};
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_proto::peer::v1 as pb;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

/// The reason why a message from another node is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum WireError {
    /// A required field is missing.
    #[error("{what} is missing")]
    Missing { what: &'static str },
    /// An enum has a value that only newer releases define.
    #[error("unknown {what} {found}")]
    Unknown { what: &'static str, found: i32 },
    /// A `oneof` field is unset, which is how a variant that only newer releases define is decoded.
    #[error("{what} has an unknown type")]
    Kind { what: &'static str },
    /// A number is outside its valid range.
    #[error("{what} {found} is out of range")]
    OutOfRange { what: &'static str, found: i64 },
    /// A fixed-size field has the wrong size.
    #[error("{what} must be 16 bytes long, not {found}")]
    Size { what: &'static str, found: usize },
    /// A version vector or causal context cannot be decoded.
    #[error("{what}: {source}")]
    Causal {
        what: &'static str,
        source: DecodeError,
    },
    /// A postcard-encoded field cannot be decoded, or its content is invalid.
    #[error("cannot decode {what}")]
    Packed { what: &'static str },
    /// A postcard-encoded field has the format version of another release.
    #[error("{what} has unsupported format {found} (expected {PACKED_FORMAT})")]
    Format { what: &'static str, found: u8 },
}

impl WireError {
    /// Returns whether the error is due only to the sender running another release. If so, the
    /// message is dropped, but the link stays open.
    pub(crate) const fn is_other_version(&self) -> bool {
        match self {
            Self::Format { .. } | Self::Unknown { .. } | Self::Kind { .. } => true,
            Self::Missing { .. }
            | Self::OutOfRange { .. }
            | Self::Size { .. }
            | Self::Causal { .. }
            | Self::Packed { .. } => false,
        }
    }
}

/// The format version of postcard-encoded fields.
const PACKED_FORMAT: u8 = 2;

/// Encodes `value` as a format byte followed by its postcard encoding.
pub(crate) fn pack<T: Serialize>(value: &T) -> Bytes {
    let start = vec![PACKED_FORMAT];
    // Serializing these types into memory fails only if one of them violates serde's rules. The
    // receiver then finds nothing after the format byte and rejects the message.
    postcard::to_extend(value, start)
        .unwrap_or_else(|_broken| vec![PACKED_FORMAT])
        .into()
}

/// Decodes the output of [`pack`]. Other formats and trailing bytes are rejected.
pub(crate) fn unpack<T: DeserializeOwned>(
    what: &'static str,
    bytes: &[u8],
) -> Result<T, WireError> {
    let (format, body) = bytes.split_first().ok_or(WireError::Missing { what })?;
    if *format != PACKED_FORMAT {
        return Err(WireError::Format {
            what,
            found: *format,
        });
    }
    match postcard::take_from_bytes(body) {
        Ok((value, [])) => Ok(value),
        Ok(_) | Err(_) => Err(WireError::Packed { what }),
    }
}

/// Returns the value of a required field, or an error that names the field.
pub(crate) fn needed<T>(what: &'static str, part: Option<T>) -> Result<T, WireError> {
    part.ok_or(WireError::Missing { what })
}

/// Returns the variant of a `oneof` field, or an error if it is unset or unknown.
pub(crate) fn kind<T>(what: &'static str, kind: Option<T>) -> Result<T, WireError> {
    kind.ok_or(WireError::Kind { what })
}

/// Converts a number that must fit in 16 bits.
pub(crate) fn small(what: &'static str, found: u32) -> Result<u16, WireError> {
    u16::try_from(found).map_err(|_wide| WireError::OutOfRange {
        what,
        found: i64::from(found),
    })
}

/// Decodes a 128-bit id from 16 big-endian bytes.
pub(crate) fn wide(what: &'static str, bytes: &[u8]) -> Result<u128, WireError> {
    let exact = <[u8; 16]>::try_from(bytes).map_err(|_size| WireError::Size {
        what,
        found: bytes.len(),
    })?;
    Ok(u128::from_be_bytes(exact))
}

/// Encodes a 128-bit id as 16 big-endian bytes.
pub(crate) fn wide_bytes(value: u128) -> Bytes {
    Bytes::copy_from_slice(&value.to_be_bytes())
}

pub(crate) fn vector_bytes(vector: &VersionVector) -> Bytes {
    let mut out = Vec::new();
    vector.encode(&mut out);
    out.into()
}

pub(crate) fn vector(what: &'static str, bytes: &[u8]) -> Result<VersionVector, WireError> {
    VersionVector::decode(bytes).map_err(|source| WireError::Causal { what, source })
}

pub(crate) fn context_bytes(context: &CausalContext) -> Bytes {
    let mut out = Vec::new();
    context.encode(&mut out);
    out.into()
}

pub(crate) fn context(what: &'static str, bytes: &[u8]) -> Result<CausalContext, WireError> {
    CausalContext::decode(bytes).map_err(|source| WireError::Causal { what, source })
}

pub(crate) fn group_to_wire(group: GroupId) -> pb::GroupId {
    pb::GroupId {
        keyspace: group.keyspace.0,
        shard: u32::from(group.shard.0),
        zone: u32::from(group.zone.0),
        epoch: group.epoch,
    }
}

pub(crate) fn group_from_wire(group: Option<pb::GroupId>) -> Result<GroupId, WireError> {
    let group = needed("group", group)?;
    Ok(GroupId {
        keyspace: KeyspaceId(group.keyspace),
        shard: ShardId(small("shard", group.shard)?),
        zone: ZoneId(small("zone", group.zone)?),
        epoch: group.epoch,
    })
}

pub(crate) fn pairs_to_wire(pairs: Vec<(Bytes, Bytes)>) -> Vec<pb::KeyValue> {
    pairs
        .into_iter()
        .map(|(key, value)| pb::KeyValue { key, value })
        .collect()
}

pub(crate) fn pairs_from_wire(pairs: Vec<pb::KeyValue>) -> Vec<(Bytes, Bytes)> {
    pairs
        .into_iter()
        .map(|pair| (pair.key, pair.value))
        .collect()
}
