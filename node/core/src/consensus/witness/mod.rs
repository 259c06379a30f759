//! `sync` groups with two data zones and a witness.
//!
//! The witness is an ordinary Raft voter with a log and no state machine. While both data zones
//! acknowledge entries, the leader *parks* it: the witness gets only heartbeats. While one of them
//! lags, the leader sends the witness an *empty snapshot*, which moves its log to the leader's
//! applied index, and then complete entries.
//!
//! * `feed`: when the leader sends entries to the witness.
//! * `retention`: which entries every replica keeps, and the limit on them.
//!
//! Invariants:
//! * every committed entry is stored in both data zones, or in one of them and in the witness's log.
//!   Only a degraded group gives this up;
//! * a data replica that has kept its store catches up from the log. A Raft snapshot would delete
//!   its state first, and leave a single copy of the shard;
//! * a witness serves no request, and leads only until a data replica has its log.
//!
//! See `docs/internals/witnesses.md`.

mod feed;
mod lag_detector;
mod retention;
mod state;

use meridian_causal::{Dot, ZoneId};

use super::{Group, StateMachine};
use crate::catalog::{Catalog, Keyspace};
use crate::config::WitnessBugs;
use crate::ids::ReplicaId;
pub(super) use state::WitnessState;

impl Group {
    /// Whether this replica is a witness.
    pub(crate) const fn is_witness(&self) -> bool {
        matches!(self.machine, StateMachine::Witness { .. })
    }

    /// Whether `replica` is known to be a witness.
    pub(super) fn is_witness_replica(&self, replica: ReplicaId) -> bool {
        self.witness
            .as_ref()
            .is_some_and(|witness| self.zone_of(replica) == Some(witness.zone))
    }

    /// Copies the keyspace's witness from the catalog.
    pub(super) fn update_witness(
        &mut self,
        catalog: &Catalog,
        keyspace: &Keyspace,
        bugs: WitnessBugs,
    ) {
        let Some(zone) = keyspace.policy.witness else {
            self.witness = None;
            return;
        };
        let sharing = catalog
            .keyspaces
            .values()
            .filter(|other| other.policy.witness == Some(zone));
        let sharing_groups = sharing.map(|other| other.groups.len()).sum::<usize>();
        let witness = self.witness.get_or_insert_default();
        (witness.zone, witness.bugs) = (zone, bugs);
        witness.sharing_groups = u64::try_from(sharing_groups).unwrap_or(u64::MAX);
        let has_state = !self.is_witness();
        let targets = catalog
            .nodes
            .iter()
            .filter(|(_, record)| has_state && record.zone != zone);
        self.raft.mut_store().snapshot_targets = Some(targets.map(|(node, _)| *node).collect());
    }

    /// Returns the voters that are not witnesses, including those that are leaving.
    fn data_voters(&self) -> impl Iterator<Item = ReplicaId> {
        let conf = self.log().conf();
        let voters = conf
            .voters
            .iter()
            .chain(&conf.voters_outgoing)
            .copied()
            .map(ReplicaId);
        voters.filter(|voter| !self.is_witness_replica(*voter))
    }

    /// Returns the index through which `zone` has stored the log. Valid only at the leader.
    fn stored_in_zone(&self, zone: ZoneId) -> u64 {
        let voters = self
            .data_voters()
            .filter(|voter| self.zone_of(*voter) == Some(zone));
        voters
            .map(|voter| self.matched_index(voter))
            .min()
            .unwrap_or(0)
    }

    /// Returns the index through which both data zones have stored the log. Valid only at the leader.
    fn stored_in_both_zones(&self) -> u64 {
        let zones = self
            .multi_zone
            .iter()
            .flat_map(|multi_zone| &multi_zone.keyspace_zones);
        zones
            .map(|zone| self.stored_in_zone(*zone))
            .min()
            .unwrap_or(0)
    }

    /// Adds the second zone that stores the writes `dots` to `zones`, which list one data zone.
    /// The writes were committed at or before `index`. Valid only at the leader.
    pub(crate) fn add_second_holder(&self, index: u64, dots: &[Dot], zones: &mut Vec<ZoneId>) {
        let Some((witness, multi_zone)) = self.witness.as_ref().zip(self.multi_zone.as_ref())
        else {
            return;
        };
        if dots.iter().any(|dot| witness.skipped.covers(*dot)) {
            zones.clone_from(&multi_zone.keyspace_zones);
        } else if index > witness.discard_through
            && self
                .voters()
                .any(|voter| self.is_witness_replica(voter) && self.matched_index(voter) >= index)
        {
            zones.push(witness.zone);
            zones.sort();
        }
    }

    /// Returns the data zones that lack a committed entry. Valid only at the leader.
    pub(super) fn lagging_data_zones(&self) -> Vec<ZoneId> {
        let zones = self
            .multi_zone
            .iter()
            .flat_map(|multi_zone| &multi_zone.keyspace_zones);
        let committed = self.raft.raft.raft_log.committed;
        zones
            .copied()
            .filter(|zone| self.stored_in_zone(*zone) < committed)
            .collect()
    }
}
