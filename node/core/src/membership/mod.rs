//! A node's side of cluster membership: whether the node may participate, which groups it hosts,
//! whether it can lead them, and how those groups follow keyspace alters, upgrades and the addition
//! or removal of nodes.
//!
//! Start with `group_lifecycle`, which opens the groups that the catalog places on this core. The state of
//! the node is tracked by:
//!
//! * `bootstrap`: whether the node is an initial member or its store was wiped.
//! * `store_validity`: whether the node may serve from its store.
//! * `rollback_detection`: whether the store is an outdated copy.
//! * `reachability`: which nodes are reachable.
//! * `failure_detector`: which nodes are dead.
//! * `message_relay`: how messages get to unreachable nodes.
//! * `node_condition`: which nodes should not lead groups.
//! * `upgrade`: when the feature level is raised.
//! * `grant_policy`: when the cluster starts or stops requiring grants.
//!
//! The reports of group leaders are handled by:
//!
//! * `keyspace_alter`: alters and promotions.
//! * `rebalance`: replica moves.
//! * `replica_health`: missing replicas.
//! * `group_loss`: groups that have lost all their disks.
//! * `zone_retirement` and `zone_fencing`: permanently lost zones.

pub(crate) mod bootstrap;
mod failure_detector;
pub(crate) mod floor;
mod grant_policy;
mod group_lifecycle;
mod group_loss;
mod handlers;
mod keyspace_alter;
mod last_contact;
mod message_relay;
pub(crate) mod node_condition;
mod orphan_cleanup;
pub(crate) mod reachability;
pub(crate) mod rebalance;
mod replica_health;
mod retained_replicas;
mod rollback_detection;
mod store_validity;
mod strict_zones;
pub(crate) mod upgrade;
pub(crate) mod zone_fencing;
mod zone_retirement;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::api::message_relay::RelayRoutes;
use crate::api::node_condition::UnhealthyNodes;
use crate::api::store_validity::StoreValidity;
use crate::control::AbsentNodes;
use crate::ids::{KeyspaceId, NodeId, ReplicaId};
use crate::membership::bootstrap::StoreBootstrap;
use crate::membership::failure_detector::FailureDetector;
use crate::membership::last_contact::ContactTracker;
use crate::membership::reachability::Reachability;
use crate::membership::store_validity::StoreValidityPoll;
use crate::membership::upgrade::UpgradeTracker;
use crate::node_context::NodeContext;
use crate::time::Now;

/// A core's membership state: its knowledge of the cluster's nodes, and of this node's role
/// according to the catalog.
#[derive(Default)]
pub(crate) struct Membership {
    /// The state of the protocol by which nodes exchange store ids to detect wiped disks. `Some`
    /// only on core 0.
    pub(crate) bootstrap: Option<StoreBootstrap>,
    seed_checked: bool,
    store_validity: StoreValidity,
    validity_poll: StoreValidityPoll,
    /// The reachability of other nodes. Tracked only on core 0.
    reachability: Reachability,
    contacts: ContactTracker,
    failure_detector: FailureDetector,
    /// The nodes that announced a stop and have then closed their link, each with the time until
    /// which peers may still report it as reachable. Tracked only on core 0.
    stopped_until_ns: BTreeMap<NodeId, u64>,
    /// Relay routes to nodes that are not in this node's catalog yet: for each, the node that
    /// relayed its last message.
    unknown_node_relays: RelayRoutes,
    pub(crate) strict_responses: strict_zones::StrictResponses,
    /// The time at which this core first saw each sealing round in progress (the stage of a
    /// keyspace alter that blocks writes), by keyspace and round.
    sealing_since: BTreeMap<(KeyspaceId, u64), Now>,
    /// The nodes that should not lead groups or are short of disk space. May include this node.
    ineligible: Arc<UnhealthyNodes>,
    upgrade: UpgradeTracker,
    /// Whether the storage batch that is being written erases the data of groups that no longer
    /// belong on this core.
    pub(crate) erasing: bool,
    /// Whether groups were placed on this core while others were being erased. They are opened once
    /// the erasure is complete.
    open_deferred: bool,
    /// The closed groups whose records are kept as part of a retained copy.
    pub(crate) retained: retained_replicas::RetainedReplicas,
    empty_replicas: group_loss::EmptyReplicaReports,
    retire_progress: zone_retirement::ZoneRetirementProgress,
    /// The time at which the store was found to be an outdated copy, if it is one.
    rollback_detected_at: Option<Now>,
    /// The last catalog revision and absent nodes for which rebalancing found nothing to move.
    balanced_for: Option<(u64, AbsentNodes)>,
}

impl Membership {
    /// Creates the membership state. `bootstrap` is `Some` only on core 0.
    pub(crate) fn new(bootstrap: Option<StoreBootstrap>) -> Self {
        Self {
            bootstrap,
            ..Self::default()
        }
    }

    /// Returns this node's replica id, or `None` if the node is not a member.
    pub(crate) fn replica_id(&self, node: &NodeContext) -> Option<ReplicaId> {
        match &self.bootstrap {
            Some(bootstrap) => bootstrap.replica_id(node.config.node),
            None => node.catalog.replica_of(node.config.node),
        }
    }
}
