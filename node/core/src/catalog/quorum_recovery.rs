//! The catalog's record of recoveries from the loss of a quorum (`kv cluster recover`). See
//! `docs/internals/quorum-recovery.md`.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::{Incarnation, VersionVector, ZoneId};
use serde::{Deserialize, Serialize};

use super::{Catalog, Keyspace};
use crate::ids::{GroupId, KeyspaceId, NodeId, ReplicaId};

/// The distance between the first Raft terms of successive recoveries. No group holds this many
/// elections, so the lost nodes cannot reach a term of the recovered cluster.
const TERMS_PER_ROUND: u64 = 1_000_000_000;

/// The identity of a recovery, and the nodes that take part in it. Each of them stores this record
/// before any group is changed, and from then on ignores all other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryFence {
    /// The 1-based number of the recovery. A higher round supersedes an unfinished lower one.
    pub round: u64,
    /// The id of the plan that the operator has accepted.
    pub plan_id: String,
    /// The lost zones, with their names.
    pub lost_zones: BTreeMap<ZoneId, String>,
    /// The nodes that continue with their current stores.
    pub survivors: BTreeSet<NodeId>,
}

/// Returns the Raft term in which the groups of a recovery's `round` resume.
pub(crate) const fn first_term(round: u64) -> u64 {
    round.saturating_mul(TERMS_PER_ROUND)
}

/// A `sync` group that continues from one surviving replica, and accepts no client writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveredGroup {
    /// The replica that becomes the only voter.
    pub replica: ReplicaId,
    /// The round of the recovery that chose the replica.
    pub round: u64,
    /// Whether the group has applied its whole log and resolved its prepared transactions.
    pub is_settled: bool,
}

/// The lasting results of all recoveries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryState {
    /// The latest recovery.
    pub last: Option<RecoveryFence>,
    /// The lost zones whose retirement has not started, because a keyspace still depends on them.
    pub lost_zones: BTreeSet<ZoneId>,
    /// The recovered groups. An alter replaces them with ordinary ones.
    pub groups: BTreeMap<GroupId, RecoveredGroup>,
    /// For each lineage, the last sequence number of each interrupted incarnation that a survivor knew
    /// to be committed. The lost zones may have given the later numbers to other writes than the
    /// survivors did, so no session may depend on them.
    pub final_counters: BTreeMap<KeyspaceId, BTreeMap<Incarnation, u64>>,
    /// An upper bound of the group epochs, and so of the fencing tokens, of the lost nodes.
    pub epoch_floor: u32,
}

impl RecoveryState {
    /// Returns the round of the latest recovery, or 0 if there has been none.
    pub fn round(&self) -> u64 {
        self.last.as_ref().map_or(0, |fence| fence.round)
    }
}

impl Catalog {
    /// Returns whether a `sync` keyspace has lost its quorum, and is read-only until it is altered.
    pub fn is_recovered(&self, keyspace: KeyspaceId) -> bool {
        let mut groups = self.recovery.groups.keys();
        groups.any(|group| group.keyspace == keyspace)
    }

    /// Returns whether a zone is permanently lost, but still listed.
    pub fn is_zone_lost(&self, zone: ZoneId) -> bool {
        self.is_retiring(zone) || self.recovery.lost_zones.contains(&zone)
    }

    /// Returns whether all zones that store a keyspace are permanently lost.
    pub fn has_lost_all_zones(&self, keyspace: &Keyspace) -> bool {
        keyspace
            .policy
            .zones
            .iter()
            .all(|zone| self.is_zone_lost(*zone))
    }

    /// Returns `seen` without the writes to `keyspace` that a recovery may have lost. A session need not
    /// record those that have survived, because every replica of the recovered keyspace has them.
    pub fn without_lost_writes(&self, keyspace: &Keyspace, seen: &VersionVector) -> VersionVector {
        let finals = self.recovery.final_counters.get(&keyspace.lineage);
        let capped = seen.iter().map(|(incarnation, counter)| {
            let last = finals.and_then(|finals| finals.get(&incarnation));
            (incarnation, last.map_or(counter, |last| counter.min(*last)))
        });
        capped.filter(|(_, counter)| *counter > 0).collect()
    }

    /// Returns whether `seen` includes a write to `keyspace` that a recovery may have lost.
    pub(crate) fn includes_lost_write(&self, keyspace: KeyspaceId, seen: &VersionVector) -> bool {
        if self.recovery.final_counters.is_empty() {
            return false;
        }
        let record = self.keyspaces.get(&keyspace);
        let finals = record.and_then(|record| self.recovery.final_counters.get(&record.lineage));
        let mut finals = finals.into_iter().flatten();
        finals.any(|(incarnation, last)| seen.get(*incarnation) > *last)
    }
}
