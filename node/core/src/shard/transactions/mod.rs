//! A shard's side of transactions. The top-level `transactions` module coordinates the shards.
//!
//! * `commit` applies single-shard transactions and the steps of two-phase commit.
//! * `conditions` evaluates a transaction's comparisons.
//! * `locks` tracks the keys that prepared transactions have locked.
//! * `range_reads` reads key ranges and detects later changes to them.

pub(super) mod commit;
pub(crate) mod conditions;
pub(super) mod locks;
pub(crate) mod range_reads;
pub(crate) mod transaction_log;
