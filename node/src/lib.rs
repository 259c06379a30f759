//! `kv-node`: assembles the server and the Redis front end into a process, and defines the order of
//! its startup and shutdown.
//!
//! The names of those two crates begin with the name of this one, so that the log filter
//! `meridian_node=debug` covers all three.

mod log_filter;
mod run;

pub use log_filter::log_filter;
pub use run::join::{JoinError, join};
pub use run::{RunError, run};
