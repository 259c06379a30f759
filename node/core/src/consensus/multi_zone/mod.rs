//! Zone tracking for groups that span zones: the zone of each replica, the zones that have durably
//! stored an entry, and the zones that are unreachable.
//!
//! A commit in such a group needs a quorum of its voters *and* two zones. Placement gives no zone
//! half of the voters, so every quorum spans two zones. The group commit feature of raft-rs is a
//! second safeguard (protocol rule 19). raft-rs keeps commit group ids only in memory, and loses
//! them with every snapshot and membership change. They are therefore assigned again after each of
//! these, at startup, and on becoming leader.
//!
//! This state is volatile and useful only to the leader, which learns from the followers'
//! acknowledgments which entries are durable in other zones.
//!
//! Submodules: `ack_all` decides when a response waits for all zones, `leader_placement` chooses
//! the leader's zone with `latency_model`, and `zone_lag` reports how far each zone trails.
//!
//! Invariants:
//! * a zone-local group has none of this state;
//! * a replica's commit group is its zone. A replica whose zone is unknown has no commit group, and
//!   commits then wait for the slowest replica.

mod ack_all;
pub(super) mod latency_model;
mod leader_placement;
pub(super) mod state;
mod write_load;
mod zone_lag;

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::ZoneId;

use super::Group;
use crate::catalog::Catalog;
use crate::config::InjectedBugs;
use crate::ids::{GroupId, ReplicaId};
use state::MultiZoneState;

impl GroupId {
    /// Whether this is a data group with voters in several zones. False for the control group,
    /// which also exists in clusters of one zone.
    pub const fn spans_zones(self) -> bool {
        self.zone.0 == ZoneId::GLOBAL.0 && self.keyspace.0 != Self::CONTROL.keyspace.0
    }
}

impl Group {
    /// Copies the zone layout and the keyspace's policy from the catalog. Called when the group is
    /// opened and whenever the catalog changes.
    pub(crate) fn update_zones(&mut self, catalog: &Catalog, bugs: &InjectedBugs) {
        let Some(keyspace) = catalog.keyspaces.get(&self.id.keyspace) else {
            return;
        };
        if !self.id.spans_zones() {
            return;
        }
        if self.multi_zone.is_none() {
            // A batch write with an unknown outcome may have left entries in the log that were
            // never reported to the observers. They count as durable from now on.
            let last = self.log().last_entry_index();
            let term = self.raft.raft.raft_log.term(last).unwrap_or_default();
            let entries = vec![(last, term)];
            self.multi_zone = Some(MultiZoneState {
                unreported_entries: entries,
                ..MultiZoneState::default()
            });
        }
        let multi_zone = self.multi_zone.get_or_insert_default();
        let nodes = catalog.nodes.iter();
        // Keep the existing nodes: a node that was removed from the catalog may still be a member
        // according to this replica's log.
        let zones = nodes.map(|(node, record)| (*node, record.zone));
        multi_zone.node_zones.extend(zones);
        let policy = &keyspace.policy;
        multi_zone.keyspace_zones.clone_from(&policy.zones);
        multi_zone.ack = policy.ack;
        multi_zone.on_zone_loss = policy.on_zone_loss;
        multi_zone.home = policy.home;
        self.fast_path.read_leases = catalog.read_leases(keyspace);
        multi_zone.commit_in_one_zone = bugs.commit_in_one_zone;
        self.is_recovered = catalog.recovery.groups.contains_key(&self.id);
        self.update_witness(catalog, keyspace, bugs.witness);
        self.assign_commit_groups();
    }

    /// Sets each replica's raft-rs commit group to its zone, so that a commit needs acknowledgments
    /// from two zones (protocol rule 19).
    pub(super) fn assign_commit_groups(&mut self) {
        let Some(multi_zone) = &self.multi_zone else {
            return;
        };
        let replicas = self.raft.raft.prs().iter();
        let ids: Vec<(u64, u64)> = replicas
            .filter_map(|(id, _)| Some((*id, u64::from(multi_zone.zone_of(ReplicaId(*id))?.0))))
            .collect();
        self.raft.raft.enable_group_commit(true);
        self.raft.raft.assign_commit_groups(&ids);
        let assigned: BTreeMap<u64, u64> = ids.into_iter().collect();
        for (id, progress) in self.raft.raft.prs().iter() {
            assert!(
                progress.commit_group_id == assigned.get(id).copied().unwrap_or(0),
                "internal error: Raft counts a replica's acknowledgments toward the wrong zone"
            );
        }
    }

    /// Resets the per-zone write counts, and passes each replica's zone to Raft again, after this
    /// replica gained or lost leadership.
    pub(super) fn reset_multi_zone_state(&mut self) {
        if let Some(multi_zone) = &mut self.multi_zone {
            multi_zone.write_load.restart();
        }
        self.assign_commit_groups();
    }

    /// Returns the voters of the last applied configuration.
    pub(crate) fn voters(&self) -> impl Iterator<Item = ReplicaId> {
        self.view().voters()
    }

    /// Whether `replica` sent a message within the last election timeout. Always true for this
    /// replica itself.
    pub(super) fn is_responsive(&self, replica: ReplicaId) -> bool {
        replica == self.replica || self.activity.is_active_within(replica, self.election_ticks)
    }

    /// Returns the last log index that `replica` is known to have stored durably.
    pub(super) fn matched_index(&self, replica: ReplicaId) -> u64 {
        self.view().matched_index(replica)
    }

    /// Returns the zone of `replica`, or `None` in a zone-local group.
    pub(super) fn zone_of(&self, replica: ReplicaId) -> Option<ZoneId> {
        self.view().zone_of(replica)
    }

    /// Returns the data zones in which a voter has durably stored the log up to `index`, in
    /// ascending order. Valid only at the leader.
    pub(crate) fn zones_with_entry(&self, index: u64) -> Vec<ZoneId> {
        let voters = self
            .voters()
            .filter(|id| self.matched_index(*id) >= index && !self.view().is_witness_replica(*id));
        let zones: BTreeSet<ZoneId> = voters.filter_map(|id| self.zone_of(id)).collect();
        zones.into_iter().collect()
    }

    /// Returns the keyspace's zones from which no voter sent a message within the last election
    /// timeout, in ascending order. Valid only at the leader.
    pub(crate) fn unreachable_zones(&self) -> Vec<ZoneId> {
        let Some(multi_zone) = &self.multi_zone else {
            return Vec::new();
        };
        let responsive = self.voters().filter(|id| self.is_responsive(*id));
        let responsive: BTreeSet<ZoneId> = responsive.filter_map(|id| self.zone_of(id)).collect();
        let zones = multi_zone.keyspace_zones.iter();
        zones
            .filter(|zone| !responsive.contains(zone))
            .copied()
            .collect()
    }

    /// Injects a deliberate bug for tests, if enabled: commits entries as soon as they are durable
    /// on this replica.
    pub(super) fn inject_local_commit(&mut self) {
        let is_injected = self
            .multi_zone
            .as_ref()
            .is_some_and(|multi_zone| multi_zone.commit_in_one_zone.is_on());
        if is_injected && self.has_committed_in_term() {
            let persisted = self.raft.raft.raft_log.persisted;
            self.raft.raft.raft_log.commit_to(persisted);
        }
    }
}
