//! What this node knows about its cluster: the catalog, the Raft leaders, the agreed time, and which
//! peers respond and how fast.

pub mod access_rules;
pub(crate) mod clock;
mod local_node;
pub(crate) mod reachability;
pub(crate) mod round_trips;
mod state;

pub use state::ClusterState;
