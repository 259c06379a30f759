//! The part of a replica's Raft log that other members need.

use std::collections::BTreeMap;

use crate::consensus::applied_index_history::AppliedIndexHistory;
use crate::ids::ReplicaId;
use crate::limits::{CATCH_UP_LAG_MS_MIN, CAUGHT_UP_MS};
use crate::time::Now;

/// The volatile state from which a replica decides which entries to keep.
#[derive(Debug)]
pub(in crate::consensus) struct LogRetention {
    /// The index after which all entries are kept.
    pub(super) after: Option<u64>,
    /// At the leader, the index after which each member continues. It is a lower bound for a member
    /// that has not responded in this term.
    pub(super) positions: BTreeMap<ReplicaId, u64>,
    /// Tells a member that is catching up from one that merely has entries in flight.
    pub(super) recently_applied: AppliedIndexHistory,
    /// The index that was applied [`CAUGHT_UP_MS`] before the last tick, if it is known.
    pub(super) settled_index: Option<u64>,
    /// At the leader, the members whose window of appends is limited.
    pub(super) limited: BTreeMap<ReplicaId, LimitedMember>,
}

/// The progress of a member that is far behind.
#[derive(Debug)]
pub(super) struct LimitedMember {
    pub(super) matched: u64,
    /// The ticks since `matched` rose, or an append was sent beyond the window.
    pub(super) idle_ticks: usize,
}

impl LogRetention {
    /// Keeps the entries after the index `after`, until it is known which of them are needed.
    pub(in crate::consensus) const fn new(after: Option<u64>) -> Self {
        Self {
            after,
            positions: BTreeMap::new(),
            recently_applied: AppliedIndexHistory::with_window_ms(CATCH_UP_LAG_MS_MIN),
            settled_index: None,
            limited: BTreeMap::new(),
        }
    }

    /// Records the applied index at a tick.
    pub(in crate::consensus) fn record_applied(&mut self, now: Now, applied: u64) {
        self.recently_applied.record(now, applied);
        let settled = self.recently_applied.index_before(now, CAUGHT_UP_MS);
        self.settled_index = (settled > 0).then_some(settled);
    }

    /// Returns the index through which the log may be compacted.
    pub(in crate::consensus) fn discardable_index(&self) -> u64 {
        self.after.unwrap_or(u64::MAX)
    }
}
