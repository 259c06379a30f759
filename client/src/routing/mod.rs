//! Chooses the node for an operation.

pub(crate) mod link_pool;
pub(crate) mod own_writes;
pub(crate) mod proxy_choice;
pub(crate) mod routes;
pub(crate) mod shard_routing;
pub(crate) mod sync_failover;
