//! `kv-node`: the server around the cores, which are the deterministic state machines that run a
//! node's replicas. It provides the sockets, threads, timers and configuration.
//!
//! ```text
//! client --kv.v1--> service --requests--> core thread --batch--> store
//!                      ^                   |      ^
//!                      +----- replies -----+      +-- messages -- links --peer.v1-- other nodes
//! ```
//!
//! All decisions about data, and therefore all guarantees, are implemented in `meridian_core`. This
//! crate passes inputs to the cores, writes their batches, transports their messages and encodes
//! their responses.
//!
//! Invariants:
//! * A core is accessed only by its own thread.
//! * Every wait and every queue is bounded.
//! * Bytes from a socket are decoded into either a typed value or a typed error.
//! * If the store fails a write, the process exits.
//!
//! `run` defines the order of startup and shutdown, `access` authorizes calls, and `cores` contains
//! the event loop. `service` handles client requests, and `links` handles the traffic between
//! nodes.

mod access;
mod api_error;
mod cluster;
pub mod config;
mod connections;
mod console;
mod convert;
mod core_client;
mod cores;
pub mod datadir;
mod exporter;
mod history;
mod limits;
mod links;
mod memory;
mod metrics;
mod monitors;
mod peer_service;
mod rebuild;
mod redis;
mod redis_state;
mod reports;
mod run;
mod scrub;
mod service;
mod status;
mod support;
mod usage;

pub use run::join::{JoinError, join};
pub use run::{RunError, run};
