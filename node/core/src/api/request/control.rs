//! The requests that the control group, which stores the cluster's metadata, serves.

use meridian_causal::Incarnation;

use super::keyspace::KeyspaceChange;
use super::wan_change::WanChange;
use crate::api::node_requests::NodeRequest;
use crate::api::users::UsersRequest;
use crate::catalog::GroupReport;
use crate::catalog::leader_layout::LeaderChange;
use crate::catalog::quotas::QuotaChange;
use crate::ids::{GroupId, KeyspaceId};

/// A request to change the cluster's metadata.
#[derive(Clone, Debug, PartialEq)]
pub enum ControlRequest {
    /// Creates or alters a keyspace, changes its settings, or both.
    Keyspace(Box<KeyspaceChange>),
    /// Deletes a keyspace and all its data.
    KeyspaceDelete {
        /// The keyspace's name.
        name: String,
    },
    /// Finishes a restore, which gives the keyspace its name, or aborts the restore.
    RestoreEnd {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// Whether to abort the restore and delete the keyspace.
        abort: bool,
    },
    /// Adds, changes, drains or removes a node or a zone.
    Nodes(Box<NodeRequest>),
    /// Changes users or roles.
    Users(Box<UsersRequest>),
    /// Changes regions or a bandwidth cap.
    Wan(WanChange),
    /// Sets or removes a size quota or a rate limit.
    SetQuota(QuotaChange),
    /// Changes what determines whether leaders are gathered or spread.
    Leaders(LeaderChange),
    /// Raises the cluster's feature level to that of the new release, which every node must run
    /// from now on.
    UpgradeFinish,
    /// A Raft group's progress report, for example while a keyspace is altered. Sent only between
    /// cores.
    GroupReport {
        /// The reporting group.
        group: GroupId,
        /// The report.
        report: GroupReport,
        /// Whether a node that does not lead the control group has already forwarded the request.
        forwarded: bool,
    },
    /// Requests a new incarnation for a group that has quarantined itself because its store was
    /// rolled back. Sent only between cores.
    Reincarnate {
        /// The group.
        group: GroupId,
        /// The group's current writer id, which is to be replaced. The request has no effect if the
        /// catalog already has a different one.
        incarnation: Incarnation,
        /// Whether a node that does not lead the control group has already forwarded the request.
        forwarded: bool,
    },
}
