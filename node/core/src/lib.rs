//! The logic of a Meridian node, as a deterministic state machine.
//!
//! A [`Core`] owns many Raft groups. Its driver (the server `kv-node`, or the simulator in `chaos`)
//! passes it [`Input`]s and runs this loop, in which each *turn* produces one batch of disk writes:
//!
//! ```text
//! core.step(now, input, &mut out)                  for every available input
//! while let Some(turn) = core.turn(now, &mut out) {
//!     deliver out.messages                         (allowed before the write: protocol rule 30)
//!     engine.write(&turn.batch, turn.durability)   (on failure: core.on_write_failed(..), stop)
//!     core.on_batch_written(now, &mut out)
//! }
//! deliver everything in out
//! repeat at the next input, or at core.next_wakeup_ns() if that is set and comes first
//! ```
//!
//! The core has no clock, thread, socket, file or random source of its own. The time is an argument
//! of each call, randomness is seeded from [`CoreConfig::entropy`](config::CoreConfig), and the
//! disk is accessed through [`meridian_storage::Engine`].
//!
//! Invariants:
//! * A message or response is added to `out` only after the state that it guarantees is durable
//!   (invariant 9).
//! * The same inputs produce the same outputs, byte for byte.
//!
//! Start with `log` (the commands in the Raft log), `shard` (how they are applied), `consensus`
//! (how they are committed) and `replication` (how committed writes reach other zones).

pub mod api;
#[cfg(any(test, feature = "injected-bugs"))]
mod audit;
mod cancel_waiters;
pub mod catalog;
pub mod collections;
pub mod config;
mod consensus;
mod control;
mod core;
pub mod erasure;
pub mod error;
mod format;
#[cfg(any(test, feature = "injected-bugs"))]
pub mod format_samples;
pub mod ids;
pub mod indexes;
mod leader;
mod leases;
pub mod limits;
mod local_reads;
pub mod log;
pub mod marks;
mod membership;
pub mod mirror;
mod node_context;
mod pulses;
pub mod quorum_recovery;
pub mod reads;
mod recovery_steps;
mod replica;
mod replication;
mod requests;
pub mod salvage;
#[cfg(any(test, feature = "injected-bugs"))]
pub mod scripted;
pub mod scrub;
pub mod shard;
pub mod store;
pub mod time;
mod timers;
mod tracker;
pub mod transactions;
mod turn;

pub use api::inputs_outputs::{Input, Outputs, TurnBatch};
pub use config::CoreConfig;
pub use control::{copy_forecast, remaining_moves};
pub use core::Core;
pub use error::{Error, OpenError};
pub use time::Now;
