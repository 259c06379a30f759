//! This node's copy of the cluster's metadata, which the cores publish and everything else reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use meridian_causal::ZoneId;
use meridian_core::catalog::Catalog;
use meridian_core::catalog::users::Users;
use meridian_core::ids::{GroupId, KeyspaceId, NodeId, ShardId};
use meridian_proto::kv::v1 as kv;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::access_rules::{AccessRules, ClusterPolicy};
use super::clock::Clock;
use super::local_node::LocalNode;
use super::reachability::Reachability;
use super::round_trips::RoundTrips;
use crate::config::NodeConfig;

/// The last known leader of a Raft group, and its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupLeader {
    /// The leader's node.
    pub node: NodeId,
    pub(crate) term: u64,
}

/// The cluster as this node knows it. Any part of it may be out of date.
#[derive(Debug)]
pub struct ClusterState {
    /// The name of the cluster.
    pub name: String,
    /// This node.
    pub local: LocalNode,
    /// The monotonic clock, and the wall clock on which the nodes agree.
    pub clock: Clock,
    /// The last contact with each peer.
    pub reachability: Reachability,
    /// The round-trip times to the other zones.
    pub round_trips: RoundTrips,
    pub(crate) metrics_addrs: BTreeMap<u64, String>,
    /// The zone ids by name, from the cluster file or from the response to this node's join
    /// request.
    zones: BTreeMap<String, ZoneId>,
    catalog: watch::Sender<Arc<Catalog>>,
    access_rules: watch::Sender<AccessRules>,
    /// Whether `access_rules` has a known policy. Every request checks this, so it takes no lock.
    has_joined: AtomicBool,
    leaders: RwLock<BTreeMap<GroupId, GroupLeader>>,
    config_mismatches: Mutex<BTreeSet<String>>,
}

impl ClusterState {
    /// Starts the clock. Until a core publishes the catalog, only the configuration is known.
    pub fn new(config: &NodeConfig) -> Self {
        let zones = config.cluster.zones.iter();
        Self {
            name: config.cluster.cluster.clone(),
            local: LocalNode::new(config),
            clock: Clock::start(config.node.id, config.cluster.nodes.len()),
            reachability: Reachability::default(),
            round_trips: RoundTrips::default(),
            metrics_addrs: config.metrics_addrs.clone(),
            zones: zones.map(|zone| (zone.name.clone(), zone.id)).collect(),
            catalog: watch::Sender::default(),
            access_rules: watch::Sender::default(),
            has_joined: AtomicBool::new(false),
            leaders: RwLock::default(),
            config_mismatches: Mutex::default(),
        }
    }

    /// Returns this node's copy of the catalog. Its revision number is 0 until the cluster has
    /// bootstrapped or has admitted the node.
    pub fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.borrow())
    }

    /// Returns the address at which other nodes reach this node, or an empty string if the cluster
    /// metadata does not list this node yet.
    pub(crate) fn peer_addr(&self) -> String {
        let catalog = self.catalog.borrow();
        let own = catalog.nodes.get(&self.local.id);
        own.map_or_else(String::new, |record| record.peer_addr.clone())
    }

    /// Looks up a zone by name among the zones in this node's cluster file.
    pub(crate) fn zone_by_name(&self, name: &str) -> Option<ZoneId> {
        self.zones.get(name).copied()
    }

    /// Subscribes to changes of the catalog.
    pub(crate) fn watch_catalog(&self) -> watch::Receiver<Arc<Catalog>> {
        self.catalog.subscribe()
    }

    pub(crate) fn set_catalog(&self, catalog: Arc<Catalog>) {
        self.clock.set_members(catalog.nodes.keys().copied());
        self.reachability.set_members(catalog.nodes.keys().copied());
        let previous = self.catalog.send_replace(Arc::clone(&catalog));
        self.set_cluster_policy(ClusterPolicy::from_catalog(&catalog, self.local.id));

        for (id, record) in &catalog.nodes {
            match (previous.is_dead(*id), catalog.is_dead(*id)) {
                (false, true) => tracing::warn!(
                    node = record.name,
                    "a node is marked as dead; its replicas move to spare nodes of its zone"
                ),
                (true, false) => {
                    tracing::info!(node = record.name, "a node is no longer marked as dead");
                }
                (true, true) | (false, false) => {}
            }
        }
    }

    /// Returns whether the catalog is at least as new as this node's admission.
    pub(crate) fn has_joined(&self) -> bool {
        self.has_joined.load(Ordering::Acquire)
    }

    /// Subscribes to changes of the rules against which requests are authorized.
    pub fn watch_access_rules(&self) -> watch::Receiver<AccessRules> {
        self.access_rules.subscribe()
    }

    pub(crate) fn set_users(&self, users: Arc<Users>) {
        self.access_rules.send_modify(|rules| rules.users = users);
    }

    fn set_cluster_policy(&self, policy: ClusterPolicy) {
        let previous = self.access_rules.borrow().policy;
        if policy == previous {
            return;
        }

        self.access_rules.send_modify(|rules| {
            rules.policy = policy;
            self.has_joined
                .store(policy != ClusterPolicy::Unknown, Ordering::Release);
        });
        if policy == ClusterPolicy::GrantsRequired {
            tracing::info!(target: "audit", "the cluster requires grants");
        } else if policy == ClusterPolicy::KnownNames {
            tracing::info!(target: "audit", "the cluster denies certificates whose name is not a user");
        } else if previous > ClusterPolicy::PerNode {
            tracing::info!(target: "audit", "the cluster no longer requires grants");
        }
    }

    /// Records the leader of a group. Returns whether this node has just won the group's election.
    pub(crate) fn set_leader(&self, group: GroupId, leader: Option<NodeId>, term: u64) -> bool {
        let leader = leader.map(|node| GroupLeader { node, term });
        let previous = match leader {
            Some(leader) => self.leaders.write().insert(group, leader),
            None => self.leaders.write().remove(&group),
        };

        leader != previous && leader.is_some_and(|leader| leader.node == self.local.id)
    }

    /// Returns the leader of every Raft group whose leader this node knows.
    pub fn leaders(&self) -> BTreeMap<GroupId, GroupLeader> {
        self.leaders.read().clone()
    }

    /// Returns the leader, if it is known, of the Raft group that serves `shard` for clients in
    /// this node's zone.
    pub fn leader_of(&self, keyspace: KeyspaceId, shard: ShardId) -> Option<NodeId> {
        let leaders = self.leaders.read();
        let zone = self
            .catalog()
            .keyspaces
            .get(&keyspace)
            .map_or(self.local.zone, |found| {
                found.policy.serving_zone(self.local.zone)
            });
        let first = GroupId {
            keyspace,
            shard,
            zone,
            epoch: 0,
        };
        let last = GroupId {
            epoch: u32::MAX,
            ..first
        };
        leaders
            .range(first..=last)
            .next_back()
            .map(|(_, leader)| leader.node)
    }

    pub(crate) fn record_config_mismatch(&self, mismatch: String) {
        self.config_mismatches.lock().insert(mismatch);
    }

    /// Returns the differences that were found between this node's cluster file and the cluster's
    /// actual metadata.
    pub(crate) fn config_mismatches(&self) -> Vec<String> {
        self.config_mismatches.lock().iter().cloned().collect()
    }

    /// Returns the name and zone of `node`, as the `ServedBy` field of a response, or `None` if the
    /// cluster metadata does not list that node.
    pub(crate) fn served_by_node(&self, node: NodeId) -> Option<kv::ServedBy> {
        let catalog = self.catalog.borrow();
        let record = catalog.nodes.get(&node)?;
        let zone = catalog.zones.get(&record.zone)?;
        Some(kv::ServedBy {
            zone: zone.clone(),
            node: record.name.clone(),
        })
    }
}
