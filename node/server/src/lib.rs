//! The server around the cores, which are the deterministic state machines that run a node's
//! replicas. It provides the sockets, threads, timers and configuration.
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
//! The modules form layers, which `ARCHITECTURE.md` lists. `access` authorizes calls, and `cores`
//! contains the event loop. `service` handles client requests, and `links` handles the traffic between
//! nodes. Items are public only if the Redis front end or `meridian_node` uses them.

pub mod access;
pub mod api_error;
pub mod cluster;
pub mod config;
pub mod connections;
pub mod console;
pub mod convert;
pub mod core_client;
pub mod cores;
pub mod datadir;
pub mod erasure;
pub mod exporter;
mod history;
pub mod limits;
pub mod links;
pub mod memory;
pub mod metrics;
pub mod monitors;
pub mod peer_service;
pub mod rebuild;
pub mod redis_state;
pub mod reports;
pub mod salvage;
pub mod scrub;
pub mod service;
pub mod status;
pub mod support;
pub mod usage;
