//! Runs the Lua scripts of Redis clients. A script runs on this node against the values of its
//! keys, in one transaction with any other commands of the same `MULTI`.
//!
//! | module | responsibility |
//! |---|---|
//! | `commands` | `EVAL`, its variants, and `SCRIPT` |
//! | `compilation`, `loading` | parsing the shebang line, and compilation; compiling into the cache |
//! | `cache`, `sharing`, `legacy_keys` | finding scripts by name: in memory, at other nodes, and in the keys that earlier releases used |
//! | `thread_pool`, `vm`, `run_state` | the threads, one run of a script, and its limits |
//! | `redis_lib`, `lua_values` | the `redis` table; conversion between Lua values and replies |
//! | `bit_lib`, `json`, `msgpack`, `struct_lib`, `random`, `pattern_limits` | the Lua libraries of Redis, and the limit on pattern matching |
//!
//! The store is never called while a script runs. If a script accesses a key that has not been
//! read, the key is read and the script runs again from the start. The new run sees the same clock
//! time, and all effects of the previous run are discarded.
//!
//! Invariants:
//! * A script can access only its arguments and keys.
//! * Every script, however it is written, ends within its time limit and stays within its memory
//!   limit.

mod bit_lib;
mod cache;
mod commands;
mod compilation;
mod json;
mod legacy_keys;
mod loading;
mod lua_values;
mod msgpack;
mod pattern_limits;
mod random;
mod redis_lib;
mod run_state;
mod sharing;
mod struct_lib;
#[cfg(test)]
mod tests;
mod thread_pool;
pub(super) mod vm;

use std::sync::Arc;

use bytes::Bytes;
use meridian_node_server::support::log_limiter::LogLimiter;
use meridian_proto::peer::v1 as peer;

use cache::ScriptCache;
use compilation::Script;
use thread_pool::ScriptPool;

/// The scripting state that all connections share: the thread pool and the cache of compiled
/// scripts.
#[derive(Debug, Default)]
pub(super) struct ScriptEngine {
    pub(super) pool: ScriptPool,
    cache: ScriptCache,
    file_errors: LogLimiter,
}

/// One invocation of a script, with its keys and arguments.
#[derive(Debug)]
pub(super) struct ScriptCall {
    script: Arc<Script>,
    pub(super) keys: Vec<Bytes>,
    arguments: Vec<Bytes>,
    may_write: bool,
    /// The seed of `math.random`. It differs between calls, but stays the same when the script is
    /// rerun after its missing keys were read. Otherwise each run might access different keys, and
    /// the call would never finish.
    seed: i32,
}

impl ScriptCall {
    pub(super) fn name(&self) -> &str {
        &self.script.name
    }

    pub(super) fn to_wire(&self) -> peer::RedisStep {
        peer::RedisStep {
            arguments: self.arguments.clone(),
            script: Some(peer::RedisScript {
                source: self.script.text.clone(),
                keys: self.keys.clone(),
                may_write: self.may_write,
                seed: self.seed,
            }),
        }
    }

    pub(super) fn is_read_only(&self) -> bool {
        !self.may_write || self.script.is_read_only
    }
}
