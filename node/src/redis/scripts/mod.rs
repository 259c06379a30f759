//! Scripts of clients: Lua that runs in this node, on what its keys hold, as one transaction with what stands beside it.
//!
//! | module | job |
//! |---|---|
//! | `commands` | `EVAL`, its variants, and `SCRIPT` |
//! | `known`, `sharing`, `legacy_keys` | scripts by name: in memory, at other nodes, and as keys of earlier releases |
//! | `pool`, `machine`, `progress` | the threads, one run, and its limits |
//! | `functions`, `values` | the table `redis`; conversion between Lua values and replies |
//! | `bits`, `json`, `msgpack`, `packed`, `random`, `patterns` | the libraries of Redis, and the bound on pattern matching |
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
mod legacy_keys;
pub(super) mod machine;
mod msgpack;
mod packed;
mod patterns;
mod pool;
mod progress;
mod random;
mod sharing;
#[cfg(test)]
mod tests;
mod text;
mod values;

use std::sync::Arc;

use bytes::Bytes;

use crate::links::log_limit::LogLimit;
use known::Known;
use pool::Pool;
use text::Script;

/// What the door keeps of all scripts.
#[derive(Debug, Default)]
pub(super) struct Scripts {
    pub(super) pool: Pool,
    known: Known,
    file_errors: LogLimit,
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
