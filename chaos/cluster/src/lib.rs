//! Starts, pauses and kills clusters of real `kv-node` processes, for `kv-chaos` and `kv-bench`.
//!
//! This crate does not depend on the core or the server, so a change to them does not recompile it.

mod cluster;
pub mod node_process;
pub mod shutdown_signals;
mod tls;
pub mod topology;

pub use cluster::{Cluster, ClusterConfig};
