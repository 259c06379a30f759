//! The identity of this node, which is fixed when it starts.

use meridian_causal::ZoneId;
use meridian_core::catalog::feature_level::VersionAnnouncement;
use meridian_core::ids::NodeId;
use meridian_proto::kv::v1 as kv;

use crate::config::{LoopbackName, NodeConfig};

/// The identity of this node, and the settings that it announces to peers and clients.
#[derive(Debug)]
pub struct LocalNode {
    /// The node's id, which is never reused.
    pub id: NodeId,
    /// The name by which operators know the node.
    pub name: String,
    /// The zone in which the node runs.
    pub zone: ZoneId,
    /// The name of that zone.
    pub zone_name: String,
    /// Whether the node joined an existing cluster instead of being an initial member.
    pub(crate) joins: bool,
    /// The version information and upgrade policy that this node announces to its peers.
    pub announcement: VersionAnnouncement,
    /// Configured host names that resolve only to loopback addresses, which other machines cannot
    /// reach.
    pub(crate) loopback_names: Vec<LoopbackName>,
}

impl LocalNode {
    pub(super) fn new(config: &NodeConfig) -> Self {
        Self {
            id: config.node.id,
            name: config.node.name.clone(),
            zone: config.node.zone,
            zone_name: config.zone_name.clone(),
            joins: config.joins,
            announcement: config.announcement(),
            loopback_names: config.loopback_names.clone(),
        }
    }

    /// Returns this node's name and zone, as the `ServedBy` field of a response.
    pub(crate) fn served_by(&self) -> kv::ServedBy {
        kv::ServedBy {
            zone: self.zone_name.clone(),
            node: self.name.clone(),
        }
    }
}
