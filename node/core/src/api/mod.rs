//! The inputs and outputs of a core (the deterministic state machine that runs a share of a node's
//! replicas): requests, responses and the messages between nodes.
//!
//! The *driver* is the code that runs a core, which is either the server or the simulator.

pub mod address;
pub mod backup;
pub mod fields;
pub mod handover;
pub mod internal;
pub mod invalidation;
pub mod key_count;
pub mod lease;
pub mod levels;
pub mod message;
pub mod mirror;
pub mod node;
pub mod node_condition;
pub(crate) mod origin;
pub mod output;
pub mod put_then_add;
pub mod recovered_writes;
pub mod relay;
pub mod replica_health;
pub mod request;
pub mod script_keys;
pub mod store_validity;
pub mod transaction;
pub mod users;
pub mod write;
