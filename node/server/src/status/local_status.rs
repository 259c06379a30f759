//! Combines the parts of this node's state into the condition that it reports to its cores and peers,
//! and into the fault that it reports to clients.

use std::sync::Arc;

use meridian_core::api::node_condition::NodeCondition;
use tokio::sync::watch;

use super::disk_latency::DiskLatency;
use super::disk_space::DiskSpace;
use super::floor::FloorStatus;
use super::health::{NodeFault, NodeHealth};
use super::lifecycle::Lifecycle;
use super::rebuild::RebuildState;
use super::scrub::ScrubTracker;
use super::store::StoreStatus;
use crate::cluster::ClusterState;
use crate::config::NodeConfig;

/// Everything that decides whether this node can serve and lead.
#[derive(Debug)]
pub struct LocalStatus {
    /// The progress of startup and shutdown.
    pub lifecycle: Lifecycle,
    /// Whether the cluster is too old for this release.
    pub floor: FloorStatus,
    /// Whether the store is valid and intact.
    pub store: StoreStatus,
    /// The progress of a rebuild from peers.
    pub rebuild: RebuildState,
    pub(crate) scrub: ScrubTracker,
    pub(crate) disk_space: DiskSpace,
    pub(crate) disk_latency: DiskLatency,
    health: watch::Sender<Arc<NodeHealth>>,
    cluster: Arc<ClusterState>,
}

impl LocalStatus {
    /// Loads the states of the scrub and of a rebuild from the data directory.
    pub fn load(config: &NodeConfig, cluster: &Arc<ClusterState>) -> Self {
        let now_ms = cluster.clock.now().wall_ms;
        Self {
            lifecycle: Lifecycle::default(),
            store: StoreStatus::new(config),
            scrub: ScrubTracker::load(&config.data, config.scrub.interval_ms, now_ms),
            rebuild: RebuildState::load(&config.data),
            disk_space: DiskSpace::default(),
            disk_latency: DiskLatency::default(),
            floor: FloorStatus::default(),
            health: watch::Sender::default(),
            cluster: Arc::clone(cluster),
        }
    }

    /// Returns whether clients should see this node as a member of the cluster: it has received the
    /// cluster metadata up to its own admission, and is no longer bootstrapping from an empty store.
    pub(crate) fn is_member(&self) -> bool {
        !self.lifecycle.is_bootstrapping() && self.cluster.has_joined()
    }

    /// Returns whether this node is healthy, short of disk space, stopping or damaged. The result
    /// is reported to its own core threads and to its peers.
    pub(crate) fn condition(&self) -> NodeCondition {
        if self.lifecycle.is_stopping() {
            return NodeCondition::Stopping;
        }
        // Low disk space takes precedence over damage, because the cores reject writes based on it.
        // It also makes the node ineligible to lead.
        let disk = self.disk_space.condition();
        let accepts_puts = matches!(disk, NodeCondition::Healthy | NodeCondition::DiskTight);
        if accepts_puts && (self.is_damaged() || self.rebuild.is_requested()) {
            NodeCondition::Damaged
        } else if disk == NodeCondition::Healthy && self.responds_slowly() {
            NodeCondition::Slow
        } else {
            disk
        }
    }

    fn responds_slowly(&self) -> bool {
        self.disk_latency.is_slow()
            || self.disk_latency.is_stalled()
            || self.health().fault == Some(NodeFault::CutOff)
    }

    /// Returns whether this node has found damaged data in its store, or a replica that differs from both others.
    pub(crate) fn is_damaged(&self) -> bool {
        self.store.damaged_records() > 0
            || self.rebuild.has_damage()
            || self
                .scrub
                .is_outvoted(&self.cluster.catalog(), self.cluster.local.id)
    }

    /// Returns the state of this node's scrub and rebuild.
    pub(crate) fn scrub_status(&self) -> meridian_proto::admin::v1::ScrubStatus {
        let catalog = self.cluster.catalog();
        let mut status = self.scrub.status(
            &catalog,
            self.cluster.local.id,
            self.cluster.clock.now().wall_ms,
        );
        status.rebuilt_ms = catalog
            .rebuilds
            .last_ms
            .get(&self.cluster.local.id)
            .copied()
            .unwrap_or(0);
        status.rebuilding = catalog.rebuilding_node() == Some(self.cluster.local.id);
        self.rebuild.complete_status(status)
    }

    pub(crate) fn set_health(&self, health: NodeHealth) {
        self.health.send_replace(Arc::new(health));
    }

    /// Returns the result of the latest health check.
    pub(crate) fn health(&self) -> Arc<NodeHealth> {
        Arc::clone(&self.health.borrow())
    }

    /// Returns why this node should get no requests at all, if there is a reason.
    pub fn fault(&self) -> Option<NodeFault> {
        if self.lifecycle.is_draining() || self.store.failure().is_some() {
            Some(NodeFault::Stopping)
        } else if !self.is_member() || self.floor.wait_reason().is_some() {
            Some(NodeFault::NotAdmitted)
        } else if self.store.invalid_reason().is_some() {
            Some(NodeFault::InvalidStore)
        } else {
            self.health().fault
        }
    }
}
