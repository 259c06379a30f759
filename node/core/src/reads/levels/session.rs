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

use crate::api::read_levels::{OnReplicaBehind, ShardSession};
use crate::api::request::Read;
use crate::catalog::replication_peers;
use crate::core::Core;
use crate::error::Error;
use crate::ids::NodeId;
use crate::node_context::NodeContext;
use crate::replica::Replica;
use crate::shard::Shard;
use crate::store::meta::ShardMeta;
use crate::tracker::{RequestTracker, RoutedRequest};

impl Core {
    /// Returns the read unless the local replica is missing writes that the read's session has
    /// seen. In that case, the read is queued or rejected according to its `OnReplicaBehind` option, and
    /// the result is `None`.
    pub(crate) fn enforce_session(&mut self, routed: &RoutedRequest, read: Read) -> Option<Read> {
        let replica = self.groups.get_mut(&routed.group)?;
        let (node, tracker) = (&self.node, &mut self.tracker);
        let Some(session) = read.session.clone() else {
            return Some(read);
        };
        // A leader that has not applied its fill yet serves the read later, without another check.
        let Some(shard) = replica.group.shard() else {
            return Some(read);
        };
        if node.has_session_writes(shard, Some(&session)) {
            return Some(read);
        }
        let after = shard.meta().resolve_markers(&session.after);
        if is_session_lost(shard.meta(), &after)
            || node
                .catalog
                .includes_lost_write(routed.group.keyspace, &after)
        {
            tracker.respond(routed.origin, Err(Error::SessionLost));
            return None;
        }
        // A follower may have acknowledged the session's write, which this leader is about to apply.
        let on_behind = if replica
            .group
            .fast_path
            .may_trail_followers(replica.group.view())
        {
            OnReplicaBehind::Wait
        } else {
            session.on_behind
        };
        let node_ahead = match on_behind {
            OnReplicaBehind::Wait => {
                replica
                    .waiting_reads
                    .wait_for_replica(node, tracker, routed, read);
                return None;
            }
            OnReplicaBehind::Redirect => find_node_ahead(replica, node, tracker, &after),
            OnReplicaBehind::Fail => None,
        };
        let error = Error::Stale {
            behind_ms: replica.age_ms(node),
            node: node_ahead,
        };
        tracker.respond(routed.origin, Err(error));
        None
    }
}

/// Returns a node that is certain to be ahead of this replica, if one is known. In order of
/// preference, that is the leader of this group, the leader in a zone that has reported receiving
/// all of `after`, or the leader in the zone that made a missing write.
fn find_node_ahead(
    replica: &Replica,
    node: &NodeContext,
    tracker: &RequestTracker,
    after: &VersionVector,
) -> Option<NodeId> {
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
    let others: Vec<_> =
        replication_peers::other_zone_groups(&node.catalog, replica.group.id).collect();
    let has_all = others.iter().find(|other| {
        let known = replica.replication.known_vector(other.incarnation);
        known.is_some_and(|known| known.includes(after))
    });
    let is_writer = || {
        let is_writer = |incarnation: &Incarnation| missing.first() == Some(incarnation);
        others.iter().find(|other| is_writer(&other.incarnation))
    };
    tracker.presumed_leader(node, has_all.or_else(is_writer)?.id)
}

impl NodeContext {
    /// Returns whether `shard` has received every write that `session` has seen. For a retired
    /// zone, all writes count as received, including those that no zone had.
    pub(crate) fn has_session_writes(&self, shard: &Shard, session: Option<&ShardSession>) -> bool {
        let injected_bug =
            self.config.injected_bugs.session_ignores_a_shard.is_on() && shard.group().shard.0 == 0;
        let meta = shard.meta();
        let is_lost = |after| {
            self.catalog
                .includes_lost_write(shard.group().keyspace, after)
        };
        injected_bug
            || session.is_none_or(|session| {
                has_received(meta, &session.after) && !is_lost(&session.after)
            })
    }
}

/// Returns whether the replica has every write that the token's vector `after` names.
fn has_received(meta: &ShardMeta, after: &VersionVector) -> bool {
    if meta.final_counters.is_empty() {
        return meta.received.includes(after);
    }
    let after = meta.resolve_markers(after);
    meta.received.includes(&after) && !is_session_lost(meta, &after)
}

/// Returns whether a session has seen writes that no zone will ever have, because they were lost
/// with a retired zone: their sequence numbers are above the last one that is agreed to have
/// survived (protocol rules 15 and 28).
fn is_session_lost(meta: &ShardMeta, after: &VersionVector) -> bool {
    let finals = meta.final_counters.iter();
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
    fn session_is_lost_only_above_the_final_counter() {
        let (own, retired) = (
            Incarnation::new(ZoneId(1), 1),
            Incarnation::new(ZoneId(2), 2),
        );
        let mut meta = ShardMeta::new(own);
        assert!(!is_session_lost(&meta, &vector(retired, 9)));
        meta.final_counters.insert(retired, 7);
        assert!(!is_session_lost(&meta, &vector(retired, 7)));
        assert!(is_session_lost(&meta, &vector(retired, 8)));
    }

    #[test]
    fn marker_in_a_token_requires_exactly_the_surviving_writes() {
        let retired = Incarnation::new(ZoneId(2), 2);
        let marker = vector(retired, 1 << 48);
        let mut meta = ShardMeta::new(Incarnation::new(ZoneId(1), 1));
        meta.received.advance(retired, 5);
        assert!(!has_received(&meta, &marker), "not fenced");
        meta.final_counters.insert(retired, u64::MAX);
        assert!(!has_received(&meta, &marker), "other zones may have more");
        meta.received.advance(retired, 7);
        meta.final_counters.insert(retired, 7);
        assert!(has_received(&meta, &marker));
        meta.received.join(&marker);
        assert!(has_received(&meta, &marker));
        assert!(!has_received(&meta, &vector(retired, 8)), "a lost write");
        assert_eq!(meta.observed_writes(), vector(retired, 7));
    }
}
