//! Encoding and decoding of objects, the data files of a backup.
//!
//! An object is a sequence of zstd frames, which `zstd -d` can also read. A frame contains entries,
//! each a length-prefixed `admin.v1` message. Keys ascend across all objects of a layer.
//!
//! Invariant: no part of an object is used until its length and checksum have been verified against
//! the manifest.

use std::io::Read as _;

use az::SaturatingAs;
use bytes::{Buf as _, Bytes};
use meridian_proto::admin::v1::BackupEntry;
use prost::Message as _;

use crate::{ObjectRef, ReadError};

/// An object (backup data file) is closed once it reaches this size. The limit exists because
/// reading a shard keeps several objects in memory: one for its full copy, and one for each layer
/// of incremental changes.
const OBJECT_BYTES: usize = 8 << 20;

/// A zstd frame is closed once the uncompressed entries in it reach this size.
const FRAME_BYTES: usize = 1 << 20;

/// Limit on the uncompressed size of a zstd frame when reading. The entry of one key may contain 32
/// versions of 1 MiB each, and even more if versions were replicated from other zones.
const FRAME_BYTES_MAX: u64 = 256 << 20;

/// The zstd level. It compresses twice as fast as an S3 bucket accepts data, and saves three
/// quarters of the space that a higher level would.
const ZSTD_LEVEL: i32 = 3;

/// The content and checksum of a finished object (backup data file) that is ready to be stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedObject {
    /// The object's compressed content.
    pub bytes: Bytes,
    blake3: String,
}

impl EncodedObject {
    /// Creates an object with the content `bytes`, exactly as they are stored.
    pub fn new(bytes: Bytes) -> Self {
        Self {
            blake3: checksum(&bytes),
            bytes,
        }
    }

    /// Returns the record that a manifest keeps for this data file, given the path at which the
    /// file is stored.
    pub fn stored_at(&self, path: String) -> ObjectRef {
        ObjectRef {
            path,
            bytes: length(&self.bytes),
            blake3: self.blake3.clone(),
        }
    }
}

/// Encodes and compresses a sorted stream of entries (keys with their versions) into objects, the
/// data files of a backup.
#[derive(Debug, Default)]
pub struct ObjectEncoder {
    frame: Vec<u8>,
    object: Vec<u8>,
}

impl ObjectEncoder {
    /// Appends an entry, whose key must be greater than all previous keys. Returns the current data
    /// file if it is now full.
    pub fn add(&mut self, entry: &BackupEntry) -> std::io::Result<Option<EncodedObject>> {
        self.frame.extend(entry.encode_length_delimited_to_vec());
        if self.frame.len() < FRAME_BYTES {
            return Ok(None);
        }
        self.close_frame()?;
        Ok((self.object.len() >= OBJECT_BYTES).then(|| self.close_object()))
    }

    /// Returns the last, partly filled data file, or `None` if no entries remain.
    pub fn finish(mut self) -> std::io::Result<Option<EncodedObject>> {
        self.close_frame()?;
        Ok((!self.object.is_empty()).then(|| self.close_object()))
    }

    fn close_frame(&mut self) -> std::io::Result<()> {
        if !self.frame.is_empty() {
            let compressed = zstd::bulk::compress(&self.frame, ZSTD_LEVEL)?;
            self.object.extend(compressed);
            self.frame.clear();
        }
        Ok(())
    }

    fn close_object(&mut self) -> EncodedObject {
        EncodedObject::new(std::mem::take(&mut self.object).into())
    }
}

/// Decodes the entries of a backup data file, one zstd frame at a time.
#[derive(Debug)]
pub struct FrameReader {
    rest: Bytes,
}

impl FrameReader {
    /// Verifies `bytes` against the length and checksum in `object`, and returns a reader for them.
    pub fn open(object: &ObjectRef, bytes: Bytes) -> Result<Self, ReadError> {
        Self::open_with(object, bytes, Ok)
    }

    /// Like [`Self::open`], and passes the verified bytes through `decrypt`.
    pub fn open_with(
        object: &ObjectRef,
        bytes: Bytes,
        decrypt: impl FnOnce(Bytes) -> Result<Bytes, ReadError>,
    ) -> Result<Self, ReadError> {
        if length(&bytes) != object.bytes || checksum(&bytes) != object.blake3 {
            return Err(ReadError::ChecksumMismatch);
        }
        Ok(Self {
            rest: decrypt(bytes)?,
        })
    }

    /// Returns the entries in the data file's next zstd frame, or `None` after the last frame.
    pub fn next_frame(&mut self) -> Result<Option<Vec<BackupEntry>>, ReadError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let (mut frame, remaining) = decompress_frame(&self.rest).map_err(malformed)?;
        self.rest.advance(self.rest.len() - remaining);
        let mut entries = Vec::new();
        while !frame.is_empty() {
            entries.push(BackupEntry::decode_length_delimited(&mut frame).map_err(malformed)?);
        }
        Ok(Some(entries))
    }
}

/// Decompresses the first frame of `bytes`. Returns its content and the number of bytes that follow
/// the frame.
fn decompress_frame(bytes: &[u8]) -> std::io::Result<(Bytes, usize)> {
    let mut decoder = zstd::stream::read::Decoder::with_buffer(bytes)?.single_frame();
    let mut frame = Vec::with_capacity(2 * FRAME_BYTES);
    let read = (&mut decoder)
        .take(FRAME_BYTES_MAX)
        .read_to_end(&mut frame)?;
    if read.saturating_as::<u64>() >= FRAME_BYTES_MAX {
        return Err(std::io::Error::other(
            "a compressed block is invalid: its uncompressed size exceeds the limit of the backup format",
        ));
    }
    Ok((frame.into(), decoder.finish().len()))
}

fn malformed(error: impl std::fmt::Display) -> ReadError {
    ReadError::Malformed(error.to_string())
}

fn checksum(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_hex().to_string()
}

fn length(bytes: &Bytes) -> u64 {
    bytes.len().saturating_as::<u64>()
}

#[cfg(test)]
mod tests {
    use meridian_proto::admin::v1::BackupVersion;

    use super::*;

    fn entry(number: u32, value: Vec<u8>) -> BackupEntry {
        BackupEntry {
            continues: false,
            key: format!("key/{number:09}").into(),
            versions: vec![BackupVersion {
                value: value.into(),
                ..BackupVersion::default()
            }],
            leased: 0,
        }
    }

    /// Returns pseudo-random, incompressible bytes.
    fn noise(seed: u32, bytes: usize) -> Vec<u8> {
        let mut noise = vec![0; bytes];
        let mut hasher = blake3::Hasher::new();
        hasher.update(&seed.to_be_bytes());
        hasher.finalize_xof().fill(&mut noise);
        noise
    }

    fn encode_all(entries: &[BackupEntry]) -> Vec<EncodedObject> {
        let mut encoder = ObjectEncoder::default();
        let full = entries
            .iter()
            .filter_map(|entry| encoder.add(entry).unwrap());
        let mut objects: Vec<EncodedObject> = full.collect();
        objects.extend(encoder.finish().unwrap());
        objects
    }

    fn read(encoded: &EncodedObject) -> Result<Vec<BackupEntry>, ReadError> {
        let object = encoded.stored_at("a".to_owned());
        let mut frames = FrameReader::open(&object, encoded.bytes.clone())?;
        let mut entries = Vec::new();
        while let Some(frame) = frames.next_frame()? {
            entries.extend(frame);
        }
        Ok(entries)
    }

    #[test]
    fn entries_round_trip_in_order_through_objects_of_bounded_size() {
        let entries: Vec<_> = (0..40).map(|n| entry(n, noise(n, 500_000))).collect();
        let objects = encode_all(&entries);
        assert_eq!(objects.len(), 3);
        let decoded: Vec<_> = objects
            .iter()
            .flat_map(|object| read(object).unwrap())
            .collect();
        assert_eq!(decoded, entries);
        assert!(encode_all(&[]).is_empty());
    }

    #[test]
    fn changed_or_missing_byte_is_a_checksum_mismatch() {
        let good = encode_all(&[entry(1, noise(1, 100))]).remove(0);
        let object = good.stored_at("a".to_owned());
        let mut flipped = good.bytes.to_vec();
        flipped[50] ^= 1;
        let short = good.bytes.slice(1..);
        for bytes in [flipped.into(), short, Bytes::new()] {
            let opened = FrameReader::open(&object, bytes).map(|_| ());
            assert_eq!(opened, Err(ReadError::ChecksumMismatch));
        }
    }

    #[test]
    fn invalid_content_with_a_valid_checksum_is_malformed() {
        let text = zstd::bulk::compress(b"no entry", ZSTD_LEVEL).unwrap();
        for bytes in [b"no frame".to_vec(), text] {
            let encoded = EncodedObject {
                blake3: checksum(&bytes),
                bytes: bytes.into(),
            };
            assert!(matches!(read(&encoded), Err(ReadError::Malformed(_))));
        }
    }
}
