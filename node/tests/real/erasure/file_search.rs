//! Searches the files of a cluster for a marker, also in the compressed blocks of RocksDB's tables.

use std::path::{Path, PathBuf};

use crate::cluster::Cluster;

/// A block is followed by the tag of its compression, and a checksum.
const TRAILER_BYTES: usize = 5;
const LZ4_TAG: u8 = 4;

pub(super) fn contains(bytes: &[u8], marker: &str) -> bool {
    // A key in a table omits the bytes that it shares with the previous one.
    String::from_utf8_lossy(bytes).contains(marker.split_at(2).1)
}

fn all_files(path: &Path) -> Vec<PathBuf> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .flat_map(|entry| all_files(&entry.path()))
            .collect(),
        Err(_) => vec![path.to_owned()],
    }
}

/// Returns the files of all nodes that have `marker`. A table that has it in a compressed block is listed as `NAME (lz4)`.
pub(super) fn files_with(cluster: &Cluster, marker: &str) -> Vec<String> {
    let mut found = Vec::new();
    for path in cluster.nodes.iter().flat_map(|node| all_files(&node.data)) {
        // A running node may have deleted the file.
        let bytes = std::fs::read(&path).unwrap_or_default();
        let name = path.strip_prefix(cluster.dir.path()).unwrap().display();
        let is_table = path.extension().is_some_and(|extension| extension == "sst");

        if is_table
            && compressed_blocks(&bytes)
                .iter()
                .any(|block| contains(block, marker))
        {
            found.push(format!("{name} (lz4)"));
        } else if contains(&bytes, marker) {
            found.push(name.to_string());
        }
    }
    found
}

/// Tries every offset that may follow the trailer of a block, so it needs no index.
fn compressed_blocks(table: &[u8]) -> Vec<Vec<u8>> {
    let (mut blocks, mut start) = (Vec::new(), 0);
    while start < table.len() {
        let mut rest = &table[start..];
        let follows_trailer =
            start == 0 || (start > TRAILER_BYTES && table[start - TRAILER_BYTES] <= LZ4_TAG);
        if follows_trailer && let Some(block) = decompress(&mut rest) {
            blocks.push(block);
            start = table.len() - rest.len() + TRAILER_BYTES;
        } else {
            start += 1;
        }
    }
    blocks
}

/// Decodes a block: its size as a varint, the LZ4 sequences, and the tag.
fn decompress(input: &mut &[u8]) -> Option<Vec<u8>> {
    let size = usize::try_from(prost::encoding::decode_varint(input).ok()?).ok()?;
    let mut block = Vec::new();
    loop {
        let token = *input.split_off_first()?;
        let literals = read_length(input, token >> 4)?;
        block.extend_from_slice(input.split_off(..literals)?);
        if block.len() >= size {
            return (block.len() == size && input.first() == Some(&LZ4_TAG)).then_some(block);
        }

        let distance = u16::from_le_bytes(input.split_off(..2)?.try_into().ok()?);
        let from = block
            .len()
            .checked_sub(distance.into())
            .filter(|_| distance > 0)?;
        for index in from..from + read_length(input, token & 15)? + 4 {
            block.push(block[index]);
        }
    }
}

fn read_length(input: &mut &[u8], nibble: u8) -> Option<usize> {
    let (mut length, mut continues) = (usize::from(nibble), nibble == 15);
    while continues {
        let byte = *input.split_off_first()?;
        (length, continues) = (length + usize::from(byte), byte == u8::MAX);
    }
    Some(length)
}
