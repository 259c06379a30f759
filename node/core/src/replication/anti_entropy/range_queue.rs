//! Compares the sender's range hashes with the local keys, and decides what a round fetches next.

use std::collections::VecDeque;

use bytes::Bytes;
use meridian_storage::{Read, TolerantRead};

use crate::api::peer_message::RangeKeyHashes;
use crate::error::Error;
use crate::ids::GroupId;
use crate::limits::{
    ANTI_ENTROPY_FETCH_RANGES, ANTI_ENTROPY_KEY_HASH_BYTES, ANTI_ENTROPY_KEY_HASHES_MAX,
};
use crate::shard::replication::{anti_entropy, key_comparison};

/// The sender's ranges that have not been compared yet.
///
/// Local keys are read tolerantly. One with a damaged value then hashes differently, and is fetched.
#[derive(Default)]
pub(super) struct RangeQueue {
    ranges: VecDeque<QueuedRange>,
    /// The end of the last range that was queued.
    end: Bytes,
}

struct QueuedRange {
    from: Bytes,
    to: Bytes,
    /// `None` for the rest of a range that has too many local keys for one message.
    hash: Option<u128>,
}

impl RangeQueue {
    /// Queues consecutive ranges, starting at `from`.
    pub(super) fn extend(&mut self, from: Bytes, ranges: Vec<(Bytes, u128)>) {
        self.end = from;
        for (to, hash) in ranges {
            let (from, hash) = (std::mem::replace(&mut self.end, to.clone()), Some(hash));
            self.ranges.push_back(QueuedRange { from, to, hash });
        }
    }

    /// Returns the key at which the sender's next ranges start, or `None` at the end of the shard.
    pub(super) fn next_key(&self) -> Option<Bytes> {
        (!self.end.is_empty()).then(|| self.end.clone())
    }

    /// Removes ranges from the queue, and returns the local key hashes of those that differ. The result
    /// is empty only if the queue is.
    pub(super) fn take_differing(
        &mut self,
        read: &dyn Read,
        group: GroupId,
    ) -> Result<Vec<RangeKeyHashes>, Error> {
        let (mut differing, mut keys_left) = (Vec::new(), ANTI_ENTROPY_KEY_HASHES_MAX);
        while let Some(QueuedRange { from, to, hash }) = self.ranges.pop_front_if(|_| keys_left > 0)
        {
            let (ours, keys) =
                key_comparison::hash_keys(&TolerantRead(read), group, &from, &to, keys_left)?;
            if keys.to != to {
                let (from, hash) = (keys.to.clone(), None);
                self.ranges.push_front(QueuedRange { from, to, hash });
            } else if Some(ours) == hash {
                continue;
            }

            keys_left = keys_left.saturating_sub(keys.hashes.len() / ANTI_ENTROPY_KEY_HASH_BYTES);
            differing.push(keys);
        }
        Ok(differing)
    }

    /// Removes ranges from the queue, and returns the start and end of the first run that differs. It
    /// serves senders that cannot compare single keys.
    pub(super) fn take_differing_run(
        &mut self,
        read: &dyn Read,
        group: GroupId,
    ) -> Result<Option<(Bytes, Bytes)>, Error> {
        let (mut run, mut count) = (None, 0);
        while let Some(range) = self
            .ranges
            .pop_front_if(|_| count < ANTI_ENTROPY_FETCH_RANGES)
        {
            let ours =
                anti_entropy::range_hash(&TolerantRead(read), group, &range.from, &range.to)?;
            if Some(ours) != range.hash {
                run = Some((run.map_or(range.from, |(start, _)| start), range.to));
                count += 1;
            } else if run.is_some() {
                break;
            }
        }
        Ok(run)
    }
}
