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
use crate::membership::floor::OldNodeWatch;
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
    old_nodes: OldNodeWatch,
}

impl UpgradeTracker {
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
        } else if self.blocking_nodes(catalog, level).is_empty() {
            self.upgraded_since.get_or_insert(now);
        }
    }

    /// Returns the nodes that prevent the raise to `level`. The floor needs only that no old node is running.
    fn obstacles(&self, now: Now, catalog: &Catalog, level: FeatureLevel) -> Vec<String> {
        if level == FeatureLevel::FLOOR && self.old_nodes.is_quiet(now) {
            return Vec::new();
        }
        self.blocking_nodes(catalog, level)
    }

    /// Returns whether the cluster should be raised to `level` without an operator: to the floor at once, and
    /// further when all nodes have run the new release for `wait_ms`. Never true while a connected node requires a
    /// manual upgrade.
    fn is_due(&self, now: Now, wait_ms: u64, level: FeatureLevel) -> bool {
        let waited = |since: Now| now.mono_ns >= since.after_ms(wait_ms);
        let is_manual = self
            .announcements
            .values()
            .any(|announcement| announcement.manual_upgrade);
        !is_manual && (level == FeatureLevel::FLOOR || self.upgraded_since.is_some_and(waited))
    }
}

impl Membership {
    /// Initializes the upgrade state at startup.
    pub(crate) fn init_upgrade_tracker(&mut self, node: &NodeContext) {
        self.upgrade
            .set_announcement(node.config.node, Some(node.config.announcement));
        self.upgrade.old_nodes.record(node.now);
    }

    /// Records the version information that another node announced when it connected. `None` means
    /// that the node has disconnected. Returns whether it is connected, which one that cannot reach the floor is not.
    pub(crate) fn record_announcement(
        &mut self,
        now: Now,
        node: NodeId,
        announcement: Option<VersionAnnouncement>,
    ) -> bool {
        let accepted = announcement.filter(|announced| announced.level >= FeatureLevel::FLOOR);
        if accepted != announcement {
            self.upgrade.old_nodes.record(now);
        }
        self.upgrade.set_announcement(node, accepted);
        accepted.is_some()
    }

    /// Returns the level of a new cluster: the newest that this node and all connected ones support.
    pub(crate) fn initial_level(&self) -> FeatureLevel {
        let levels = self
            .upgrade
            .announcements
            .values()
            .map(|announcement| announcement.level);
        levels.min().unwrap_or(FeatureLevel::NEWEST)
    }

    /// Updates the upgrade state on each tick. If the feature level should be raised, returns the
    /// command to propose in case this node leads the control group.
    pub(crate) fn tick_upgrade(&mut self, node: &NodeContext) -> Option<ControlOp> {
        let (own, catalog) = (node.config.announcement, &node.catalog);
        if catalog.revision == 0 || catalog.level >= own.level {
            return None;
        }
        self.upgrade.set_announcement(node.config.node, Some(own));
        self.upgrade.tick(node.now, catalog, own.level);

        let level = node.next_level();
        let is_due = self
            .upgrade
            .is_due(node.now, node.config.timing.upgrade_wait_ms, level)
            && self.upgrade.obstacles(node.now, catalog, level).is_empty();
        (is_due || node.config.injected_bugs.raise_level_early.is_on())
            .then_some(ControlOp::RaiseFeatureLevel { level })
    }

    /// Returns the change of the cluster's grant policy that the members' settings call for, if any.
    pub(crate) fn grant_policy_change(&self, catalog: &Catalog) -> Option<ControlOp> {
        grant_policy::due_change(catalog, &self.upgrade.announcements).map(ControlOp::RequireGrants)
    }

    /// Returns the error that prevents raising the cluster to `level` now, if any.
    pub(crate) fn level_raise_error(
        &self,
        node: &NodeContext,
        level: FeatureLevel,
    ) -> Option<Error> {
        let nodes = self.upgrade.obstacles(node.now, &node.catalog, level);
        let is_blocked = node.catalog.level < level && !nodes.is_empty();
        is_blocked.then_some(Error::NodesBehind { nodes })
    }
}

impl NodeContext {
    /// Returns the level to which this node would raise the cluster next. An absent node may come back with the previous
    /// release, so the floor is a step of its own.
    pub(crate) fn next_level(&self) -> FeatureLevel {
        let own = self.config.announcement.level;
        if self.is_below_floor() {
            own.min(FeatureLevel::FLOOR)
        } else {
            own
        }
    }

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
        level: FeatureLevel::FLOOR,
        manual_upgrade: false,
        grants: GrantPolicy::ByCertificate,
    };

    /// Returns a tracker for a two-node cluster in which both nodes have run the newest release
    /// since time 0.
    fn all_upgraded() -> UpgradeTracker {
        let mut upgrade = UpgradeTracker::default();
        for node in [1, 2] {
            upgrade.set_announcement(NodeId(node), Some(VersionAnnouncement::default()));
        }
        upgrade.tick(at_ms(0), &catalog(), FeatureLevel::NEWEST);
        upgrade
    }

    fn is_due(upgrade: &mut UpgradeTracker, ms: u64) -> bool {
        upgrade.tick(at_ms(ms), &catalog(), FeatureLevel::NEWEST);
        upgrade.is_due(at_ms(ms), WAIT_MS, FeatureLevel::NEWEST)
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
}
