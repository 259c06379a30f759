//! Operator requests that add, change or remove nodes and zones.

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use crate::catalog::node_failures::MaintenanceHold;
use crate::ids::{NodeId, StoreGeneration};

/// A change to the cluster's nodes or zones. A caller that gets no response may safely retry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeRequest {
    /// Adds a node to the catalog, which allows it to join.
    Add(NodeAdd),
    /// Changes the addresses of a node. An address that is `None` stays unchanged.
    Address {
        /// The node's name.
        name: String,
        /// The address for clients.
        addr: Option<String>,
        /// The address for other nodes.
        peer_addr: Option<String>,
    },
    /// Drains a node: it leads no groups, and its replicas and mirrors move to other nodes.
    Drain {
        /// The node's name.
        name: String,
    },
    /// Returns a draining or dead node to normal operation.
    Resume {
        /// The node's name.
        name: String,
    },
    /// Removes a node from the cluster, once it stores no replicas or mirrors.
    Remove {
        /// The node's name.
        name: String,
    },
    /// Registers a node's store in the catalog. Sent only between cores.
    ///
    /// A joining node knows only the nodes that existed when it requested to join, and the leader
    /// of the control group may have joined later. Another node therefore sends this request for
    /// it.
    Admit {
        /// The node.
        node: NodeId,
        /// The identity of the node's store.
        store: u128,
        /// Whether the node's disk was wiped, so that this store replaces an earlier one.
        wiped: bool,
        /// The node's store generation (a number that increases when its disk is wiped) in the
        /// catalog when this request was created. The request is outdated once the catalog has a
        /// different one.
        generation: StoreGeneration,
    },
    /// Adds a zone, initially without nodes.
    ZoneAdd {
        /// The zone's name.
        name: String,
    },
    /// Removes a zone, provided that it is empty.
    ZoneRemove {
        /// The zone's name.
        name: String,
    },
    /// Adds a witness zone, whose nodes vote in the control group but serve no keys.
    WitnessAdd {
        /// The zone's name.
        name: String,
    },
    /// Retires a zone that is permanently lost, so that the other zones continue without it.
    ZoneRetire {
        /// The zone's name.
        name: String,
        /// Whether to retire the zone even if one of its nodes is reachable.
        force: bool,
    },
    /// Starts, replaces or ends a maintenance hold, during which a node is not marked as dead.
    Hold {
        /// The node's name.
        name: String,
        /// The new hold. `None` ends the current one.
        hold: Option<MaintenanceHold>,
    },
    /// Sets the downtime after which a node is marked as dead and its replicas are replaced.
    DeadAfter {
        /// The downtime in milliseconds. 0 disables the marking.
        ms: u64,
    },
    /// Allows a node to discard its store. Sent only by nodes, after `scrub::rebuild_policy` has
    /// found no obstacle.
    Rebuild {
        /// The node.
        node: NodeId,
        /// The catalog revision for which the conditions were checked.
        revision: u64,
        /// The current cluster time.
        at_ms: u64,
    },
}

/// The description of a node to add to the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAdd {
    /// The node's id, which must exceed every id ever used. `None` selects the next id.
    pub id: Option<NodeId>,
    /// The node's name.
    pub name: String,
    /// The node's zone.
    pub zone: ZoneId,
    /// The address for clients.
    pub addr: String,
    /// The address for other nodes.
    pub peer_addr: String,
}
