//! Splits encoded batches into small, optionally compressed chunks, and reassembles them. Small
//! chunks let a sender pace a large message, and bound the time and memory of each compression.

use std::io;

use bytes::{Bytes, BytesMut};
use meridian_proto::peer::v1::Chunk;
use zstd::bulk::{Compressor, Decompressor};

use crate::limits::{CHUNK_BYTES_MAX, LINK_MESSAGE_BYTES_MAX};

/// The fastest zstd level that still uses entropy coding.
const ZSTD_LEVEL: i32 = 1;

/// Size below which compression saves too little to be worth its CPU time.
const COMPRESSED_BYTES_MIN: usize = 512;

/// The sending side of one connection.
pub(super) struct ChunkEncoder {
    compressor: Option<Compressor<'static>>,
}

impl ChunkEncoder {
    pub(super) fn new(compresses: bool) -> io::Result<Self> {
        let compressor = compresses
            .then(|| Compressor::new(ZSTD_LEVEL))
            .transpose()?;
        Ok(Self { compressor })
    }

    /// Removes the next chunk from `batch`. The last chunk carries `through`.
    pub(super) fn next_chunk(&mut self, batch: &mut Bytes, through: u64) -> io::Result<Chunk> {
        let plain = batch.split_to(batch.len().min(CHUNK_BYTES_MAX));
        let compressor = self
            .compressor
            .as_mut()
            .filter(|_| plain.len() >= COMPRESSED_BYTES_MIN);
        let compressed = compressor
            .map(|compressor| compressor.compress(&plain))
            .transpose()?;
        let compressed = compressed.filter(|compressed| compressed.len() < plain.len());
        Ok(Chunk {
            compressed: compressed.is_some(),
            data: compressed.map_or(plain, Bytes::from),
            through: batch.is_empty().then_some(through),
        })
    }
}

/// The receiving side of one connection.
pub(crate) struct ChunkDecoder {
    decompressor: Decompressor<'static>,
    batch: BytesMut,
}

impl ChunkDecoder {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            decompressor: Decompressor::new()?,
            batch: BytesMut::new(),
        })
    }

    /// Adds a chunk. After the last one, returns the encoded batch and its `through`.
    pub(crate) fn push(&mut self, chunk: Chunk) -> io::Result<Option<(Bytes, u64)>> {
        let plain = if chunk.compressed {
            self.decompressor
                .decompress(&chunk.data, CHUNK_BYTES_MAX)?
                .into()
        } else {
            chunk.data
        };
        if self.batch.len() + plain.len() > LINK_MESSAGE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "a batch exceeds the limit of {LINK_MESSAGE_BYTES_MAX} bytes"
            )));
        }
        self.batch.extend_from_slice(&plain);
        Ok(chunk
            .through
            .map(|through| (std::mem::take(&mut self.batch).freeze(), through)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_of_any_size_are_reassembled_and_large_ones_shrink() {
        let (mut encoder, mut decoder) = (
            ChunkEncoder::new(true).unwrap(),
            ChunkDecoder::new().unwrap(),
        );
        for size in [0, 1, CHUNK_BYTES_MAX, 3 * CHUNK_BYTES_MAX + 1] {
            let batch: Bytes = (0..=6).cycle().take(size).collect();
            let (mut rest, mut sent, mut received) = (batch.clone(), 0, None);
            while received.is_none() {
                let chunk = encoder.next_chunk(&mut rest, 7).unwrap();
                sent += chunk.data.len();
                received = decoder.push(chunk).unwrap();
            }
            assert_eq!(received, Some((batch, 7)));
            assert!(sent <= size / 100 + 1, "{sent} of {size}");
        }
    }

    #[test]
    fn malformed_or_oversized_compressed_chunk_is_rejected() {
        let oversized = zstd::bulk::compress(&vec![0; CHUNK_BYTES_MAX + 1], 1).unwrap();
        for data in [b"not zstd".to_vec(), oversized] {
            let chunk = Chunk {
                data: data.into(),
                compressed: true,
                through: Some(1),
            };
            assert!(ChunkDecoder::new().unwrap().push(chunk).is_err());
        }
    }
}
