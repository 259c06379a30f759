//! Restore requests whose versions are already encoded.
//!
//! A restore sends each version to every zone, and may resend it. Encoding it once, and copying only
//! its bytes afterwards, keeps the client from becoming the bottleneck.

use std::marker::PhantomData;

use bytes::{BufMut as _, Bytes, BytesMut};
use meridian_proto::admin::v1 as wire;
use prost::Message;
use prost::encoding::{WireType, encode_key, key_len};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// The size of the allocations that the versions of one encoder share.
const CHUNK_BYTES: usize = 64 << 10;

/// The numbers of the field `versions` in the two requests.
const WRITE_VERSIONS_FIELD: u32 = 6;
const LOAD_VERSIONS_FIELD: u32 = 5;

/// A `RestoreVersion` in its protobuf encoding. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct EncodedVersion(Bytes);

impl EncodedVersion {
    /// Returns the size of the encoding.
    pub const fn size_bytes(&self) -> usize {
        self.0.len()
    }
}

/// Encodes versions for [`NodeAdmin::restore_load_encoded`](crate::NodeAdmin::restore_load_encoded) and
/// [`NodeAdmin::restore_write_encoded`](crate::NodeAdmin::restore_write_encoded).
///
/// Consecutive versions share an allocation, so use one encoder for versions that are dropped in order.
#[derive(Debug, Default)]
pub struct VersionEncoder {
    chunk: BytesMut,
}

impl VersionEncoder {
    /// Encodes one version.
    pub fn encode(&mut self, version: &wire::RestoreVersion) -> EncodedVersion {
        let length = version.encoded_len();
        let bytes = prost::length_delimiter_len(length) + length;
        if self.chunk.capacity() < bytes {
            self.chunk = BytesMut::with_capacity(bytes.max(CHUNK_BYTES));
        }

        prost::encoding::encode_varint(length as u64, &mut self.chunk);
        version.encode_raw(&mut self.chunk);
        EncodedVersion(self.chunk.split().freeze())
    }
}

pub(crate) fn write_request(
    request: &wire::RestoreWriteRequest,
    versions: &[EncodedVersion],
) -> Bytes {
    with_versions(request, WRITE_VERSIONS_FIELD, versions)
}

pub(crate) fn load_request(
    request: &wire::RestoreLoadRequest,
    versions: &[EncodedVersion],
) -> Bytes {
    with_versions(request, LOAD_VERSIONS_FIELD, versions)
}

/// Encodes `request` and appends `versions` to its repeated `field`. Protobuf allows fields in any order.
fn with_versions(request: &impl Message, field: u32, versions: &[EncodedVersion]) -> Bytes {
    let mut message = request.encode_to_vec();
    let sizes = versions
        .iter()
        .map(|version| key_len(field) + version.size_bytes());
    message.reserve(sizes.sum());

    for version in versions {
        encode_key(field, WireType::LengthDelimited, &mut message);
        message.extend_from_slice(&version.0);
    }
    message.into()
}

/// The gRPC codec of a call whose request is already encoded, and whose response is an `R`.
#[derive(Default)]
pub(crate) struct EncodedRequestCodec<R>(PhantomData<R>);

impl<R: Message + Default + 'static> Codec for EncodedRequestCodec<R> {
    type Encode = Bytes;
    type Decode = R;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self::default()
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<R> Encoder for EncodedRequestCodec<R> {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, request: Bytes, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        into.put_slice(&request);
        Ok(())
    }
}

impl<R: Message + Default> Decoder for EncodedRequestCodec<R> {
    type Item = R;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<R>, Status> {
        let response = R::decode(from).map(Some);
        response.map_err(|error| Status::internal(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_with_encoded_versions_decode_like_ordinary_ones() {
        let version = |value_bytes| wire::RestoreVersion {
            key: "k".into(),
            version: Some(wire::BackupVersion {
                value: vec![7; value_bytes].into(),
                ..wire::BackupVersion::default()
            }),
        };
        let versions = [0, CHUNK_BYTES - 30, 100, 2 * CHUNK_BYTES, 1]
            .map(version)
            .to_vec();
        let mut encoder = VersionEncoder::default();
        let encoded: Vec<_> = versions.iter().map(|one| encoder.encode(one)).collect();

        let mut write = wire::RestoreWriteRequest {
            op_floor_ms: 9,
            ..wire::RestoreWriteRequest::default()
        };
        let sent = write_request(&write, &encoded);
        write.versions.clone_from(&versions);
        assert_eq!(Message::decode(sent), Ok(write));

        let mut load = wire::RestoreLoadRequest {
            flush: true,
            ..wire::RestoreLoadRequest::default()
        };
        let sent = load_request(&load, &encoded);
        load.versions = versions;
        assert_eq!(Message::decode(sent), Ok(load));
    }
}
