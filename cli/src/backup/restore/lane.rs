//! The send buffer for the restored versions of one shard that were written in one zone.
//!
//! Invariant: versions are numbered from 1 without gaps, and each is kept until it is acknowledged.

use std::collections::VecDeque;

use meridian_client::proto::admin::v1::RestoreVersion;
use meridian_client::proto::admin::v1::backup_version::Part;

/// Estimated overhead of a version in bytes, in addition to its key and value.
const VERSION_COST: usize = 64;

/// Target size of one batch in bytes.
const BATCH_BYTES: usize = 1 << 20;

/// A queue of numbered versions that have not been acknowledged yet.
#[derive(Debug)]
pub(super) struct Lane {
    versions: VecDeque<RestoreVersion>,
    /// The sequence number of the first version in the queue.
    first: u64,
    /// The number of versions at the front of the queue that have been sent.
    sent: usize,
    bytes: usize,
    bytes_sent: usize,
}

impl Default for Lane {
    fn default() -> Self {
        Self {
            versions: VecDeque::new(),
            first: 1,
            sent: 0,
            bytes: 0,
            bytes_sent: 0,
        }
    }
}

fn cost(version: &RestoreVersion) -> usize {
    let value = version.version.as_ref().map_or(0, |one| one.value.len());
    let part = version.version.as_ref().and_then(|one| one.part.as_ref());
    let name = part.map_or(0, Part::encoded_len);
    VERSION_COST + version.key.len() + name + value
}

impl Lane {
    pub(super) fn push(&mut self, version: RestoreVersion) {
        self.bytes += cost(&version);
        self.versions.push_back(version);
    }

    /// Returns the size of all unacknowledged versions in bytes.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the unsent versions are enough to fill a batch.
    pub(super) const fn is_worth_sending(&self) -> bool {
        self.bytes - self.bytes_sent >= BATCH_BYTES
    }

    /// Returns the next batch and the sequence number of its first version. An empty batch serves
    /// to poll for acknowledgments.
    pub(super) fn next_batch(&mut self) -> (u64, Vec<RestoreVersion>) {
        let first = self.first + u64::try_from(self.sent).unwrap_or(0);
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for version in self.versions.iter().skip(self.sent) {
            if bytes >= BATCH_BYTES {
                break;
            }
            bytes += cost(version);
            batch.push(version.clone());
        }
        self.sent += batch.len();
        self.bytes_sent += bytes;
        (first, batch)
    }

    /// Removes the versions up to and including sequence number `number`, which the shard has
    /// received. Returns whether any were removed.
    pub(super) fn received(&mut self, number: u64) -> bool {
        let before = self.first;
        while self.first <= number
            && let Some(version) = self.versions.pop_front()
        {
            let cost = cost(&version);
            self.first += 1;
            self.bytes -= cost;
            if self.sent > 0 {
                self.sent -= 1;
                self.bytes_sent -= cost;
            }
        }
        self.first > before
    }

    /// Treats all unacknowledged versions as lost, so that they are sent again.
    pub(super) const fn send_again(&mut self) {
        self.sent = 0;
        self.bytes_sent = 0;
    }
}

#[cfg(test)]
mod tests {
    use meridian_client::proto::admin::v1::BackupVersion;

    use super::*;

    /// Returns a stream with this many versions of 300 KiB each. Four of them fill a batch.
    fn lane(versions: usize) -> Lane {
        let mut lane = Lane::default();
        for _ in 0..versions {
            lane.push(RestoreVersion {
                key: "k".into(),
                version: Some(BackupVersion {
                    value: vec![0; 300 << 10].into(),
                    ..BackupVersion::default()
                }),
            });
        }
        lane
    }

    fn next(lane: &mut Lane) -> (u64, usize) {
        let (first, batch) = lane.next_batch();
        (first, batch.len())
    }

    #[test]
    fn versions_are_numbered_through_all_messages_and_kept_until_received() {
        let mut lane = lane(6);
        assert_eq!(
            [next(&mut lane), next(&mut lane), next(&mut lane)],
            [(1, 4), (5, 2), (7, 0)]
        );
        assert!(lane.received(4) && !lane.received(4) && !lane.received(3));
        lane.send_again();
        assert_eq!(next(&mut lane), (5, 2));
        assert!(lane.received(6));
        assert_eq!((lane.bytes(), next(&mut lane)), (0, (7, 0)));
    }

    #[test]
    fn what_was_received_before_it_was_sent_again_is_not_sent() {
        let mut lane = lane(6);
        lane.next_batch();
        lane.send_again();
        assert!(lane.received(5));
        assert!(!lane.is_worth_sending());
        assert_eq!(next(&mut lane), (6, 1));
    }

    #[test]
    fn nothing_is_received_that_was_not_there() {
        let mut lane = Lane::default();
        assert!(!lane.received(7));
        assert_eq!(next(&mut lane), (1, 0));
    }
}
