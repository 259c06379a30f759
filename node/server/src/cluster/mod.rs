//! This node's state of the cluster: the catalog, the Raft leaders, the agreed time, and the
//! reachability and round-trip times of peers.

pub mod access_rules;
pub(crate) mod clock;
mod local_node;
pub(crate) mod reachability;
pub(crate) mod round_trips;
mod state;

pub use state::ClusterState;
