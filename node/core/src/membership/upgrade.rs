//! Decides when to raise the cluster's feature level, based on which nodes are connected, which
//! levels they support, and how long all of them have been upgraded.
//!
//! This state is neither durable nor replicated. The control group's leader relies on the version
//! announcements from its own links, and only the log entry that it proposes takes effect.

use std::collections::BTreeMap;

use crate::catalog::Catalog;
use crate::catalog::feature_level::{FeatureLevel, VersionAnnouncement};
use crate::control::ControlOp;
use crate::error::Error;
use crate::ids::NodeId;
use crate::membership::{Membership, grant_policy};
use crate::node_context::NodeContext;
use crate::time::Now;

/// This node's knowledge of the releases that the cluster's nodes run.
#[derive(Debug, Default)]
pub(crate) struct UpgradeTracker {
    /// The version information that each currently connected node has announced.
    announcements: BTreeMap<NodeId, VersionAnnouncement>,
    /// The time since which all nodes have been known to run the new release.
    upgraded_since: Option<Now>,
    /// Whether the store had no catalog when this process started.
    started_empty: bool,
    /// Whether a node of an older release has connected to this process.
    has_seen_old_node: bool,
}

impl UpgradeTracker {
    /// Creates the state for a process that has just started. `fresh` means that its store has no
    /// catalog.
    pub(crate) fn new(fresh: bool) -> Self {
        Self {
            started_empty: fresh,
            ..Self::default()
        }
    }

    /// Records the version information that a node announced when it connected, or removes it
    /// (`None`) when the node disconnects.
    pub(crate) fn set_announcement(
        &mut self,
        node: NodeId,
        announcement: Option<VersionAnnouncement>,
    ) {
        match announcement {
            Some(announcement) => {
                self.announcements.insert(node, announcement);
            }
            None => {
                self.announcements.remove(&node);
            }
        }
    }

    /// Returns the names of the nodes that prevent raising the cluster to `level`: those that are
    /// disconnected, and those that do not support it.
    fn blocking_nodes(&self, catalog: &Catalog, level: FeatureLevel) -> Vec<String> {
        let is_blocking = |node: &NodeId| {
            self.announcements
                .get(node)
                .is_none_or(|announcement| announcement.level < level)
        };
        let nodes = catalog.nodes.iter();
        let blocking = nodes.filter(|(node, _)| is_blocking(node));
        blocking.map(|(_, record)| record.name.clone()).collect()
    }

    /// Updates the time since which all nodes have been upgraded. A broken link does not reset it,
    /// but a node that returns with an older release does.
    fn tick(&mut self, now: Now, catalog: &Catalog, level: FeatureLevel) {
        if self
            .announcements
            .values()
            .any(|announcement| announcement.level < level)
        {
            self.upgraded_since = None;
            self.has_seen_old_node = true;
        } else if self.blocking_nodes(catalog, level).is_empty() {
            self.upgraded_since.get_or_insert(now);
        }
    }

    /// Returns whether only nodes that support `level` have ever been in the cluster, so that there
    /// is no release to roll back to.
    ///
    /// `is_initial_member` means that this node has never had its disk replaced, so with a fresh
    /// store it has seen the cluster's bootstrap. After a restart the evidence is in the catalog,
    /// once every store is registered.
    fn is_new_cluster(
        &self,
        catalog: &Catalog,
        level: FeatureLevel,
        is_initial_member: bool,
    ) -> bool {
        let are_registered = catalog.nodes.values().all(|node| node.store.is_some());
        let by_stores = are_registered && catalog.is_bootstrapping(level);
        !self.has_seen_old_node && (self.started_empty && is_initial_member || by_stores)
    }

    /// Returns whether the cluster's feature level should be raised without an operator:
    /// immediately in a new cluster, otherwise once all nodes have run the new release for
    /// `wait_ms`. Never true while a connected node requires a manual upgrade.
    fn is_due(&self, now: Now, wait_ms: u64, is_new_cluster: bool) -> bool {
        let waited = |since: Now| now.mono_ns >= since.after_ms(wait_ms);
        !self
            .announcements
            .values()
            .any(|announcement| announcement.manual_upgrade)
            && (is_new_cluster || self.upgraded_since.is_some_and(waited))
    }
}

impl Membership {
    /// Initializes the upgrade state at startup.
    pub(crate) fn init_upgrade_tracker(&mut self, node: &NodeContext) {
        let mut upgrade = UpgradeTracker::new(node.catalog.revision == 0);
        upgrade.set_announcement(node.config.node, Some(node.config.announcement));
        self.upgrade = upgrade;
    }

    /// Records the version information that another node announced when it connected. `None` means
    /// that the node has disconnected.
    pub(crate) fn record_announcement(
        &mut self,
        node: NodeId,
        announcement: Option<VersionAnnouncement>,
    ) {
        self.upgrade.set_announcement(node, announcement);
    }

    /// Updates the upgrade state on each tick. If the feature level should be raised, returns the
    /// command to propose in case this node leads the control group.
    pub(crate) fn tick_upgrade(&mut self, node: &NodeContext) -> Option<ControlOp> {
        let now = node.now;
        let (own, catalog) = (node.config.announcement, &node.catalog);
        if catalog.revision == 0 || catalog.level >= own.level {
            return None;
        }
        self.upgrade.set_announcement(node.config.node, Some(own));
        self.upgrade.tick(now, catalog, own.level);
        let raise_early = node.config.injected_bugs.raise_level_early.is_on();
        let all_support = raise_early || self.upgrade.blocking_nodes(catalog, own.level).is_empty();
        let is_initial_member = self
            .replica_id(node)
            .is_some_and(|own| own.generation() == 0);
        let wait_ms = node.config.timing.upgrade_wait_ms;
        let is_new_cluster = self
            .upgrade
            .is_new_cluster(catalog, own.level, is_initial_member);
        let due = self.upgrade.is_due(now, wait_ms, is_new_cluster);
        (all_support && (due || raise_early))
            .then_some(ControlOp::RaiseFeatureLevel { level: own.level })
    }

    /// Returns the change of the cluster's grant policy that the members' settings call for, if any.
    pub(crate) fn grant_policy_change(&self, catalog: &Catalog) -> Option<ControlOp> {
        grant_policy::due_change(catalog, &self.upgrade.announcements).map(ControlOp::RequireGrants)
    }

    /// Returns whether `other` is known to support `level`.
    pub(crate) fn is_level_supported_by(
        &self,
        node: &NodeContext,
        other: NodeId,
        level: FeatureLevel,
    ) -> bool {
        let announcement = self.upgrade.announcements.get(&other);
        node.catalog.level >= level
            || announcement.is_some_and(|announcement| announcement.level >= level)
    }

    /// Returns the error that prevents raising the cluster to `level` now, if any.
    pub(crate) fn level_raise_error(
        &self,
        node: &NodeContext,
        level: FeatureLevel,
    ) -> Option<Error> {
        let nodes = self.upgrade.blocking_nodes(&node.catalog, level);
        let is_blocked = node.catalog.level < level && !nodes.is_empty();
        is_blocked.then_some(Error::NodesBehind { nodes })
    }
}

impl NodeContext {
    /// Rejects a catalog whose feature level is higher than this node supports.
    pub(crate) fn check_catalog_level(&self, catalog: &Catalog) -> Result<(), Error> {
        let supported = self.config.announcement.level;
        if catalog.level <= supported {
            return Ok(());
        }
        let detail = format!(
            "the cluster is at feature level {} (the cluster-wide format version), but this node supports levels up to {supported}; run \
             a newer release",
            catalog.level
        );
        Err(Error::Corruption { detail })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::NodeRecord;
    use crate::catalog::grant_policy::GrantPolicy;
    use crate::membership::store_id;

    const WAIT_MS: u64 = 1_000;

    fn catalog() -> Catalog {
        let node = |id: u64| {
            let record = NodeRecord {
                name: format!("n{id}"),
                zone: meridian_causal::ZoneId(1),
                addr: String::new(),
                peer_addr: String::new(),
                store: None,
                generation: 0,
            };
            (NodeId(id), record)
        };
        Catalog {
            nodes: [1, 2].map(node).into(),
            ..Catalog::default()
        }
    }

    fn at_ms(ms: u64) -> Now {
        Now {
            mono_ns: ms * crate::time::MS,
            wall_ms: 0,
        }
    }

    const OLD: VersionAnnouncement = VersionAnnouncement {
        level: FeatureLevel::FIRST,
        manual_upgrade: false,
        grants: GrantPolicy::ByCertificate,
    };

    /// Returns a tracker for a two-node cluster in which both nodes have run the newest release
    /// since time 0.
    fn all_upgraded() -> UpgradeTracker {
        let mut upgrade = UpgradeTracker::new(false);
        for node in [1, 2] {
            upgrade.set_announcement(NodeId(node), Some(VersionAnnouncement::default()));
        }
        upgrade.tick(at_ms(0), &catalog(), FeatureLevel::NEWEST);
        upgrade
    }

    fn is_due(upgrade: &mut UpgradeTracker, ms: u64) -> bool {
        is_due_in(&catalog(), upgrade, ms)
    }

    fn is_due_in(catalog: &Catalog, upgrade: &mut UpgradeTracker, ms: u64) -> bool {
        upgrade.tick(at_ms(ms), catalog, FeatureLevel::NEWEST);
        let is_new_cluster = upgrade.is_new_cluster(catalog, FeatureLevel::NEWEST, true);
        upgrade.is_due(at_ms(ms), WAIT_MS, is_new_cluster)
    }

    fn with_stores(stores: [Option<u128>; 2]) -> Catalog {
        let mut catalog = catalog();
        for (node, store) in catalog.nodes.values_mut().zip(stores) {
            node.store = store;
        }
        catalog
    }

    fn new_store() -> u128 {
        store_id::new(FeatureLevel::NEWEST, u128::MAX)
    }

    #[test]
    fn level_is_raised_automatically_after_the_waiting_period() {
        let mut upgrade = all_upgraded();
        assert!(!is_due(&mut upgrade, WAIT_MS - 1));
        assert!(is_due(&mut upgrade, WAIT_MS));
    }

    #[test]
    fn waiting_period_restarts_on_a_downgrade_but_not_on_a_broken_link() {
        let mut upgrade = all_upgraded();
        upgrade.set_announcement(NodeId(2), None);
        assert!(is_due(&mut upgrade, WAIT_MS));
        assert_eq!(
            upgrade.blocking_nodes(&catalog(), FeatureLevel::NEWEST),
            ["n2"]
        );
        upgrade.set_announcement(NodeId(2), Some(OLD));
        assert!(!is_due(&mut upgrade, WAIT_MS));
        upgrade.set_announcement(NodeId(2), Some(VersionAnnouncement::default()));
        assert!(!is_due(&mut upgrade, WAIT_MS + 1));
    }

    #[test]
    fn one_node_requiring_a_manual_upgrade_prevents_the_automatic_raise() {
        let mut upgrade = all_upgraded();
        let manual = VersionAnnouncement {
            manual_upgrade: true,
            ..VersionAnnouncement::default()
        };
        upgrade.set_announcement(NodeId(2), Some(manual));
        assert!(!is_due(&mut upgrade, 10 * WAIT_MS));
    }

    #[test]
    fn cluster_bootstrapped_by_new_nodes_only_does_not_wait() {
        let mut upgrade = UpgradeTracker {
            started_empty: true,
            ..all_upgraded()
        };
        assert!(is_due(&mut upgrade, 0));
        upgrade.set_announcement(NodeId(2), Some(OLD));
        assert!(!is_due(&mut upgrade, 0));
    }

    #[test]
    fn bootstrap_by_new_nodes_does_not_wait_after_a_restart() {
        let catalog = with_stores([Some(new_store()); 2]);
        assert!(is_due_in(&catalog, &mut all_upgraded(), 0));
    }

    #[test]
    fn older_or_unregistered_store_keeps_the_waiting_period() {
        let older = store_id::new(FeatureLevel::COUNTERS, 7);
        for other in [Some(u128::MAX), Some(older), None] {
            let catalog = with_stores([Some(new_store()), other]);
            assert!(
                !is_due_in(&catalog, &mut all_upgraded(), WAIT_MS - 1),
                "{other:?}"
            );
            assert!(
                is_due_in(&catalog, &mut all_upgraded(), WAIT_MS),
                "{other:?}"
            );
        }
    }

    #[test]
    fn old_cluster_whose_disks_were_all_replaced_keeps_the_waiting_period() {
        let mut catalog = with_stores([Some(new_store()); 2]);
        for node in catalog.nodes.values_mut() {
            node.generation = 1;
        }
        assert!(!is_due_in(&catalog, &mut all_upgraded(), 0));
    }
}
