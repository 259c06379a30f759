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
    #[error("{field} is missing")]
    Missing { field: &'static str },
    /// An enum has a value that only newer releases define.
    #[error("unknown {field} {found}")]
    UnknownValue { field: &'static str, found: i32 },
    /// A `oneof` field is unset, which is how a variant that only newer releases define is decoded.
    #[error("{field} has an unknown type")]
    UnknownVariant { field: &'static str },
    /// A number is outside its valid range.
    #[error("{field} {found} is out of range")]
    OutOfRange { field: &'static str, found: i64 },
    /// A fixed-size field has the wrong size.
    #[error("{field} must be 16 bytes long, not {found}")]
    Size { field: &'static str, found: usize },
    /// A version vector or causal context cannot be decoded.
    #[error("{field}: {source}")]
    Causal {
        field: &'static str,
        source: DecodeError,
    },
    /// A postcard-encoded field cannot be decoded, or its content is invalid.
    #[error("cannot decode {field}")]
    Malformed { field: &'static str },
    /// A postcard-encoded field has the format version of another release.
    #[error("{field} has unsupported format {found} (expected {PACKED_FORMAT})")]
    Format { field: &'static str, found: u8 },
}

impl WireError {
    /// Returns whether the error is due only to the sender running another release. If so, the
    /// message is dropped, but the link stays open.
    pub(crate) const fn is_version_mismatch(&self) -> bool {
        match self {
            Self::Format { .. } | Self::UnknownValue { .. } | Self::UnknownVariant { .. } => true,
            Self::Missing { .. }
            | Self::OutOfRange { .. }
            | Self::Size { .. }
            | Self::Causal { .. }
            | Self::Malformed { .. } => false,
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
        .unwrap_or_else(|_error| vec![PACKED_FORMAT])
        .into()
}

/// Decodes the output of [`pack`]. Other formats and trailing bytes are rejected.
pub(crate) fn unpack<T: DeserializeOwned>(
    field: &'static str,
    bytes: &[u8],
) -> Result<T, WireError> {
    let (format, body) = bytes.split_first().ok_or(WireError::Missing { field })?;
    if *format != PACKED_FORMAT {
        return Err(WireError::Format {
            field,
            found: *format,
        });
    }
    match postcard::take_from_bytes(body) {
        Ok((value, [])) => Ok(value),
        Ok(_) | Err(_) => Err(WireError::Malformed { field }),
    }
}

/// Returns the value of a required field, or an error that names the field.
pub(crate) fn require_field<T>(field: &'static str, value: Option<T>) -> Result<T, WireError> {
    value.ok_or(WireError::Missing { field })
}

/// Returns the variant of a `oneof` field, or an error if it is unset or unknown.
pub(crate) fn require_variant<T>(field: &'static str, kind: Option<T>) -> Result<T, WireError> {
    kind.ok_or(WireError::UnknownVariant { field })
}

/// Converts a number that must fit in 16 bits.
pub(crate) fn u16_from_wire(field: &'static str, found: u32) -> Result<u16, WireError> {
    u16::try_from(found).map_err(|_out_of_range| WireError::OutOfRange {
        field,
        found: i64::from(found),
    })
}

/// Decodes a 128-bit id from 16 big-endian bytes.
pub(crate) fn u128_from_wire(field: &'static str, bytes: &[u8]) -> Result<u128, WireError> {
    let exact = <[u8; 16]>::try_from(bytes).map_err(|_size| WireError::Size {
        field,
        found: bytes.len(),
    })?;
    Ok(u128::from_be_bytes(exact))
}

/// Encodes a 128-bit id as 16 big-endian bytes.
pub(crate) fn u128_to_wire(value: u128) -> Bytes {
    Bytes::copy_from_slice(&value.to_be_bytes())
}

pub(crate) fn vector_to_wire(vector: &VersionVector) -> Bytes {
    let mut out = Vec::new();
    vector.encode(&mut out);
    out.into()
}

pub(crate) fn vector_from_wire(
    field: &'static str,
    bytes: &[u8],
) -> Result<VersionVector, WireError> {
    VersionVector::decode(bytes).map_err(|source| WireError::Causal { field, source })
}

pub(crate) fn context_to_wire(context: &CausalContext) -> Bytes {
    let mut out = Vec::new();
    context.encode(&mut out);
    out.into()
}

pub(crate) fn context_from_wire(
    field: &'static str,
    bytes: &[u8],
) -> Result<CausalContext, WireError> {
    CausalContext::decode(bytes).map_err(|source| WireError::Causal { field, source })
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
    let group = require_field("group", group)?;
    Ok(GroupId {
        keyspace: KeyspaceId(group.keyspace),
        shard: ShardId(u16_from_wire("shard", group.shard)?),
        zone: ZoneId(u16_from_wire("zone", group.zone)?),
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
