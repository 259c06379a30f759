//! The catalog's state for alters and mirror promotions, and the progress reports that groups send
//! to the control group.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::{VersionVector, ZoneId};
use serde::{Deserialize, Serialize};

use crate::ids::{GroupId, KeyspaceId, ReplicaId};

/// The progress of an alter that replaces a keyspace with a successor.
///
/// A change to the placement of groups creates a *successor*: a keyspace with its own groups, which
/// receive all data by replication while the old groups continue to serve. The old groups are then
/// sealed, the successor's groups receive the remaining writes, and the name moves to the successor
/// (protocol rule 26).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alter {
    /// The keyspace that takes over.
    pub successor: KeyspaceId,
    /// The successor's groups that have nearly caught up.
    pub filled: BTreeSet<GroupId>,
    /// The catalog revision that ordered the old groups to seal, or 0 if sealing has not started.
    /// It identifies the sealing round, because a round that takes too long is aborted and
    /// restarted.
    pub sealing: u64,
    /// The final version vector of each old group that is sealed and has no open transaction. Any
    /// write that such a group receives later was made earlier by another old group.
    pub final_vectors: BTreeMap<GroupId, VersionVector>,
    /// The successor's groups that have received all writes.
    pub ready: BTreeSet<GroupId>,
    /// Set if the successor is created from a mirror, and therefore opens without the old groups.
    pub promotion: Option<Promotion>,
}

/// The promotion of a mirror to be the home zone, without the cooperation of the old home zone. See
/// `control::promote`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    /// The mirror's zone.
    pub zone: ZoneId,
    /// The generation that becomes the new keyspace. `None` until the zone has reported the
    /// generation and has frozen its mirror at it.
    pub point: Option<PromotionPoint>,
}

/// The generation at which a promoted mirror is frozen, with the zone's information about later
/// writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromotionPoint {
    /// The number of the generation in the zone.
    pub generation: u64,
    /// The id of the cut's view.
    pub view: u64,
    /// The time of the cut, by the wall clock of the old home zone.
    pub cut_ms: u64,
    /// The time of the old home zone's last response, by the wall clock of the mirror's zone. The
    /// old home zone may have acknowledged writes at least until then. 0 if it has not responded
    /// since the zone's node started.
    pub last_contact_ms: u64,
    /// The time at which the zone froze its mirror at this generation, by its own wall clock.
    pub stopped_ms: u64,
    /// The number of changed keys that the zone had received of a later, incomplete cut. These
    /// writes are known to be missing.
    pub missing_keys: u64,
}

/// The known information about acknowledged writes that a promoted mirror was missing, and the
/// status of their recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Divergence {
    /// The former home zone.
    pub old_home: ZoneId,
    /// The generation that the mirror had.
    pub point: PromotionPoint,
    /// Whether the missing writes have been recovered.
    pub recovery: RecoveryStatus,
}

/// The status of recovering the last writes of a deposed home zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryStatus {
    /// Some writes have not been recovered yet.
    Pending,
    /// All writes have been recovered.
    Complete,
    /// The recovery was abandoned. Writes that had not been recovered are lost.
    Abandoned,
}

/// The progress of a mirror's move to other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorStep {
    /// The target nodes have the generation that the zone serves.
    Filled,
    /// The target nodes still have that generation, and the zone will serve no newer one until they
    /// take over.
    HandedOver,
    /// The target nodes no longer have the generation that the zone serves.
    Behind,
}

/// A report from a group to the control group: on its progress in an alter, its recovery from data
/// loss, its members, its leases or a zone's retirement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlterReport {
    /// A group of the successor has nearly caught up.
    Filled,
    /// An old group has made its last write.
    Final {
        /// The sealing round, as in [`Alter::sealing`]. A report for another round is ignored,
        /// because the group may have written again since.
        round: u64,
        /// All writes that the group has received, including its own last write.
        received: VersionVector,
    },
    /// A group of the successor has received all writes.
    Ready {
        /// The sealing round.
        round: u64,
    },
    /// The former home zone now mirrors the successor, so the data of the old groups is no longer
    /// needed. Sent for the group of the successor's first shard.
    Mirrored,
    /// A mirror that is being promoted is frozen and has no write in progress. The zone's mirror
    /// coordinator sends this report on behalf of a group of the successor.
    MirrorFrozen(PromotionPoint),
    /// The zone that is being promoted has no generation of the keyspace, and will not get one
    /// during the promotion. Sent in the same way as `MirrorFrozen`.
    MirrorEmpty,
    /// A group that was recreated after losing its disk has recovered the data of another zone.
    Rebuilt,
    /// According to its own log, a group that is being reconfigured has these voters and no other
    /// members.
    Settled {
        /// The group's voters.
        voters: Vec<ReplicaId>,
        /// The catalog revision that set these voters as the target. A report for an earlier
        /// revision does not account for members that were added since.
        revision: u64,
    },
    /// The progress of a mirror's move. The mirror coordinator sends this report on behalf of the
    /// first shard's group.
    Mirror {
        /// The mirror's zone.
        zone: ZoneId,
        /// The round of the move, as in [`MirrorMove::round`](super::mirrors::MirrorMove::round).
        round: u64,
        /// The step that the move has reached.
        step: MirrorStep,
    },
    /// A replica has no data and is not a member according to any log. The leader of the control
    /// group handles this report and never logs it.
    Empty {
        /// The replica.
        replica: ReplicaId,
        /// The catalog revision on which the report is based.
        revision: u64,
    },
    /// A change to the catalog's state for lease grace periods.
    Leases(LeaseReport),
    /// The group has completed the current stage of a zone's retirement. The leader of the control
    /// group collects these reports, and logs one entry for each reporting zone.
    Retired {
        /// The zone that is being retired.
        zone: ZoneId,
        /// The catalog revision at which the stage started.
        since: u64,
    },
}

/// A group's report that updates [`LeaseGrace`](super::lease_grace::LeaseGrace).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseReport {
    /// A client has requested the first lease in the group's keyspace.
    FirstRequested,
    /// All leases whose records the group lost have expired.
    GraceEnded,
}
