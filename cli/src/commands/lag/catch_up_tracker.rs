//! Tracks the writes that were acknowledged before `kv lag --wait` started, until every zone has
//! them.
//!
//! Under load, the lag is rarely zero in all shards at the same moment. A replication stream is
//! therefore also complete once its oldest unreplicated write was made after the wait started.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_client::proto::admin::v1 as wire;

/// Safety margin for clock skew in `kv lag --wait`. Earlier writes count as replicated only if the
/// oldest unreplicated write was made at least this long after the wait started.
///
/// That write's reported age may be too low if an earlier leader's clock was ahead. Clocks that
/// differ by more than this margin raise an alert.
const CLOCK_MARGIN: Duration = Duration::from_secs(1);

/// Identifies a replication stream by its sending zone, receiving zone and keyspace.
type ReplicationStreamId = (String, String, String);

/// Tracks which replication streams have delivered all writes that were acknowledged before
/// `kv lag --wait` started.
#[derive(Debug, Default)]
pub(super) struct CatchUpTracker {
    /// The replication streams that have delivered all writes that were acknowledged before
    /// `kv lag --wait` started.
    complete: BTreeSet<ReplicationStreamId>,
    /// The number of unreplicated entries that each stream had at the previous poll.
    entries: BTreeMap<ReplicationStreamId, u64>,
}

impl CatchUpTracker {
    /// Records the lag that one replication stream reported, and marks the stream complete if it
    /// has caught up. `waited` is the time from the start of `kv lag --wait` until the lag was
    /// requested.
    pub(super) fn observe(&mut self, row: &wire::LagRow, waited: Duration) {
        // Entries that have been dropped from the outbox have no size, and on earlier releases no age.
        let has_age = row.untold_shards == 0 && row.bytes > 0;
        let age = Duration::from_millis(row.lag_ms).saturating_add(CLOCK_MARGIN);
        // On earlier releases the age stays low during a partition once the outbox is full. The entry
        // count never falls in that case, so require a falling count too.
        let previous = self.entries.insert(stream_key(row), row.entries);
        let is_delivering = previous.is_some_and(|previous| row.entries < previous);
        if row.entries == 0 || (has_age && is_delivering && age < waited) {
            self.complete.insert(stream_key(row));
        }
    }

    /// Returns whether the receiving zone of the replication stream in `row` has all writes that
    /// were acknowledged before `kv lag --wait` started.
    pub(super) fn is_complete(&self, row: &wire::LagRow) -> bool {
        self.complete.contains(&stream_key(row))
    }
}

fn stream_key(row: &wire::LagRow) -> ReplicationStreamId {
    (row.from.clone(), row.to.clone(), row.keyspace.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(entries: u64, lag_ms: u64) -> wire::LagRow {
        wire::LagRow {
            entries,
            lag_ms,
            bytes: 100 * entries,
            ..wire::LagRow::default()
        }
    }

    /// Feeds three lag reports, one second apart, to a tracker. Returns for each whether
    /// `kv lag --wait` would end after it.
    fn completion(rows: [wire::LagRow; 3]) -> [bool; 3] {
        let (mut backlog, mut waited) = (CatchUpTracker::default(), Duration::ZERO);
        rows.map(|row| {
            backlog.observe(&row, waited);
            waited += Duration::from_secs(1);
            backlog.is_complete(&row)
        })
    }

    #[test]
    fn later_writes_do_not_extend_the_wait() {
        let busy = [row(5, 40), row(7, 40), row(5, 40)];
        assert_eq!(completion(busy), [false, false, true]);
        let once_empty = [row(5, 40), row(0, 0), row(5, 9_000)];
        assert_eq!(completion(once_empty), [false, true, true]);
    }

    #[test]
    fn unreplicated_earlier_write_keeps_the_wait_open() {
        let stalled = [row(1, 0), row(9, 1_000), row(9, 2_000)];
        assert_eq!(completion(stalled), [false; 3]);
        let overflowing = [row(500, 40), row(900, 40), row(900, 40)];
        assert_eq!(completion(overflowing), [false; 3]);
    }

    #[test]
    fn entries_of_unknown_age_keep_the_wait_open() {
        let (mut unreported, mut trimmed) = (row(5, 0), row(5, 0));
        (unreported.untold_shards, trimmed.bytes) = (1, 0);
        for row in [unreported, trimmed] {
            assert_eq!(completion([row.clone(), row.clone(), row]), [false; 3]);
        }
    }
}
