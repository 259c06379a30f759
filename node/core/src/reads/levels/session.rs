//! The read level `session`, which any replica can serve once it has received the writes that the
//! session token names for its shard. A read at the keyspace's default level is also checked
//! against its token.
//!
//! A token contains one counter per incarnation. The shard's version vector V has no gaps (protocol
//! rule 9), so a write has been received exactly when V covers its counter. A node without a
//! replica forwards the read to the leader, which applies the same check.
//!
//! A counter above the final counter of a retired incarnation will never arrive, so the read fails
//! with `SESSION_LOST`. The marker defined in `shard::zone_fencing` is an exception: in a token, it
//! represents the final counter.

use meridian_causal::{Incarnation, VersionVector};

use crate::api::levels::{OnBehind, Session};
use crate::api::request::Read;
use crate::catalog::ends;
use crate::core::Core;
use crate::desk::{Desk, Routed};
use crate::error::Error;
use crate::ids::NodeId;
use crate::node::Node;
use crate::replica::Replica;
use crate::shard::Shard;
use crate::store::meta::ShardMeta;

impl Core {
    /// Returns the read unless the local replica is missing writes that the read's session has
    /// seen. In that case, the read is queued or rejected according to its `OnBehind` option, and
    /// the result is `None`.
    pub(crate) fn heed_session(&mut self, routed: &Routed, read: Read) -> Option<Read> {
        let replica = self.groups.get_mut(&routed.group)?;
        let (node, desk) = (&self.node, &mut self.desk);
        let Some(session) = read.session.clone() else {
            return Some(read);
        };
        let Some(shard) = replica.group.whole() else {
            return Some(read);
        };
        if node.has_seen(shard, Some(&session)) {
            return Some(read);
        }
        let after = shard.meta().resolve_markers(&session.after);
        if is_lost(shard.meta(), &after) {
            desk.answer(routed.origin, Err(Error::SessionLost));
            return None;
        }
        let further = match session.behind {
            OnBehind::Wait => {
                replica.readers.wait_for_replica(node, desk, routed, read);
                return None;
            }
            OnBehind::Redirect => further(replica, node, desk, &after),
            OnBehind::Fail => None,
        };
        let error = Error::Stale {
            behind_ms: replica.age_ms(node),
            node: further,
        };
        desk.answer(routed.origin, Err(error));
        None
    }
}

/// Returns a node that is certain to be ahead of this replica, if one is known. In order of
/// preference, that is the leader of this group, the leader in a zone that has reported receiving
/// all of `after`, or the leader in the zone that made a missing write.
fn further(replica: &Replica, node: &Node, desk: &Desk, after: &VersionVector) -> Option<NodeId> {
    let leader = replica
        .group
        .leader()
        .filter(|leader| *leader != node.config.node);
    if leader.is_some() {
        return leader;
    }
    let received = &replica.group.shard()?.meta().received;
    let missing: Vec<Incarnation> = after
        .iter()
        .filter(|(incarnation, counter)| *counter > received.get(*incarnation))
        .map(|(incarnation, _)| incarnation)
        .collect();
    let others: Vec<_> = ends::others(&node.catalog, replica.group.id).collect();
    let has_all = others.iter().find(|other| {
        let known = replica.replication.known(other.incarnation);
        known.is_some_and(|known| known.includes(after))
    });
    let wrote = || {
        let wrote = |incarnation: &Incarnation| missing.first() == Some(incarnation);
        others.iter().find(|other| wrote(&other.incarnation))
    };
    desk.leader(node, has_all.or_else(wrote)?.id)
}

impl Node {
    /// Returns whether `shard` has received every write that `session` has seen. For a retired
    /// zone, all writes count as received, including those that no zone had.
    pub(super) fn has_seen(&self, shard: &Shard, session: Option<&Session>) -> bool {
        let ignores =
            self.config.planted.session_ignores_a_shard.is_on() && shard.group().shard.0 == 0;
        let meta = shard.meta();
        ignores || session.is_none_or(|session| has_received(meta, &session.after))
    }
}

/// Returns whether the replica has every write that the token's vector `after` names.
fn has_received(meta: &ShardMeta, after: &VersionVector) -> bool {
    if meta.finals.is_empty() {
        return meta.received.includes(after);
    }
    let after = meta.resolve_markers(after);
    meta.received.includes(&after) && !is_lost(meta, &after)
}

/// Returns whether a session has seen writes that no zone will ever have, because they are above
/// the agreed final counter of a retired incarnation (protocol rules 15 and 28).
fn is_lost(meta: &ShardMeta, after: &VersionVector) -> bool {
    let finals = meta.finals.iter();
    finals
        .into_iter()
        .any(|(incarnation, last)| after.get(*incarnation) > *last)
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_causal::ZoneId;

    fn vector(incarnation: Incarnation, counter: u64) -> VersionVector {
        [(incarnation, counter)].into_iter().collect()
    }

    #[test]
    fn what_is_above_a_final_vector_is_lost_and_what_is_within_is_not() {
        let (own, gone) = (
            Incarnation::new(ZoneId(1), 1),
            Incarnation::new(ZoneId(2), 2),
        );
        let mut meta = ShardMeta::new(own);
        assert!(!is_lost(&meta, &vector(gone, 9)));
        meta.finals.insert(gone, 7);
        assert!(!is_lost(&meta, &vector(gone, 7)));
        assert!(is_lost(&meta, &vector(gone, 8)));
    }

    #[test]
    fn a_marker_in_a_token_requires_every_surviving_write_and_no_more() {
        let gone = Incarnation::new(ZoneId(2), 2);
        let marker = vector(gone, 1 << 48);
        let mut meta = ShardMeta::new(Incarnation::new(ZoneId(1), 1));
        meta.received.advance(gone, 5);
        assert!(!has_received(&meta, &marker), "not fenced");
        meta.finals.insert(gone, u64::MAX);
        assert!(!has_received(&meta, &marker), "other zones may have more");
        meta.received.advance(gone, 7);
        meta.finals.insert(gone, 7);
        assert!(has_received(&meta, &marker));
        meta.received.join(&marker);
        assert!(has_received(&meta, &marker));
        assert!(!has_received(&meta, &vector(gone, 8)), "a lost write");
        assert_eq!(meta.observed(), vector(gone, 7));
    }
}
