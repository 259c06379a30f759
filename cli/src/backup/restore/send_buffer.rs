//! The send buffer of one stream of restored versions, for one zone.
//!
//! Invariant: versions are numbered from 1 without gaps, and each is kept until it is acknowledged.

use std::collections::VecDeque;

use meridian_client::EncodedVersion;

/// The bytes that a version counts in addition to its encoding, which bounds the number of tiny versions in a batch.
const VERSION_OVERHEAD_BYTES: usize = 40;

/// Target size of one batch in bytes.
const BATCH_BYTES: usize = 1 << 20;

/// A queue of the versions that a restore must send to one shard, numbered in sequence. Each stays
/// queued until the shard acknowledges it.
#[derive(Debug)]
pub(super) struct VersionSendBuffer {
    versions: VecDeque<EncodedVersion>,
    /// The sequence number of the first version in the queue.
    first_seq: u64,
    /// The number of versions at the front of the queue that have been sent.
    sent: usize,
    bytes: usize,
    bytes_sent: usize,
}

impl Default for VersionSendBuffer {
    fn default() -> Self {
        Self {
            versions: VecDeque::new(),
            first_seq: 1,
            sent: 0,
            bytes: 0,
            bytes_sent: 0,
        }
    }
}

const fn estimated_size(version: &EncodedVersion) -> usize {
    VERSION_OVERHEAD_BYTES + version.size_bytes()
}

impl VersionSendBuffer {
    pub(super) fn push(&mut self, version: EncodedVersion) {
        self.bytes += estimated_size(&version);
        self.versions.push_back(version);
    }

    /// Returns the size of all unacknowledged versions in bytes.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of the last version that has left the buffer.
    pub(super) const fn acknowledged(&self) -> u64 {
        self.first_seq - 1
    }

    /// Returns whether the unsent versions are enough to fill a batch.
    pub(super) const fn has_full_batch(&self) -> bool {
        self.bytes - self.bytes_sent >= BATCH_BYTES
    }

    /// Returns the next batch and the sequence number of its first version. An empty batch serves
    /// to poll for acknowledgments.
    pub(super) fn next_batch(&mut self) -> (u64, Vec<EncodedVersion>) {
        let first = self.first_seq + u64::try_from(self.sent).unwrap_or(0);
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for version in self.versions.iter().skip(self.sent) {
            if bytes >= BATCH_BYTES {
                break;
            }
            bytes += estimated_size(version);
            batch.push(version.clone());
        }
        self.sent += batch.len();
        self.bytes_sent += bytes;
        (first, batch)
    }

    /// Removes the versions up to and including sequence number `number`, which the shard has
    /// received. Returns whether any were removed.
    pub(super) fn acknowledge(&mut self, number: u64) -> bool {
        let before = self.first_seq;
        while self.first_seq <= number
            && let Some(version) = self.versions.pop_front()
        {
            let size = estimated_size(&version);
            self.first_seq += 1;
            self.bytes -= size;
            if self.sent > 0 {
                self.sent -= 1;
                self.bytes_sent -= size;
            }
        }
        self.first_seq > before
    }

    /// Treats all unacknowledged versions as lost, so that they are sent again.
    pub(super) const fn rewind(&mut self) {
        self.sent = 0;
        self.bytes_sent = 0;
    }
}

#[cfg(test)]
mod tests {
    use meridian_client::VersionEncoder;
    use meridian_client::proto::admin::v1::{BackupVersion, RestoreVersion};

    use super::*;

    /// Returns a stream with this many versions of 300 KiB each. Four of them fill a batch.
    fn stream_with(versions: usize) -> VersionSendBuffer {
        let mut stream = VersionSendBuffer::default();
        for _ in 0..versions {
            stream.push(VersionEncoder::default().encode(&RestoreVersion {
                key: "k".into(),
                version: Some(BackupVersion {
                    value: vec![0; 300 << 10].into(),
                    ..BackupVersion::default()
                }),
            }));
        }
        stream
    }

    fn next_batch_range(stream: &mut VersionSendBuffer) -> (u64, usize) {
        let (first, batch) = stream.next_batch();
        (first, batch.len())
    }

    #[test]
    fn versions_are_numbered_across_batches_and_kept_until_acknowledged() {
        let mut stream = stream_with(6);
        assert_eq!(
            [
                next_batch_range(&mut stream),
                next_batch_range(&mut stream),
                next_batch_range(&mut stream)
            ],
            [(1, 4), (5, 2), (7, 0)]
        );
        assert!(stream.acknowledge(4) && !stream.acknowledge(4) && !stream.acknowledge(3));
        stream.rewind();
        assert_eq!(next_batch_range(&mut stream), (5, 2));
        assert!(stream.acknowledge(6));
        assert_eq!((stream.bytes(), next_batch_range(&mut stream)), (0, (7, 0)));
    }

    #[test]
    fn versions_acknowledged_after_a_rewind_are_not_resent() {
        let mut stream = stream_with(6);
        stream.next_batch();
        stream.rewind();
        assert!(stream.acknowledge(5));
        assert!(!stream.has_full_batch());
        assert_eq!(next_batch_range(&mut stream), (6, 1));
    }

    #[test]
    fn acknowledgment_of_unknown_versions_is_ignored() {
        let mut stream = VersionSendBuffer::default();
        assert!(!stream.acknowledge(7));
        assert_eq!(next_batch_range(&mut stream), (1, 0));
    }
}
