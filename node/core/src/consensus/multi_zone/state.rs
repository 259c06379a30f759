//! The volatile state of a group that spans zones.

use std::collections::BTreeMap;

use meridian_causal::ZoneId;
use raft::eraftpb::Entry;

use super::write_load::WriteLoadByZone;
use crate::api::inputs_outputs::{Observation, Outputs};
use crate::catalog::{AckRequirement, OnZoneLoss};
use crate::config::BugSwitch;
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::store::write_times::WriteTimes;

/// The zone layout, acknowledgment policy and write load of a group that spans zones.
#[derive(Debug, Default)]
pub(crate) struct MultiZoneState {
    /// The zone of each node.
    pub(super) node_zones: BTreeMap<NodeId, ZoneId>,
    /// The zones of the keyspace.
    pub(in crate::consensus) keyspace_zones: Vec<ZoneId>,
    pub(in crate::consensus) ack: AckRequirement,
    pub(in crate::consensus) on_zone_loss: OnZoneLoss,
    pub(in crate::consensus) home: Option<ZoneId>,
    /// Ticks until the leader may again propose to change the set of degraded zones, which are
    /// those that `ack = all` writes do not wait for.
    pub(in crate::consensus) degrade_retry_ticks: usize,
    pub(in crate::consensus) write_load: WriteLoadByZone,
    /// The times of entries that this replica compacted as leader while a zone was missing them.
    pub(super) compacted_times: WriteTimes,
    /// The index and term of each log entry in the batch that is being written. Used only to report
    /// to the simulator's checkers when the entries are durable.
    pub(super) unreported_entries: Vec<(u64, u64)>,
    /// Enables a deliberate bug for tests: commits do not wait for other zones.
    pub(super) commit_in_one_zone: BugSwitch,
}

impl MultiZoneState {
    pub(in crate::consensus) fn zone_of(&self, replica: ReplicaId) -> Option<ZoneId> {
        self.node_zones.get(&replica.node()).copied()
    }

    /// Records the entries that the current batch appends to the log, for `report_durable`.
    pub(in crate::consensus) fn record_entries(&mut self, entries: &[Entry]) {
        let positions = entries.iter().map(|entry| (entry.index, entry.term));
        self.unreported_entries.extend(positions);
    }

    /// Reports to the simulator's checkers that the log entries passed to `record_entries` are
    /// durable. Called once their write batch is written.
    pub(in crate::consensus) fn report_durable(&mut self, group: GroupId, out: &mut Outputs) {
        let entries = std::mem::take(&mut self.unreported_entries).into_iter();
        let durable = entries.map(|(index, term)| Observation::Durable { group, index, term });
        out.observations.extend(durable);
    }
}
