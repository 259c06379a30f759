//! The version vectors that the groups of a shard have reported.

use std::collections::BTreeMap;

use meridian_causal::{Incarnation, VersionVector};

use super::ReplicationContext;
use crate::ids::{GroupId, ReplicationEndpoint};
use crate::shard::replication::backlog::PeerPosition;

/// The version vector that each group of the shard has reported, keyed by the group's incarnation.
/// It is kept when the leadership changes.
#[derive(Default)]
pub(super) struct PeerVectors {
    vectors: BTreeMap<Incarnation, VersionVector>,
}

impl PeerVectors {
    /// Returns the version vector that the group with this incarnation is known to hold.
    pub(super) fn get(&self, incarnation: Incarnation) -> Option<&VersionVector> {
        self.vectors.get(&incarnation)
    }

    /// Returns how far the group with the incarnation `peer` has acknowledged the writes of `own`.
    pub(super) fn position(&self, peer: Incarnation, own: Incarnation) -> PeerPosition {
        let acked = self.get(peer).map(|vector| vector.get(own));
        PeerPosition { peer, acked }
    }

    /// Returns all reported version vectors, keyed by the incarnation of the group that holds each.
    pub(super) const fn all(&self) -> &BTreeMap<Incarnation, VersionVector> {
        &self.vectors
    }

    /// Records that the group with this incarnation holds at least `vector`.
    pub(super) fn record(&mut self, incarnation: Incarnation, vector: &VersionVector) {
        self.vectors.entry(incarnation).or_default().join(vector);
    }

    /// Records the vectors that the peer `from` has passed on to group `id`, as far as they concern it.
    pub(super) fn record_relevant(
        &mut self,
        vectors: &BTreeMap<Incarnation, VersionVector>,
        id: GroupId,
        from: ReplicationEndpoint,
        context: &ReplicationContext<'_>,
    ) {
        for (holder, vector) in vectors {
            if context.is_relevant_vector(id, from, *holder) {
                self.record(*holder, vector);
            }
        }
    }

    /// Removes the reported version vector of the group with this incarnation.
    pub(super) fn remove(&mut self, incarnation: Incarnation) {
        self.vectors.remove(&incarnation);
    }
}
