//! Chooses the leader's zone in a group that spans zones: the home zone if there is one, and
//! otherwise the zone that gives the recent requests the lowest latency.
//!
//! The leader counts requests by the zone of the node that received them from the client, and halves
//! the counts every ten election timeouts. `latency_model` weighs them by the measured round trips.
//! If those are unknown or negligible, leadership moves to a zone that sends twice as many writes as
//! the leader's, which saves forwarding them. A leader ignores the counts for its first twenty
//! election timeouts.
//!
//! The counts are volatile, and a new leader starts from zero.
//!
//! Leaders settle under a steady load, for two reasons. A leader follows only the leaders of lower shards,
//! so no cycle of leaders can chase each other. And each move doubles both periods for the replica that
//! made it, so that random differences between small counts stop causing moves.

use std::collections::BTreeMap;

use super::latency_model::{LatencyModel, RequestPath};
use crate::api::request_origin::RequestOrigin;
use crate::catalog::wan_settings::ReadLeases;
use crate::consensus::Group;
use crate::ids::{NodeId, ReplicaId, ShardId};
use crate::marks::Mark;
use crate::node_context::NodeContext;

impl Group {
    /// Counts a write or transaction for the zone of the node that received it from the client.
    pub(crate) fn count_write(
        &mut self,
        node: &NodeContext,
        origin: RequestOrigin,
        path: RequestPath,
    ) {
        let path = if self.is_ack_all() {
            RequestPath::LeaderCommit
        } else {
            path
        };
        match origin {
            RequestOrigin::Driver(_) => self.count_from(node.config.node, path),
            RequestOrigin::Peer(peer, _) => self.count_from(peer, path),
            RequestOrigin::Core | RequestOrigin::Internal(_) => {}
        }
    }

    /// Counts a participant's part of a transaction for the zone of its coordinator. The leaders of shards
    /// that are used together then gather in one zone, where a prepare needs only its commit's round trip.
    pub(crate) fn count_prepare(
        &mut self,
        node: &NodeContext,
        origin: RequestOrigin,
        anchor: ShardId,
    ) {
        // Two leaders that followed each other would swap zones forever.
        if anchor > self.id.shard {
            return;
        }

        let coordinator = match origin {
            RequestOrigin::Peer(peer, _) => peer,
            RequestOrigin::Driver(_) | RequestOrigin::Core | RequestOrigin::Internal(_) => {
                node.config.node
            }
        };
        self.count_from(coordinator, RequestPath::LeaderCommit);
    }

    fn count_from(&mut self, entry_node: NodeId, path: RequestPath) {
        let Some(multi_zone) = &mut self.multi_zone else {
            return;
        };
        if let Some(zone) = multi_zone.zone_of(ReplicaId::new(entry_node, 0)) {
            multi_zone.write_load.record_write(zone, path);
        }
    }

    /// Counts linearizable reads at `replica`, if they would be faster in the leader's zone.
    pub(in crate::consensus) fn count_reads(&mut self, replica: ReplicaId, count: u64) {
        if self.fast_path.read_leases == ReadLeases::Leader
            && self.is_leader()
            && let Some(multi_zone) = &mut self.multi_zone
            && let Some(zone) = multi_zone.zone_of(replica)
        {
            *multi_zone
                .write_load
                .requests
                .entry((zone, RequestPath::LeaderLease))
                .or_default() += count;
        }
    }

    /// Returns the round trips between the responsive voters, if all of them are known.
    fn latency_model(&self) -> Option<LatencyModel> {
        let voters = || {
            self.voters().filter(|voter| {
                self.is_responsive(*voter) && !self.view().is_witness_replica(*voter)
            })
        };
        let mut round_trips_us = BTreeMap::new();
        for (one, other) in voters().flat_map(|one| voters().map(move |other| (one, other))) {
            let us = self
                .fast_path
                .round_trips
                .between_us(self.replica, one, other)?;
            round_trips_us.insert((self.zone_of(one)?, self.zone_of(other)?), us);
        }
        let zones = voters().filter_map(|voter| self.zone_of(voter)).collect();
        Some(LatencyModel {
            zones,
            round_trips_us,
            majority: self.view().majority(),
        })
    }

    /// Returns whether `voter` may lead for the sake of balance: the recent requests would not move
    /// leadership away from it again.
    pub(in crate::consensus) fn suits_request_load(&self, voter: ReplicaId) -> bool {
        let Some((multi_zone, zone)) = self.multi_zone.as_ref().zip(self.zone_of(voter)) else {
            return true;
        };

        let load = &multi_zone.write_load;
        let preferred =
            load.preferred_zone(zone, None, self.election_ticks, || self.latency_model());
        let is_known = load.requests.is_empty() || load.has_observed(self.election_ticks);

        // Requests that got slower would sooner or later pull leadership back.
        let model = self.latency_model().filter(LatencyModel::has_distant_zones);
        let is_harmful = model
            .zip(self.zone_of(self.replica))
            .is_some_and(|(model, own)| model.slows_any(own, zone, &load.requests));
        is_known && !is_harmful && preferred.is_none() && !load.has_gone_idle()
    }

    /// Records a transfer that only improves latency or balance.
    pub(in crate::consensus) fn record_optional_transfer(&mut self) {
        if let Some(multi_zone) = self
            .multi_zone
            .as_mut()
            .filter(|state| state.home.is_none())
        {
            multi_zone.write_load.backoff.record_move();
        }
    }

    /// Whether this leader is outside of the home zone, and a voter there is ready to take over.
    pub(in crate::consensus) fn plans_zone_move(&self) -> bool {
        let home = self.multi_zone.as_ref().and_then(|state| state.home);
        let is_successor = |voter| self.zone_of(voter) == home && self.is_ready_to_lead(voter);
        home.is_some() && self.zone_of(self.replica) != home && self.voters().any(is_successor)
    }

    /// Transfers leadership if another zone is preferred and has a voter that is ready to lead.
    /// Called on each tick.
    pub(crate) fn transfer_to_preferred_zone(&mut self) {
        if !self.has_committed_in_term() || self.raft.raft.lead_transferee.is_some() {
            return;
        }
        let (own, ticks) = (self.zone_of(self.replica), self.election_ticks);
        let Some((multi_zone, own)) = self.multi_zone.as_mut().zip(own) else {
            return;
        };
        multi_zone.write_load.decay(ticks);
        let has_home = multi_zone.home.is_some();
        let preferred = self.multi_zone.as_ref().and_then(|multi_zone| {
            multi_zone
                .write_load
                .preferred_zone(own, multi_zone.home, ticks, || self.latency_model())
        });
        let Some(zone) = preferred.filter(|_| has_home || !self.is_sending_snapshot()) else {
            return;
        };
        let candidate = self
            .voters()
            .find(|voter| self.zone_of(*voter) == Some(zone) && self.is_ready_to_lead(*voter));
        if let Some(multi_zone) = &mut self.multi_zone {
            multi_zone.write_load.tenure_ticks = 0;
        }
        if let Some(next) = candidate {
            self.record_optional_transfer();
            Mark::LeaderTransfer.reach();
            self.raft.transfer_leader(next.0);
        }
    }
}
