//! The catalog's record of which node may discard its store (`scrub::rebuild_policy`).
//!
//! The grant excludes other rebuilds from the moment it is committed until the node is readmitted
//! with an empty store. From then on its incomplete replicas exclude them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Catalog;
use crate::error::Error;
use crate::ids::{NodeId, StoreGeneration};

/// The permission for one node to discard one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebuildGrant {
    node: NodeId,
    generation: StoreGeneration,
    at_ms: u64,
}

/// The rebuild in progress, and the times of earlier ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebuilds {
    pub(crate) grant: Option<RebuildGrant>,
    /// The cluster time of each node's last rebuild, in milliseconds since the Unix epoch.
    pub last_ms: BTreeMap<NodeId, u64>,
}

impl Catalog {
    /// Returns the node that may discard its store and has not done so yet. The grant of a node that
    /// has died and been replaced no longer counts.
    pub fn rebuilding_node(&self) -> Option<NodeId> {
        let node = self.rebuilds.grant?.node;
        (!self.is_replaced(node)).then_some(node)
    }

    /// Allows `node` to discard its store, provided that the catalog is still at the `revision` for
    /// which the conditions were checked.
    pub(crate) fn grant_rebuild(
        &mut self,
        node: NodeId,
        revision: u64,
        at_ms: u64,
    ) -> Result<(), Error> {
        let is_free = self.rebuilding_node().is_none_or(|holder| holder == node);
        let Some(record) = self
            .nodes
            .get(&node)
            .filter(|_| is_free && revision == self.revision)
        else {
            let message =
                "the cluster metadata changed while the rebuild was being checked".to_owned();
            return Err(Error::InvalidArgument { message });
        };
        self.rebuilds.grant = Some(RebuildGrant {
            node,
            generation: record.generation,
            at_ms,
        });
        Ok(())
    }

    /// Ends the grant once its store has been replaced or its node removed.
    pub(crate) fn reconcile_rebuilds(&mut self) {
        let (nodes, rebuilds) = (&self.nodes, &mut self.rebuilds);
        let is_used = |grant: &mut RebuildGrant| {
            nodes
                .get(&grant.node)
                .is_none_or(|record| record.generation != grant.generation)
        };
        if let Some(grant) = rebuilds.grant.take_if(is_used) {
            rebuilds.last_ms.insert(grant.node, grant.at_ms);
        }
        rebuilds.last_ms.retain(|node, _| nodes.contains_key(node));
    }
}
