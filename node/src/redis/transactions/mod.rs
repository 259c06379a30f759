//! Optimistic transactions, which run `MULTI` blocks, scripts, and all data commands that cannot be
//! sent to the store as a single operation.
//!
//! | module | responsibility |
//! |---|---|
//! | `multi` | `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH` |
//! | `execute` | the loop that reads keys, runs the commands (steps), commits, and retries after a conflict |
//! | `read_set`, `steps`, `commit` | the three phases of one attempt |
//! | `key_latches`, `script_batching` | avoid conflicts between the clients of one node on hot keys |

mod commit;
mod execute;
pub(super) mod key_latches;
mod multi;
pub(super) mod read_set;
pub(super) mod script_batching;
pub(super) mod steps;
