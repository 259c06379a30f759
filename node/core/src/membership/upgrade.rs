//! Decides when to raise the cluster's feature level, based on which nodes are connected, which
//! levels they support, and how long all of them have been upgraded.
//!
//! This state is neither durable nor replicated. The control group's leader relies on the
//! announcements from its own links, and only the log entry that it proposes takes effect.

use std::collections::BTreeMap;

use crate::catalog::Catalog;
use crate::catalog::level::{Announcement, Level};
use crate::control::ControlOp;
use crate::error::Error;
use crate::ids::NodeId;
use crate::membership::Members;
use crate::node::Node;
use crate::time::Now;

/// This node's knowledge of the releases that the cluster's nodes run.
#[derive(Debug, Default)]
pub(crate) struct Upgrade {
    /// The announcement of each node that is currently connected to this one.
    nodes: BTreeMap<NodeId, Announcement>,
    /// The time since which all nodes have been known to run the new release.
    ready_since: Option<Now>,
    /// Whether the store had no catalog when this process started.
    fresh: bool,
    /// Whether a node of an older release has connected to this process.
    has_seen_old_node: bool,
}

impl Upgrade {
    /// Creates the state for a process that has just started. `fresh` means that its store has no
    /// catalog.
    pub(crate) fn begin(fresh: bool) -> Self {
        Self {
            fresh,
            ..Self::default()
        }
    }

    /// Records the announcement of a node that has connected, or removes it (`None`) when the node
    /// disconnects.
    pub(crate) fn hear(&mut self, node: NodeId, said: Option<Announcement>) {
        match said {
            Some(said) => {
                self.nodes.insert(node, said);
            }
            None => {
                self.nodes.remove(&node);
            }
        }
    }

    /// Returns the names of the nodes that prevent raising the cluster to `level`: those that are
    /// disconnected, and those that do not support it.
    fn missing(&self, catalog: &Catalog, level: Level) -> Vec<String> {
        let lacks = |node: &NodeId| self.nodes.get(node).is_none_or(|said| said.level < level);
        let nodes = catalog.nodes.iter();
        let missing = nodes.filter(|(node, _)| lacks(node));
        missing.map(|(_, record)| record.name.clone()).collect()
    }

    /// Updates the time since which all nodes have been upgraded. A broken link does not reset it,
    /// but a node that returns with an older release does.
    fn tick(&mut self, now: Now, catalog: &Catalog, level: Level) {
        if self.nodes.values().any(|said| said.level < level) {
            self.ready_since = None;
            self.has_seen_old_node = true;
        } else if self.missing(catalog, level).is_empty() {
            self.ready_since.get_or_insert(now);
        }
    }

    /// Returns whether only nodes that support `level` have ever been in the cluster, so that there
    /// is no release to roll back to.
    ///
    /// `is_initial_member` means that this node is in its first generation, so with a fresh store
    /// it has seen the bootstrap. After a restart the evidence is in the catalog, once every store
    /// is registered.
    fn is_new_cluster(&self, catalog: &Catalog, level: Level, founder: bool) -> bool {
        let are_registered = catalog.nodes.values().all(|node| node.store.is_some());
        let by_stores = are_registered && catalog.is_bootstrapping(level);
        !self.has_seen_old_node && (self.fresh && founder || by_stores)
    }

    /// Returns whether the level should be raised without an operator: immediately in a new
    /// cluster, otherwise after the waiting period. Never true while a connected node requires a
    /// manual upgrade.
    fn is_due(&self, now: Now, wait_ms: u64, is_new_cluster: bool) -> bool {
        let waited = |since: Now| now.mono_ns >= since.after_ms(wait_ms);
        !self.nodes.values().any(|said| said.by_hand)
            && (is_new_cluster || self.ready_since.is_some_and(waited))
    }
}

impl Members {
    /// Initializes the upgrade state at startup.
    pub(crate) fn begin_upgrade(&mut self, node: &Node) {
        let mut upgrade = Upgrade::begin(node.catalog.revision == 0);
        upgrade.hear(node.config.node, Some(node.config.announcement));
        self.upgrade = upgrade;
    }

    /// Records another node's announcement. `None` means that the node has disconnected.
    pub(crate) fn announced(&mut self, node: NodeId, said: Option<Announcement>) {
        self.upgrade.hear(node, said);
    }

    /// Updates the upgrade state on each tick. If the feature level should be raised, returns the
    /// command to propose in case this node leads the control group.
    pub(crate) fn tick_upgrade(&mut self, node: &Node) -> Option<ControlOp> {
        let now = node.now;
        let (own, catalog) = (node.config.announcement, &node.catalog);
        if catalog.revision == 0 || catalog.level >= own.level {
            return None;
        }
        self.upgrade.hear(node.config.node, Some(own));
        self.upgrade.tick(now, catalog, own.level);
        let heedless = node.config.planted.rise_without_all.is_on();
        let all = heedless || self.upgrade.missing(catalog, own.level).is_empty();
        let founder = self.replica(node).is_some_and(|own| own.generation() == 0);
        let wait_ms = node.config.timing.upgrade_wait_ms;
        let is_new_cluster = self.upgrade.is_new_cluster(catalog, own.level, founder);
        let due = self.upgrade.is_due(now, wait_ms, is_new_cluster);
        (all && (due || heedless)).then_some(ControlOp::Rise { level: own.level })
    }

    /// Returns the error that prevents raising the cluster to `level` now, if any.
    pub(crate) fn refuse_rise(&self, node: &Node, level: Level) -> Option<Error> {
        let nodes = self.upgrade.missing(&node.catalog, level);
        let refused = node.catalog.level < level && !nodes.is_empty();
        refused.then_some(Error::NodesBehind { nodes })
    }
}

impl Node {
    /// Rejects a catalog whose feature level is higher than the one that this node announces.
    pub(crate) fn check_level(&self, catalog: &Catalog) -> Result<(), Error> {
        let known = self.config.announcement.level;
        if catalog.level <= known {
            return Ok(());
        }
        let detail = format!(
            "the cluster is at feature level {} (the cluster-wide format version), but this node supports levels up to {known}; run \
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

    const OLD: Announcement = Announcement {
        level: Level::FIRST,
        by_hand: false,
    };

    /// Returns a state in which both nodes are upgraded at 0 ms.
    fn ready() -> Upgrade {
        let mut upgrade = Upgrade::begin(false);
        for node in [1, 2] {
            upgrade.hear(NodeId(node), Some(Announcement::default()));
        }
        upgrade.tick(at_ms(0), &catalog(), Level::NEWEST);
        upgrade
    }

    fn is_due(upgrade: &mut Upgrade, ms: u64) -> bool {
        is_due_in(&catalog(), upgrade, ms)
    }

    fn is_due_in(catalog: &Catalog, upgrade: &mut Upgrade, ms: u64) -> bool {
        upgrade.tick(at_ms(ms), catalog, Level::NEWEST);
        let is_new_cluster = upgrade.is_new_cluster(catalog, Level::NEWEST, true);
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
        store_id::new(Level::NEWEST, u128::MAX)
    }

    #[test]
    fn a_cluster_rises_by_itself_a_while_after_its_last_node_is_new() {
        let mut upgrade = ready();
        assert!(!is_due(&mut upgrade, WAIT_MS - 1));
        assert!(is_due(&mut upgrade, WAIT_MS));
    }

    #[test]
    fn a_link_that_breaks_does_not_begin_the_wait_anew_and_a_node_put_back_does() {
        let mut upgrade = ready();
        upgrade.hear(NodeId(2), None);
        assert!(is_due(&mut upgrade, WAIT_MS));
        assert_eq!(upgrade.missing(&catalog(), Level::NEWEST), ["n2"]);
        upgrade.hear(NodeId(2), Some(OLD));
        assert!(!is_due(&mut upgrade, WAIT_MS));
        upgrade.hear(NodeId(2), Some(Announcement::default()));
        assert!(!is_due(&mut upgrade, WAIT_MS + 1));
    }

    #[test]
    fn one_node_that_wants_it_done_by_hand_is_enough() {
        let mut upgrade = ready();
        let by_hand = Announcement {
            by_hand: true,
            ..Announcement::default()
        };
        upgrade.hear(NodeId(2), Some(by_hand));
        assert!(!is_due(&mut upgrade, 10 * WAIT_MS));
    }

    #[test]
    fn a_cluster_founded_by_new_nodes_alone_does_not_wait() {
        let mut upgrade = Upgrade {
            fresh: true,
            ..ready()
        };
        assert!(is_due(&mut upgrade, 0));
        upgrade.hear(NodeId(2), Some(OLD));
        assert!(!is_due(&mut upgrade, 0));
    }

    #[test]
    fn a_bootstrap_by_new_nodes_does_not_wait_after_a_restart() {
        let catalog = with_stores([Some(new_store()); 2]);
        assert!(is_due_in(&catalog, &mut ready(), 0));
    }

    #[test]
    fn a_store_of_an_older_release_or_an_unregistered_one_keeps_the_waiting_period() {
        let older = store_id::new(Level::COUNTS, 7);
        for other in [Some(u128::MAX), Some(older), None] {
            let catalog = with_stores([Some(new_store()), other]);
            assert!(!is_due_in(&catalog, &mut ready(), WAIT_MS - 1), "{other:?}");
            assert!(is_due_in(&catalog, &mut ready(), WAIT_MS), "{other:?}");
        }
    }

    #[test]
    fn an_old_cluster_whose_disks_were_all_replaced_keeps_the_waiting_period() {
        let mut catalog = with_stores([Some(new_store()); 2]);
        for node in catalog.nodes.values_mut() {
            node.generation = 1;
        }
        assert!(!is_due_in(&catalog, &mut ready(), 0));
    }
}
