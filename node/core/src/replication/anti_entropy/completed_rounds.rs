//! Records the peers with which a leader has completed an anti-entropy round. The record is
//! volatile, so a new leader repeats the rounds.

use std::collections::BTreeMap;

use crate::catalog::Catalog;
use crate::ids::ReplicationEndpoint;

/// The anti-entropy rounds that this leader has completed: for each peer, the revision of the
/// catalog (the cluster metadata) at which the last one started.
#[derive(Default)]
pub(in crate::replication) struct CompletedRounds {
    by_peer: BTreeMap<ReplicationEndpoint, u64>,
    /// The revision of the catalog (the cluster metadata) at which the current anti-entropy round
    /// started.
    start_revision: u64,
}

impl CompletedRounds {
    pub(super) const fn record_start(&mut self, catalog: &Catalog) {
        self.start_revision = catalog.revision;
    }

    pub(super) fn record_completion(&mut self, side: ReplicationEndpoint) {
        self.by_peer.insert(side, self.start_revision);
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
