//! Scripts of clients: Lua that runs in this node, on what its keys hold, as one transaction with what stands beside it.
//!
//! ```text
//! commands  EVAL and its kin, SCRIPT        machine    one run, within its bounds
//! known     texts by name; zone: all nodes'  functions  what a script finds under `redis`
//! pool      a few at once                   values     between Lua's values and replies
//!                                           json, msgpack, packed, bits: libraries that scripts know from Redis
//! ```
//!
//! What it is not: nothing is asked of the store while a script runs. Where it looks at a key that was not read, it runs again from its
//! beginning, at the same time by its clock, and nothing is left of the run before.
//!
//! Invariants: a script reaches nothing but its arguments and keys; however it is written, it ends in time and keeps to its memory.

mod bits;
mod commands;
mod functions;
mod json;
mod known;
pub(super) mod machine;
mod msgpack;
mod packed;
mod pool;
mod progress;
#[cfg(test)]
mod tests;
mod text;
mod values;
mod zone;

use std::sync::Arc;

use bytes::Bytes;

pub(super) use zone::{PREFIX as RESERVED, is_reserved};

use known::Known;
use pool::Pool;
use text::Script;

/// What the door keeps of all scripts.
#[derive(Debug, Default)]
pub(super) struct Scripts {
    pub(super) pool: Pool,
    known: Known,
}

/// A script with what it is called with.
#[derive(Debug)]
pub(super) struct Call {
    script: Arc<Script>,
    pub(super) keys: Vec<Bytes>,
    arguments: Vec<Bytes>,
    may_write: bool,
    /// Of `math.random`: another for each call, and the same in each of its runs, which else might ask for other keys for ever.
    seed: i32,
}

impl Call {
    pub(super) fn reads_only(&self) -> bool {
        !self.may_write || self.script.reads_only
    }
}
