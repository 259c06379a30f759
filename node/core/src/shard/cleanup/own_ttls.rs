//! Finds the versions that a leader can expire although it has no cluster time, because their TTLs were
//! set while it has led.
//!
//! Such an expiry time is a reading of a reachable node's clock plus the TTL. Once the slowest of those clocks
//! has reached it, the TTL has elapsed, however wrong the clocks are. Older versions may have been timed by
//! other clocks, and must wait for the lower bound of cluster time (`time::cluster_clock`).

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{Dot, Sibling};
use meridian_storage::Read;

use crate::error::Error;
use crate::shard::Shard;
use crate::shard::records::versions;
use crate::store::keys::{ExpiryKey, ShardPrefix, successor};

/// A leader's progress in expiring the TTLs that were set under it.
#[derive(Debug)]
pub(crate) struct OwnTtls {
    /// The last write of the shard before this leader's.
    last_inherited: Dot,
    /// The position in the expiry index before which no version is left to expire.
    scan_from: Vec<u8>,
}

impl OwnTtls {
    /// Starts with the next write of `shard`. `slowest_ms` is the time of the slowest clock.
    pub(crate) fn begin(shard: &Shard, slowest_ms: u64) -> Self {
        let own = shard.meta().incarnation;
        Self {
            last_inherited: Dot::new(own, shard.meta().received.get(own)),
            scan_from: ExpiryKey::due_range(shard.group().into(), slowest_ms).1,
        }
    }

    /// Returns the keys with versions that are due at `slowest_ms`, and the dots of those versions. Examines
    /// at most `limit` entries of the expiry index.
    pub(crate) fn due_keys(
        &mut self,
        read: &dyn Read,
        prefix: ShardPrefix,
        slowest_ms: u64,
        limit: usize,
    ) -> Result<Vec<(Bytes, Vec<Dot>)>, Error> {
        let (_, to) = ExpiryKey::due_range(prefix, slowest_ms);
        let mut entries = Vec::new();
        if self.scan_from < to {
            read.scan(&self.scan_from, &to, &mut |store_key, _| {
                entries.push(store_key.to_vec());
                if entries.len() < limit {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            })?;
        }

        let mut due = BTreeMap::new();
        for store_key in entries {
            let (_, key) = ExpiryKey::decode(&store_key)?;
            let set = versions::load_tolerant(read, prefix, key)?;
            let siblings = set
                .siblings()
                .iter()
                .filter(|one| self.is_due(one, slowest_ms));
            let dots: Vec<Dot> = siblings.map(|sibling| sibling.dot).collect();

            // The scan returns to a due version, in case its expiry is not applied.
            if !dots.is_empty() {
                due.insert(Bytes::copy_from_slice(key), dots);
            } else if due.is_empty() {
                self.scan_from = successor(&store_key);
            }
        }
        Ok(due.into_iter().collect())
    }

    fn is_due(&self, sibling: &Sibling, slowest_ms: u64) -> bool {
        let last = self.last_inherited;
        let is_own = |dot: Dot| dot.incarnation == last.incarnation && dot.counter > last.counter;
        sibling.is_live()
            && sibling
                .expires_at_ms
                .is_some_and(|at_ms| at_ms <= slowest_ms)
            && sibling.expiry_writes().into_iter().all(is_own)
    }
}
