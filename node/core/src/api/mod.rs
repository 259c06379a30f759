//! The inputs and outputs of a core: requests, responses and the messages between nodes.
//!
//! The *driver* is the code that runs a core, which is either the server or the simulator.

pub mod address;
pub mod backup;
pub mod clearance;
pub mod copies;
pub mod count;
pub mod detour;
pub mod fields;
pub mod fitness;
pub mod handover;
pub mod inner;
pub mod lease;
pub mod levels;
pub mod message;
pub mod mirror;
pub mod node;
pub(crate) mod origin;
pub mod output;
pub mod put_then_add;
pub mod request;
pub mod returned;
pub mod script_keys;
pub mod touched;
pub mod transaction;
pub mod users;
pub mod write;
