//! The cooperation of a mirrored shard's two replicas in one zone, which are each other's
//! *partners*: which generation a replica copies next, from where, and what it keeps for the other.
//!
//! A replica that has missed generations first copies the one that the zone serves from its partner.
//! The zone does not wait for that. The replica then follows the coordinator's orders again.

use meridian_causal::Incarnation;

use super::{MirrorShard, PageSource};
use crate::api::mirror::{MirrorBase, MirrorReceiveOrder, ServedGeneration, ShardMirrorReport};
use crate::catalog::mirror_placement::mirror_replicas;
use crate::ids::{KeyspaceId, NodeId, ShardId};
use crate::limits::MIRROR_CATCH_UP_WINDOW_MS;
use crate::marks::Mark;
use crate::node_context::NodeContext;
use crate::store::keys::CompleteGeneration;
use crate::time::Now;

/// The number of consecutive failed requests to the partner after which a replica fetches from the
/// home zone. The first may fail only because the partner has not received the order yet.
const MISSES_MAX: u32 = 3;

/// How long after completing a generation a replica counts as nearly up to date, in milliseconds.
/// It exceeds the interval at which an idle coordinator polls the replicas.
const NEARLY_CURRENT_MS: u64 = 2_000;

/// The number of generations that are kept for the partner, from the last one that it is known to
/// have. It may have completed later ones just before it stopped.
const KEPT_FOR_PARTNER: usize = 3;

/// The last known progress of the partner. It is not stored: after a restart, the partner may have
/// to copy the shard in full, and the home zone keeps its tombstones for longer.
#[derive(Default)]
pub(super) struct PartnerState {
    /// The newest generation that the partner is known to have.
    base: Option<MirrorBase>,
    /// The generation that the partner last requested.
    requested: u64,
    /// When `base` was last confirmed, or `None` once no generation is kept for the partner.
    confirmed_at: Option<Now>,
    /// The number of consecutive requests that the partner has failed.
    pub(super) misses: u32,
    /// When this replica last completed a generation.
    pub(super) completed_at: Option<Now>,
}

impl PartnerState {
    /// Records that the partner has `base`, and is copying the generation `requested` or has it.
    pub(super) const fn confirm(&mut self, now: Now, base: Option<MirrorBase>, requested: u64) {
        self.base = base;
        self.requested = requested;
        self.confirmed_at = Some(now);
    }

    /// Stops keeping generations for a partner that has been absent for too long.
    pub(super) fn expire(&mut self, now: Now) {
        self.confirmed_at
            .take_if(|since| now.mono_ns >= since.after_ms(MIRROR_CATCH_UP_WINDOW_MS));
    }

    /// Returns the generations among `complete` that the partner may need to catch up by copying
    /// only changes.
    pub(super) fn needed_generations(&self, complete: &[CompleteGeneration]) -> Vec<u64> {
        if self.confirmed_at.is_none() {
            return Vec::new();
        }
        let first = self.base.map_or(self.requested, |base| base.generation);
        let stored = complete.iter().map(|stored| stored.generation);
        let from_base = stored.clone().filter(|generation| *generation >= first);
        let requested = stored.filter(|generation| *generation == self.requested);
        from_base.take(KEPT_FOR_PARTNER).chain(requested).collect()
    }

    /// Returns the home zone's log position that both replicas have, given this replica's `own`.
    ///
    /// The home zone drops tombstones only up to that position. A replica that was absent and does
    /// not know it yet can therefore still be sent a delta.
    pub(super) fn common_position(
        &self,
        own: Option<(Incarnation, u64)>,
    ) -> Option<(Incarnation, u64)> {
        let ((source, index), (other_source, other_index)) = (own?, self.base?.position);
        (source == other_source).then(|| (source, index.min(other_index)))
    }
}

impl MirrorShard {
    /// Chooses the generation that a replica with a partner copies next, and returns its progress.
    /// `offered` is the coordinator's order, and `announced` is the generation that the coordinator
    /// serves. `pointer` is this node's copy of the pointer.
    pub(in crate::mirror) fn follow_zone(
        &mut self,
        now: Now,
        offered: Option<MirrorReceiveOrder>,
        announced: u64,
        pointer: Option<ServedGeneration>,
        is_partner_up: bool,
    ) -> ShardMirrorReport {
        let is_behind = self.newest_generation() < self.current_generation;
        let is_stuck = !is_partner_up || self.partner.misses >= MISSES_MAX;
        let is_nearly_current = self
            .partner
            .completed_at
            .is_some_and(|at| now.mono_ns < at.after_ms(NEARLY_CURRENT_MS));
        // The coordinator waits for a replica that has its generation, even if the replica knows of
        // a later one. The only pointer to that one may have been lost with a disk.
        let is_awaited = !is_behind || self.newest_generation() >= announced;
        Mark::MirrorReplicaBehind.reach_if(is_behind);
        Mark::MirrorPointerLost.reach_if(is_behind && is_awaited && offered.is_some());
        let takes_order = is_awaited || is_stuck || is_nearly_current || self.order == offered;
        if self.is_catching_up() && !is_stuck {
            // A full copy that restarted with every new generation might never finish.
        } else if offered.is_some() && takes_order {
            self.set_order(offered.clone());
        } else if is_behind {
            let served = pointer.filter(|pointer| pointer.generation >= self.current_generation);
            self.set_order(served.map(|pointer| MirrorReceiveOrder {
                generation: pointer.generation,
                cut: pointer.cut,
            }));
        }
        let mut report = self.report();
        report.lost &= self.order == offered;
        let pending = self.pending_order();
        let pending = pending.map(|order| (order.generation, order.cut.view));
        if pending.is_some() && report.receiving != pending {
            (report.receiving, report.received) = (pending, (0, 0));
        }
        report
    }

    /// Returns whether the replica is copying a generation that the zone already serves or has
    /// served. The home zone has usually closed that cut.
    fn is_catching_up(&self) -> bool {
        let order = self.pending_order();
        order.is_some_and(|order| order.generation <= self.current_generation)
    }

    /// Returns where the replica fetches its next page from, or `None` if it has to wait.
    pub(super) fn page_source(
        &self,
        node: &NodeContext,
        place: (KeyspaceId, ShardId),
    ) -> Option<PageSource> {
        let Some(partner) = node.mirror_partner(place) else {
            return Some(PageSource::Home);
        };
        let is_partner_up = !node.is_down(partner);
        if self.is_catching_up() {
            return is_partner_up.then_some(PageSource::Partner);
        }
        let primary = mirror_replicas(&node.catalog, place, node.zone()).next();
        let is_current_primary = primary == Some(node.config.node) && !self.is_behind;
        let uses_partner = is_partner_up && !is_current_primary && self.partner.misses < MISSES_MAX;
        Some(if uses_partner {
            PageSource::Partner
        } else {
            PageSource::Home
        })
    }
}

impl NodeContext {
    /// Returns the node with the other replica of a mirrored shard, if this node has one of two.
    pub(in crate::mirror) fn mirror_partner(&self, place: (KeyspaceId, ShardId)) -> Option<NodeId> {
        let mut replicas = mirror_replicas(&self.catalog, place, self.zone());
        let is_replica = replicas.clone().any(|node| node == self.config.node);
        replicas.find(|node| is_replica && *node != self.config.node)
    }
}

#[cfg(test)]
mod tests {
    use meridian_causal::VersionVector;

    use super::*;
    use crate::api::mirror::Cut;

    /// Offers generation 9 to a replica that has generation 3 and has heard that 5 is served.
    /// Returns the generation that it then receives.
    fn received_generation(announced: u64) -> Option<u64> {
        let mut replica = MirrorShard::default();
        replica.state.complete.push(CompleteGeneration {
            generation: 3,
            view: 30,
            cut_ms: 300,
            source: Incarnation::from_raw(1),
            index: 1,
            received: VersionVector::default(),
            bytes: 0,
            keys: 0,
        });
        replica.advance_current(5);
        let order = MirrorReceiveOrder {
            generation: 9,
            cut: Cut {
                view: 90,
                time_ms: 900,
                pins: vec![NodeId(1)],
            },
        };

        let report = replica.follow_zone(Now::default(), Some(order), announced, None, true);
        report.receiving.map(|(generation, _)| generation)
    }

    #[test]
    fn replica_follows_a_coordinator_that_has_lost_the_latest_pointer() {
        assert_eq!(received_generation(3), Some(9));
    }

    #[test]
    fn replica_that_the_coordinator_knows_to_be_behind_does_not_join_the_new_cut() {
        assert_eq!(received_generation(5), None);
    }
}
