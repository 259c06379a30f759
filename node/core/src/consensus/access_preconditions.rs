//! Checks whether this replica's state allows a read, a write or a lease request.
//! [`Group::reject_reason`] applies the same checks in the same order to client requests, this
//! shard's part of multi-shard reads and transactions, requests from other zones, and the
//! availability that `kv status` reports.
//!
//! Routing to the leader and argument validation are in `requests`, and write throttling is in
//! `leader::lag_throttle`. An operation that passed these checks before the group was sealed
//! (stopped accepting writes because its keyspace is being altered) is rejected when it is applied
//! (`shard`).
//!
//! Invariant: a reason that rejects linearizable reads also rejects new writes.

use az::SaturatingAs;

use super::Group;
use crate::consensus::witness::lagging_data_zones;
use crate::error::Error;
use crate::ids::ReplicaId;
use crate::node_context::NodeContext;

/// The kind of access that a request needs from a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessKind {
    /// A read of the local replica's current state, which may be stale.
    LocalRead,
    /// A read that must include every acknowledged write: a linearizable read, the opening of a
    /// point-in-time view, or a check of how stale a replica is.
    LinearizableRead,
    /// A write or a transaction.
    Write {
        /// Whether the write stores data, and so needs free disk space.
        needs_space: bool,
        /// Whether the outcome depends on the data that is already stored.
        depends_on_prior_state: bool,
    },
    /// A request to acquire a lease. A Raft quorum is enough to grant it, even if the keyspace
    /// makes writes wait for all zones.
    Lease,
    /// A check for status reports: predicts the result of a client's put, whichever replica leads
    /// the group.
    StatusProbe {
        /// Whether other zones lag more than the keyspace allows. Real writes are throttled before
        /// they reach these checks.
        throttled: bool,
    },
}

/// The reason why a group's current state does not allow a read, a write or a lease request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RejectReason {
    /// The group is missing writes that were acknowledged before its disk was lost.
    DiskLost,
    /// The group lost its disk and has not yet logged which operations it may have forgotten, so it
    /// could execute a retried operation twice.
    LossMarkerPending,
    /// The group has lost its quorum, and continues from one replica until its keyspace is altered.
    QuorumLost,
    /// The group has stopped serving because an alter is replacing its keyspace. The replacement
    /// keyspace may already be accepting writes elsewhere.
    Sealed,
    /// The group's store was rolled back to an old copy, for example by restoring a disk image.
    Quarantined,
    /// Leadership is about to be transferred to another voter.
    LeaderTransfer,
    /// Other zones lag more than the keyspace allows.
    Throttled,
    /// Too few replicas have free disk space.
    DiskFull,
    /// Writes must reach all zones, and some zones are unreachable.
    ZonesUnreachable,
    /// The witness cannot store more entries for the data zone that lags.
    WitnessLogFull,
}

/// The order in which the reasons to reject a request are checked. Reasons that reject the most
/// kinds of access come first. Among the reasons that reject only writes, transient ones come
/// first. A client that retries therefore receives a persistent reason once it is the only one
/// left.
const CHECK_ORDER: [RejectReason; 10] = [
    RejectReason::DiskLost,
    RejectReason::LossMarkerPending,
    RejectReason::QuorumLost,
    RejectReason::Sealed,
    RejectReason::Quarantined,
    RejectReason::LeaderTransfer,
    RejectReason::Throttled,
    RejectReason::DiskFull,
    RejectReason::ZonesUnreachable,
    RejectReason::WitnessLogFull,
];

impl AccessKind {
    /// Whether this kind of access can be rejected for `reason`. For example, a full disk rejects
    /// writes but not reads.
    const fn is_subject_to(self, reason: RejectReason) -> bool {
        let is_write = !matches!(self, Self::LocalRead | Self::LinearizableRead);
        let is_probe = matches!(self, Self::StatusProbe { .. });
        match reason {
            RejectReason::DiskLost => !matches!(
                self,
                Self::Write {
                    depends_on_prior_state: false,
                    ..
                }
            ),
            RejectReason::Sealed | RejectReason::QuorumLost | RejectReason::Quarantined => {
                !matches!(self, Self::LocalRead)
            }
            RejectReason::LossMarkerPending
            | RejectReason::WitnessLogFull
            | RejectReason::DiskFull => is_write,
            // A transfer is not reported as an outage, because a client that retries reaches the
            // new leader.
            RejectReason::LeaderTransfer => is_write && !is_probe,
            RejectReason::Throttled => is_probe,
            RejectReason::ZonesUnreachable => is_write && !matches!(self, Self::Lease),
        }
    }

    const fn needs_space(self) -> bool {
        match self {
            Self::LocalRead | Self::LinearizableRead => false,
            Self::Write { needs_space, .. } => needs_space,
            Self::Lease | Self::StatusProbe { .. } => true,
        }
    }
}

impl Group {
    /// Returns the first reason why this replica must reject `access`, or `None` if the access is
    /// allowed.
    pub(crate) fn reject_reason(&self, access: AccessKind) -> Option<RejectReason> {
        let mut applicable = CHECK_ORDER
            .into_iter()
            .filter(|reason| access.is_subject_to(*reason));
        applicable.find(|reason| match reason {
            RejectReason::DiskLost => self.disk_lost,
            RejectReason::LossMarkerPending => self.is_loss_marker_pending(),
            RejectReason::QuorumLost => self.is_recovered,
            RejectReason::WitnessLogFull => self.witness.blocks_writes(self.view()),
            RejectReason::Sealed => self.is_sealed(),
            RejectReason::Quarantined => self.is_quarantined(),
            RejectReason::LeaderTransfer => self.transfer_target().is_some(),
            RejectReason::Throttled => access == AccessKind::StatusProbe { throttled: true },
            RejectReason::DiskFull => !self.has_disk_space(access.needs_space()),
            RejectReason::ZonesUnreachable => self.zones_blocking_writes().is_some(),
        })
    }

    /// Checks `access` like `reject_reason`, and converts a rejection to the error that the client
    /// receives.
    pub(crate) fn check_preconditions(
        &self,
        node: &NodeContext,
        access: AccessKind,
    ) -> Result<(), Error> {
        Err(match self.reject_reason(access) {
            None => return Ok(()),
            Some(RejectReason::DiskLost | RejectReason::LossMarkerPending) => Error::DiskLost,
            Some(RejectReason::Sealed) => Error::KeyspaceMoving,
            Some(RejectReason::Quarantined) => Error::Quarantined,
            Some(RejectReason::LeaderTransfer) => Error::NotLeader {
                leader: self.transfer_target().map(ReplicaId::node),
            },
            // Only status probes get this reason, so no client uses the retry delay.
            Some(RejectReason::Throttled) => Error::RateLimited {
                retry_after_ms: 0,
                lag_ms: 0,
            },
            Some(RejectReason::DiskFull) => Error::DiskFull,
            Some(RejectReason::QuorumLost) => Error::NoQuorum,
            Some(RejectReason::ZonesUnreachable | RejectReason::WitnessLogFull) => {
                node.zones_short_error(self)
            }
        })
    }
}

impl NodeContext {
    fn zones_short_error(&self, group: &Group) -> Error {
        let missing = group
            .zones_blocking_writes()
            .unwrap_or_else(|| lagging_data_zones(group.view()));
        let keyspace = self.catalog.keyspaces.get(&group.id.keyspace);
        let zones = keyspace.map_or(&[][..], |keyspace| &keyspace.policy.zones);
        let reachable = zones.iter().filter(|zone| !missing.contains(zone));
        Error::ZonesShort {
            zones: reachable.copied().collect(),
            need: zones.len().saturating_as::<u16>(),
        }
    }
}
