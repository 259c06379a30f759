//! The catalog's state for keyspace alters (changes of the replication policy) and mirror
//! promotions, and the progress reports that Raft groups send to the control group.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::{VersionVector, ZoneId};
use serde::{Deserialize, Serialize};

use super::zone_copies::RetainedReport;
use crate::ids::{GroupId, KeyspaceId, ReplicaId};

/// The progress of an alter that replaces a keyspace with a successor.
///
/// A change to the placement of groups creates a *successor*: a keyspace with its own groups, which
/// receive all data by replication while the old groups continue to serve. The old groups are then
/// *sealed*, which stops their writes, the successor's groups receive the remaining writes, and the
/// name moves to the successor (protocol rule 26).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceReplacement {
    /// The keyspace that takes over.
    pub successor: KeyspaceId,
    /// The groups of the new keyspace that have nearly caught up with the old keyspace.
    pub filled: BTreeSet<GroupId>,
    /// The catalog revision that ordered the old groups to seal (to stop accepting writes), or 0 if
    /// sealing has not started. It identifies the sealing round, because a round that takes too
    /// long is aborted and restarted.
    pub sealing: u64,
    /// The final version vector of each group of the old keyspace that has stopped accepting writes
    /// and has no open transaction. Any write that such a group receives later was made earlier by
    /// another old group.
    pub final_vectors: BTreeMap<GroupId, VersionVector>,
    /// The groups of the new keyspace that have received all writes of the old keyspace.
    pub ready: BTreeSet<GroupId>,
    /// Set if the new keyspace is created by promoting a mirror, and therefore opens without
    /// waiting for the groups of the old keyspace.
    pub promotion: Option<MirrorPromotion>,
}

/// The promotion of a mirror to be the home zone, without the cooperation of the old home zone. See
/// `control::promote`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorPromotion {
    /// The mirror's zone.
    pub zone: ZoneId,
    /// The mirror's snapshot copy that becomes the new keyspace. `None` until the zone has frozen
    /// its mirror and has reported that copy.
    pub point: Option<PromotionPoint>,
}

/// The generation at which a promoted mirror is frozen, with the zone's information about later
/// writes in the old home zone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromotionPoint {
    /// The number of the frozen snapshot copy in the mirror's zone.
    pub generation: u64,
    /// The id of the old home zone's snapshot that the mirror copied.
    pub view: u64,
    /// The time at which the mirrored snapshot was taken, by the wall clock of the old home zone.
    pub cut_ms: u64,
    /// The time of the old home zone's last response, by the wall clock of the mirror's zone. The
    /// old home zone may have acknowledged writes at least until then. 0 if it has not responded
    /// since the zone's node started.
    pub last_contact_ms: u64,
    /// The time at which the zone froze its mirror for the promotion, by its own wall clock.
    pub stopped_ms: u64,
    /// The number of changed keys that the zone had received of a later snapshot, which it did not
    /// finish copying. These writes are known to be missing.
    pub missing_keys: u64,
}

/// The known information about acknowledged writes that a promoted mirror was missing, and the
/// status of their recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromotionDivergence {
    /// The former home zone.
    pub old_home: ZoneId,
    /// The snapshot copy that the mirror had when it was promoted.
    pub point: PromotionPoint,
    /// Whether the missing writes have been recovered.
    pub recovery: WriteRecoveryStatus,
}

/// The status of recovering the last writes of a former home zone, after a mirror was promoted in
/// its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteRecoveryStatus {
    /// Some writes have not been recovered yet.
    Pending,
    /// All writes have been recovered.
    Complete,
    /// The recovery was abandoned. Writes that had not been recovered are lost.
    Abandoned,
}

/// The progress of a mirror's move to other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorMoveStep {
    /// The target nodes have the snapshot that the mirror zone serves.
    Filled,
    /// The target nodes still have the snapshot that the mirror zone serves, and the zone will
    /// serve no newer one until they take over.
    HandedOver,
    /// The target nodes no longer have the snapshot that the mirror zone serves.
    Behind,
}

/// A report from a Raft group to the control group, which stores the cluster's metadata: on its
/// progress in a keyspace alter, its recovery from data loss, its members, its leases or a zone's
/// retirement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupReport {
    /// During a keyspace alter, a new group has nearly caught up with the groups that it replaces.
    NearlyCaughtUp,
    /// During a keyspace alter, a group that is being replaced has made its last write.
    LastWriteMade {
        /// Identifies the attempt to stop the writes of the old groups, as in
        /// [`KeyspaceReplacement::sealing`]. A report for another attempt is ignored, because the
        /// group may have written again since.
        round: u64,
        /// All writes that the group has received, including its own last write.
        received: VersionVector,
    },
    /// During a keyspace alter, a new group has received all writes of the groups that it replaces.
    Ready {
        /// Identifies the attempt to stop the writes of the old groups, to which this report
        /// belongs.
        round: u64,
    },
    /// The former home zone now mirrors the keyspace that replaced its own, so the data of the old
    /// groups is no longer needed. Sent for the group of the new keyspace's first shard.
    Mirrored,
    /// A mirror that is being promoted is frozen and has no write in progress. The node that
    /// coordinates the zone's mirror sends this report on behalf of a group of the new keyspace.
    MirrorFrozen(PromotionPoint),
    /// The zone that is being promoted has no snapshot copy of the keyspace, and will not get one
    /// during the promotion. Sent in the same way as `MirrorFrozen`.
    MirrorEmpty,
    /// A group that was recreated after losing its disk has recovered the data of another zone.
    Rebuilt,
    /// According to its own log, a group that is being reconfigured has these voters and no other
    /// members.
    MembersSettled {
        /// The group's voters.
        voters: Vec<ReplicaId>,
        /// The catalog revision that set these voters as the target. A report for an earlier
        /// revision does not account for members that were added since.
        revision: u64,
    },
    /// The progress of a mirror's move to other nodes. The node that coordinates the zone's mirror
    /// sends this report on behalf of the first shard's group.
    MirrorMove {
        /// The mirror's zone.
        zone: ZoneId,
        /// Identifies the attempt to move the mirror, as in
        /// [`MirrorMove::round`](super::mirror_placement::MirrorMove::round).
        round: u64,
        /// The step that the move has reached.
        step: MirrorMoveStep,
    },
    /// A replica has no data and is not a member according to any log. The leader of the control
    /// group handles this report and never logs it.
    EmptyReplica {
        /// The replica.
        replica: ReplicaId,
        /// The catalog revision on which the report is based.
        revision: u64,
    },
    /// A report that affects whether a group that lost its lease records must wait before it grants
    /// leases.
    Leases(LeaseGraceReport),
    /// The group has completed the current stage of a zone's retirement. The leader of the control
    /// group collects these reports, and logs one entry for each reporting zone.
    RetirementStageDone {
        /// The zone that is being retired.
        zone: ZoneId,
        /// The catalog revision at which the completed retirement stage started.
        since: u64,
    },
    /// A `sync` group has resumed after the loss of its quorum, and has no unresolved transaction.
    Recovered {
        /// The round of the recovery.
        round: u64,
    },
    /// During an alter, a new `sync` group has nearly caught up, but waits for its replicas in zones
    /// that are reachable.
    LaggingZones(BTreeSet<ZoneId>),
    /// The progress of a group's replicas and mirrors after its keyspace has opened.
    Copied {
        /// The log index from which a replica has the data with which the group was filled.
        index: u64,
        /// The zones whose copy of the shard has become complete.
        zones: BTreeSet<ZoneId>,
    },
    /// The retained shards of one core. Sent on behalf of the first group of the keyspace that needs
    /// a fallback.
    Retained(RetainedReport),
}

/// A group's report that updates [`LeaseGraceState`](super::lease_grace_period::LeaseGraceState),
/// the record of which groups must wait for lost leases to expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseGraceReport {
    /// A client has requested the first lease in the group's keyspace.
    FirstRequested,
    /// All leases whose records the group lost have expired.
    GraceEnded,
}
