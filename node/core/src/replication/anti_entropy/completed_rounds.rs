//! Records the peers with which a leader has completed an anti-entropy round. The record is
//! volatile, so a new leader repeats the rounds.

use std::collections::BTreeMap;

use crate::catalog::Catalog;
use crate::ids::ReplicationEndpoint;
use crate::time::Now;

/// The longest time after a round for which requests for another one are ignored.
const SETTLE_MS_MAX: u64 = 10_000;

/// The anti-entropy rounds that this leader has completed: for each peer, the revision of the
/// catalog at which the last one started.
#[derive(Default)]
pub(in crate::replication) struct CompletedRounds {
    by_peer: BTreeMap<ReplicationEndpoint, u64>,
    /// The revision of the catalog at which the current anti-entropy round started.
    start_revision: u64,
    started_at: Now,
    settles_at_ns: u64,
}

impl CompletedRounds {
    pub(super) const fn record_start(&mut self, catalog: &Catalog, now: Now) {
        self.started_at = now;
        self.start_revision = catalog.revision;
    }

    pub(super) fn record_completion(&mut self, side: ReplicationEndpoint, now: Now) {
        self.by_peer.insert(side, self.start_revision);

        let took_ms = now.mono_ns.saturating_sub(self.started_at.mono_ns) / 1_000_000;
        self.settles_at_ns = now.after_ms(took_ms.min(SETTLE_MS_MAX));
    }

    /// Returns whether the last round ended so recently that a `NeedsAntiEntropy` may have been sent
    /// without knowing its result. A peer that still needs a round repeats the request. The wait is
    /// no longer than the round that it may save.
    pub(super) const fn is_settling(&self, now: Now) -> bool {
        now.mono_ns < self.settles_at_ns
    }

    /// Returns whether a round with `side` has completed that started at catalog revision `since`
    /// or later.
    pub(in crate::replication) fn has_completed_since(
        &self,
        side: ReplicationEndpoint,
        since: u64,
    ) -> bool {
        let revision = self.by_peer.get(&side);
        revision.is_some_and(|revision| *revision >= since)
    }
}
