//! Optimistic transactions, which run `MULTI` blocks, scripts, and all data commands that cannot be
//! sent to the store as a single operation.
//!
//! | module | responsibility |
//! |---|---|
//! | `multi`, `watched_keys` | `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH` |
//! | `schedule` | decides where and with which others a transaction runs |
//! | `member_write` | commands on one collection, which the store evaluates without a transaction |
//! | `key_queue`, `batch` | transactions that share keys wait for each other, and commit together |
//! | `hot_keys`, `forward`, `forward_server` | contended transactions of all nodes meet at one node |
//! | `execute` | the loop that reads keys, runs the commands (steps), commits, and retries after a conflict |
//! | `read_set`, `steps`, `commit` | the three phases of one attempt |
//! | `dependencies`, `validation` | the conditions on the reads; their check in a transaction without writes |
//! | `outcome` | the result of a transaction |

pub(super) mod batch;
mod commit;
mod dependencies;
mod execute;
mod forward;
mod forward_server;
pub(super) mod hot_keys;
mod injected_bugs;
mod key_queue;
mod member_write;
mod multi;
mod outcome;
pub(super) mod read_set;
mod schedule;
pub(super) mod steps;
mod validation;
pub(super) mod watched_keys;
