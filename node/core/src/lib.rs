//! The Meridian node as a state machine.
//!
//! A [`Core`] owns many Raft groups. The driver (the shell `kv-node`, or the simulator in `chaos`) feeds it
//! [`Input`]s and follows one loop:
//!
//! ```text
//! core.step(now, input, &mut out)             for every input at hand
//! while let Some(turn) = core.turn(now, &mut out) {
//!     deliver out.messages                     (they may leave before the write: protocol rule 30)
//!     engine.write(&turn.batch, turn.durability) (a failure: core.failed(..) and stop)
//!     core.wrote(now, &mut out)
//! }
//! deliver everything in out
//! again at core.wakes_at_ns(), if that is not None and no input comes before
//! ```
//!
//! What it is not: it has no clock, no thread, no socket, no file and no randomness of its own; time comes in with each
//! call, chance with [`CoreConfig::entropy`](config::CoreConfig), the disk as [`meridian_storage::Engine`].
//!
//! Invariants: nothing leaves in `out` before what it promises is durable (invariant 9); the same inputs give the same
//! outputs, byte for byte.
//!
//! Read `log` (what is agreed on), `shard` (what it does), `consensus` (how it is agreed), `replication` (how it reaches other zones).

pub mod api;
mod calls;
pub mod catalog;
pub mod config;
mod consensus;
mod control;
mod core;
mod desk;
mod ending;
pub mod error;
pub mod ids;
mod lead;
mod leases;
pub mod limits;
pub mod log;
mod membership;
pub mod mirror;
mod node;
pub mod reads;
mod replica;
mod replication;
pub mod shard;
pub mod store;
pub mod time;
mod timers;
mod transactions;
mod turn;

pub use api::output::{Input, Outputs, Turn};
pub use config::CoreConfig;
pub use core::Core;
pub use error::{Error, OpenError};
pub use time::Now;
