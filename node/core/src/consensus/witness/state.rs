//! The state that a replica keeps about the witness of its group.

use az::SaturatingAs;
use meridian_causal::{Dot, VersionVector, ZoneId};

use super::data_zones::data_zones;
use super::lag_detector::LagDetector;
use crate::catalog::{Catalog, Keyspace};
use crate::config::WitnessBugs;
use crate::consensus::raft_view::RaftView;

/// The volatile state of a replica about its group's witness. It keeps its default if there is none.
#[derive(Debug, Default)]
pub(crate) struct WitnessState {
    pub(super) zone: Option<ZoneId>,
    /// The number of groups that share the limit on the witness's log.
    pub(super) sharing_groups: u64,
    pub(super) bugs: WitnessBugs,
    pub(super) lag: LagDetector,
    /// The index through which the log may be compacted, according to any leader so far.
    pub(super) discard_through: u64,
    /// At the leader, the writes that the witness has skipped because both data zones have them.
    pub(super) skipped: VersionVector,
    /// At the leader, the size of the entries that a lagging data zone lacks, and its limit.
    pub(super) backlog_bytes: u64,
    pub(super) backlog_bytes_max: u64,
}

impl WitnessState {
    /// Returns the zone of the group's witness, if it has one.
    pub(in crate::consensus) const fn zone(&self) -> Option<ZoneId> {
        self.zone
    }

    /// Copies the keyspace's witness from the catalog.
    pub(super) fn configure(&mut self, catalog: &Catalog, keyspace: &Keyspace, bugs: WitnessBugs) {
        let zone = keyspace.policy.witness;
        if zone.is_none() {
            *self = Self::default();
            return;
        }

        let keyspaces = catalog.keyspaces.values();
        let sharing = keyspaces.filter(|other| other.policy.witness == zone);
        let sharing_groups: usize = sharing.map(|other| other.groups.len()).sum();
        self.sharing_groups = sharing_groups.saturating_as::<u64>();
        self.zone = zone;
        self.bugs = bugs;
    }

    /// Adds the second zone that stores the writes `dots` to `zones`, which list one data zone.
    /// The writes were committed at or before `index`. Valid only at the leader.
    pub(crate) fn add_second_holder(
        &self,
        view: RaftView<'_>,
        index: u64,
        dots: &[Dot],
        zones: &mut Vec<ZoneId>,
    ) {
        let Some(zone) = self.zone else {
            return;
        };

        let has_entry =
            |voter| view.is_witness_replica(voter) && view.matched_index(voter) >= index;
        if dots.iter().any(|dot| self.skipped.covers(*dot)) {
            *zones = data_zones(view).collect();
        } else if index > self.discard_through && view.voters().any(has_entry) {
            zones.push(zone);
            zones.sort();
        }
    }
}
