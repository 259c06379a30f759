//! Restricts replication between a parent shard and its children during a split.
//!
//! Invariant: data never flows from a child to its parent. A child's version vector covers writes
//! whose keys it does not have, so a parent that merged its placeholders or joined its state would
//! lose the keys of the other children.

use meridian_causal::Incarnation;

use super::ReplicationContext;
use crate::api::peer_message::ReplicationMessage;
use crate::catalog::replication_peers::peer_groups;
use crate::ids::{GroupId, ReplicationEndpoint};

impl ReplicationContext<'_> {
    /// Returns whether the groups of `sender`'s keyspace may send data to those of `receiver`'s.
    pub(super) fn may_send_data(
        &self,
        sender: ReplicationEndpoint,
        receiver: ReplicationEndpoint,
    ) -> bool {
        !self.catalog.is_split_of(sender.keyspace, receiver.keyspace)
            || self.config.injected_bugs.parent_merges_from_child.is_on()
    }

    /// Returns whether group `id` may handle `body` from its peer `from`.
    pub(super) fn is_allowed_direction(
        &self,
        id: GroupId,
        from: ReplicationEndpoint,
        body: &ReplicationMessage,
    ) -> bool {
        match body {
            ReplicationMessage::Subscribe { .. } => true,
            ReplicationMessage::CheckTombstones { .. } => from.keyspace == id.keyspace,
            ReplicationMessage::AntiEntropyOpen { .. }
            | ReplicationMessage::AntiEntropyHashes { .. }
            | ReplicationMessage::AntiEntropyCompareKeys { .. }
            | ReplicationMessage::AntiEntropyCopyKeys { .. }
            | ReplicationMessage::AntiEntropyFetch { .. }
            | ReplicationMessage::AntiEntropyFetchOpIds { .. } => {
                self.may_send_data(id.into(), from)
            }
            ReplicationMessage::Effects { .. }
            | ReplicationMessage::NeedsAntiEntropy
            | ReplicationMessage::AntiEntropyOpened { .. }
            | ReplicationMessage::AntiEntropyRanges { .. }
            | ReplicationMessage::AntiEntropyDifferences { .. }
            | ReplicationMessage::AntiEntropyCopied { .. }
            | ReplicationMessage::AntiEntropyStates { .. }
            | ReplicationMessage::AntiEntropyOpIds { .. }
            | ReplicationMessage::AntiEntropyLost { .. } => self.may_send_data(from, id.into()),
        }
    }

    /// Returns whether group `id` records the version vector that its peer `from` has passed on for
    /// the group with the incarnation `holder`. A parent passes on the vectors of all its children,
    /// and a child that recorded those of the others would repeat them in every subscription.
    pub(super) fn is_relevant_vector(
        &self,
        id: GroupId,
        from: ReplicationEndpoint,
        holder: Incarnation,
    ) -> bool {
        !self.catalog.is_split_of(id.keyspace, from.keyspace)
            || peer_groups(self.catalog, id).any(|peer| peer.incarnation == holder)
    }
}
