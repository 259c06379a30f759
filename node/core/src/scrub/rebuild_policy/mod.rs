//! Decides whether a node may discard its store and refill it from other nodes.
//!
//! Invariant: a store is discarded only if every write that its node has acknowledged is also on
//! another node, and only one node rebuilds at a time.
//!
//! In a group with several voters, every acknowledged write is on a majority, so it is enough that
//! all other replicas are complete. A group's only voter must also stop serving, and wait until
//! another zone has its writes ([`is_handed_over`]).

use std::collections::BTreeMap;

use meridian_storage::Read;

use crate::api::replica_health::{ReplicaHealth, expected_groups};
use crate::api::request::ZoneLag;
use crate::catalog::{Catalog, GroupRecord, Keyspace, Mode};
use crate::error::Error;
use crate::ids::{GroupId, NodeId};
use crate::limits::REBUILD_INTERVAL_MS_MIN;
use crate::store::keys::has_transaction_records;

/// The reason for rebuilding a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RebuildCause {
    /// The node has found damage, and keeps running.
    Damage,
    /// The node keeps running with damage that it could not repair in place, such as that of a table, or
    /// of a log entry that the other replicas have compacted.
    LastingDamage,
    /// The damage has stopped the node once. It now runs without compactions.
    FatalDamage,
    /// The node cannot run from its store at all.
    UnusableStore,
    /// An operator has requested the rebuild.
    Operator,
}

impl RebuildCause {
    /// Returns the cause that applies once the node has had time to repair its values in place.
    #[must_use]
    pub const fn when_overdue(self, is_overdue: bool) -> Self {
        if is_overdue && matches!(self, Self::Damage) {
            Self::LastingDamage
        } else {
            self
        }
    }
}

/// One node's report on its replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeReport {
    /// The state of the groups that the node leads, and of its mirrors.
    pub health: ReplicaHealth,
    /// Whether the node has found damage in its own store.
    pub is_damaged: bool,
}

/// The reports of the nodes that have responded.
pub type NodeReports = BTreeMap<NodeId, NodeReport>;

/// The reason why a node may not be rebuilt now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RebuildObstacle {
    /// No other node can supply the data of this keyspace.
    #[error(
        "no other node can restore keyspace {0}; overwrite the damaged keys, promote a mirror, or restore a backup"
    )]
    OnlyCopy(String),
    /// The control group would lose its quorum.
    #[error(
        "the cluster metadata would have no quorum without this node; add a node or a witness first"
    )]
    NeededForQuorum,
    /// A rebuild makes the zone's shards unavailable, so an operator must decide.
    #[error(
        "the node has its zone's only replica of some shards, which are unavailable during a rebuild; to start it: kv node rebuild {0}"
    )]
    NeedsOperator(String),
    /// The node may have writes that no other zone has, and cannot send them.
    #[error(
        "the node has its zone's only replica of some shards, and may have writes that no other zone has"
    )]
    UnreplicatedWrites,
    /// The disk is probably failing.
    #[error(
        "the node was rebuilt less than a week ago, so its disk may be failing; replace the disk, or run: kv node rebuild {0}"
    )]
    RebuiltRecently(String),
    /// Another node is being rebuilt.
    #[error("node {0} is being rebuilt")]
    OtherRebuild(String),
    /// Every other replica of one of this keyspace's shards is on a damaged node.
    #[error("all other replicas of a shard of keyspace {0} are on nodes that are damaged too")]
    NoIntactSource(String),
    /// The keyspace has two copies, and the other one may have damage that no scrub has found yet.
    #[error(
        "keyspace {0} has only one other copy, so the node first tries to repair its damaged values in place"
    )]
    SingleSource(String),
    /// The node is running, so the unusable store is not its current one.
    #[error("a node with this name is running")]
    StillRunning,
    /// A node has not reported on its replicas.
    #[error("node {0} is unreachable, or does not have the latest cluster metadata")]
    Unreported(String),
    /// A node has incomplete replicas.
    #[error("node {0} has incomplete replicas")]
    Incomplete(String),
    /// Replicas are moving, a keyspace is being altered, or a shard has no leader.
    #[error(
        "replicas are being moved or recovered, a keyspace is being altered, or a shard has no leader"
    )]
    Unsettled,
}

impl RebuildObstacle {
    /// Returns whether the obstacle may end within seconds, without an operator.
    pub const fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::OtherRebuild(_)
                | Self::StillRunning
                | Self::Unreported(_)
                | Self::Incomplete(_)
                | Self::Unsettled
        )
    }

    /// Returns whether the node should repair its values from other replicas, given that its rebuild
    /// has been blocked for longer than usual if `is_overdue` is set. The damage itself can keep other
    /// replicas incomplete, so such an obstacle may never end otherwise.
    pub const fn calls_for_value_repair(&self, is_overdue: bool) -> bool {
        matches!(self, Self::NoIntactSource(_) | Self::SingleSource(_))
            || is_overdue && self.is_transient()
    }
}

fn name_of(catalog: &Catalog, node: NodeId) -> String {
    let record = catalog.nodes.get(&node);
    record.map_or_else(|| node.to_string(), |record| record.name.clone())
}

fn groups_on(catalog: &Catalog, node: NodeId) -> impl Iterator<Item = (&Keyspace, &GroupRecord)> {
    let groups = catalog.keyspaces.values().flat_map(|keyspace| {
        let groups = keyspace.groups.iter();
        groups.map(move |group| (keyspace, group))
    });
    groups.filter(move |(_, group)| group.voters.iter().any(|voter| voter.node() == node))
}

/// Returns the groups whose only voter is on `node`.
pub fn sole_groups(catalog: &Catalog, node: NodeId) -> Vec<GroupId> {
    let sole = groups_on(catalog, node).filter(|(_, group)| group.voters.len() == 1);
    sole.map(|(_, group)| group.id).collect()
}

/// Checks whether `node` may be rebuilt, as of the revision of `catalog`. `now_ms` is the cluster time.
pub fn check_rebuild(
    catalog: &Catalog,
    node: NodeId,
    cause: RebuildCause,
    reports: &NodeReports,
    now_ms: u64,
) -> Result<(), RebuildObstacle> {
    check_sources(catalog, node, cause, reports)?;
    let name = || name_of(catalog, node);
    let rebuilds = &catalog.rebuilds;
    let is_recent = |last_ms: &u64| now_ms.saturating_sub(*last_ms) < REBUILD_INTERVAL_MS_MIN;
    if cause != RebuildCause::Operator && rebuilds.last_ms.get(&node).is_some_and(is_recent) {
        return Err(RebuildObstacle::RebuiltRecently(name()));
    }
    if let Some(other) = catalog.rebuilding_node().filter(|other| *other != node) {
        return Err(RebuildObstacle::OtherRebuild(name_of(catalog, other)));
    }
    if cause == RebuildCause::UnusableStore && reports.contains_key(&node) {
        return Err(RebuildObstacle::StillRunning);
    }
    check_complete(catalog, Some(node), reports)
}

/// Checks that every group of `node` can be refilled from an intact replica.
fn check_sources(
    catalog: &Catalog,
    node: NodeId,
    cause: RebuildCause,
    reports: &NodeReports,
) -> Result<(), RebuildObstacle> {
    let is_intact = |other: NodeId| reports.get(&other).is_none_or(|report| !report.is_damaged);
    for (keyspace, group) in groups_on(catalog, node) {
        let is_sole = group.voters.len() == 1;
        // A sole voter is refilled from the other zones, and any other voter from its own group.
        let is_source = |other: &&GroupRecord| (other.id == group.id) != is_sole;
        let sources = keyspace.groups_of(group.id.shard).filter(is_source);
        let voters = sources.flat_map(|source| catalog.data_nodes(source));
        let others: Vec<NodeId> = voters.filter(|other| *other != node).collect();
        if others.is_empty() || is_sole && keyspace.policy.mode != Mode::Async {
            return Err(RebuildObstacle::OnlyCopy(keyspace.name.clone()));
        }
        if cause == RebuildCause::Damage && keyspace.policy.witness.is_some() && others.len() == 1 {
            return Err(RebuildObstacle::SingleSource(keyspace.name.clone()));
        }
        if !others.into_iter().any(is_intact) {
            return Err(RebuildObstacle::NoIntactSource(keyspace.name.clone()));
        }
    }
    let voters = &catalog.control_voters;
    if voters.iter().filter(|voter| voter.node() != node).count() <= voters.len() / 2 {
        return Err(RebuildObstacle::NeededForQuorum);
    }
    match cause {
        _ if sole_groups(catalog, node).is_empty() => Ok(()),
        RebuildCause::Damage | RebuildCause::LastingDamage => {
            Err(RebuildObstacle::NeedsOperator(name_of(catalog, node)))
        }
        RebuildCause::UnusableStore => Err(RebuildObstacle::UnreplicatedWrites),
        RebuildCause::FatalDamage | RebuildCause::Operator => Ok(()),
    }
}

/// Checks that every group has a leader, and that all replicas are complete, except those on `except`.
/// A dead node that has no replicas left is ignored.
pub fn check_complete(
    catalog: &Catalog,
    except: Option<NodeId>,
    reports: &NodeReports,
) -> Result<(), RebuildObstacle> {
    let is_current = |report: &&NodeReport| report.health.revision == catalog.revision;
    let current = || {
        reports
            .values()
            .filter(is_current)
            .map(|report| &report.health)
    };
    for (node, record) in &catalog.nodes {
        let is_needed =
            Some(*node) != except && !record.is_pending_join() && !catalog.is_replaced(*node);
        if is_needed && !reports.get(node).as_ref().is_some_and(is_current) {
            return Err(RebuildObstacle::Unreported(record.name.clone()));
        }
    }
    let mut missing = current().flat_map(|health| health.missing.keys());
    if let Some((_, node)) = missing.find(|(_, node)| Some(*node) != except) {
        return Err(RebuildObstacle::Incomplete(name_of(catalog, *node)));
    }
    let is_settled = |keyspace: &Keyspace| {
        keyspace.alter.is_none()
            && keyspace.predecessor.is_none()
            && keyspace.groups.iter().all(|group| !group.disk_lost)
    };
    let led: usize = current().map(|health| health.led).sum();
    let is_complete = led == expected_groups(catalog)
        && current().all(|health| health.fragile == 0)
        && catalog.pending_moves() == 0
        && catalog.keyspaces.values().all(is_settled);
    is_complete.then_some(()).ok_or(RebuildObstacle::Unsettled)
}

/// Returns whether another zone has every write of `group`, whose only voter is on this node and has
/// stopped serving. `view` must have been opened before `lags` were queried.
///
/// A transaction is acknowledged before all its parts are applied, so none may be in progress.
pub fn is_handed_over(view: &dyn Read, group: GroupId, lags: &[ZoneLag]) -> Result<bool, Error> {
    Ok(!has_transaction_records(view, group.into())? && lags.iter().any(|lag| lag.entries == 0))
}

#[cfg(test)]
mod tests;
