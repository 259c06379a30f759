//! How much of the log the two data zones have stored. The results are valid only at the leader.

use meridian_causal::ZoneId;

use crate::consensus::raft_view::RaftView;
use crate::ids::ReplicaId;

/// Returns the voters that are not witnesses, including those that are leaving.
pub(super) fn data_voters(view: RaftView<'_>) -> impl Iterator<Item = ReplicaId> {
    let conf = view.log().conf();
    let voters = conf.voters.iter().chain(&conf.voters_outgoing);
    voters
        .map(|id| ReplicaId(*id))
        .filter(move |voter| !view.is_witness_replica(*voter))
}

/// Returns the index through which both data zones have stored the log.
pub(super) fn stored_in_both_zones(view: RaftView<'_>) -> u64 {
    let stored = data_zones(view).map(|zone| stored_in_zone(view, zone));
    stored.min().unwrap_or(0)
}

/// Returns the data zones that lack a committed entry.
pub(in crate::consensus) fn lagging_data_zones(view: RaftView<'_>) -> Vec<ZoneId> {
    let committed = view.raft.raft_log.committed;
    data_zones(view)
        .filter(|zone| stored_in_zone(view, *zone) < committed)
        .collect()
}

pub(super) fn data_zones(view: RaftView<'_>) -> impl Iterator<Item = ZoneId> {
    let multi_zone = view.multi_zone.into_iter();
    multi_zone.flat_map(|state| state.keyspace_zones.iter().copied())
}

fn stored_in_zone(view: RaftView<'_>, zone: ZoneId) -> u64 {
    let voters = data_voters(view).filter(|voter| view.zone_of(*voter) == Some(zone));
    voters
        .map(|voter| view.matched_index(voter))
        .min()
        .unwrap_or(0)
}
