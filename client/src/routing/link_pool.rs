//! The connections of a client.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use crate::connection::link::Link;
use crate::connection::node_address::{NodeAddress, TransportSettings};
use crate::connection::server_identity::ServerIdentity;
use crate::routing::routes::RoutingTable;
use crate::values::error::Error;

/// The client's connections to nodes, one `Link` per address and expected node name. They are
/// reused when the topology changes.
pub(crate) struct LinkPool {
    pub(crate) transport: TransportSettings,
    by_address: Mutex<HashMap<NodeAddress, Arc<Link>>>,
}

impl LinkPool {
    pub(crate) fn new(transport: TransportSettings) -> Self {
        Self {
            transport,
            by_address: Mutex::default(),
        }
    }

    pub(crate) fn get_or_create(&self, address: &NodeAddress) -> Result<Arc<Link>, Error> {
        let mut links = self
            .by_address
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some(link) = links.get(address) {
            return Ok(Arc::clone(link));
        }
        // Share the connection that is already open to an endpoint at this address, so that a
        // short-lived client does not have to open a second one.
        let endpoint = links.get(&NodeAddress::unnamed(&address.addr));
        let link = Arc::new(match endpoint.filter(|_| self.transport.is_plain()) {
            Some(endpoint) => endpoint.share_connection(address),
            None => Link::new(address, &self.transport)?,
        });
        links.insert(address.clone(), Arc::clone(&link));
        Ok(link)
    }

    /// Restricts all connections in the pool to nodes of the cluster that `server` belongs to.
    pub(crate) fn pin_cluster(&self, server: ServerIdentity) {
        self.transport.pin_cluster(server);
    }

    /// Keeps only the connections to the nodes in the routing table `routes`. Those to the initial
    /// endpoints and to removed nodes are dropped.
    pub(crate) fn retain(&self, routes: &RoutingTable) {
        let mut links = self
            .by_address
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        links.retain(|_, link| {
            routes
                .nodes
                .iter()
                .any(|node| Arc::ptr_eq(&node.link, link))
        });
    }
}
