//! Erases a prefix: removes every record that has the name or a value of one of its keys, on every node.
//!
//! An erasure has no stored state. It proceeds in *rounds*. In each, every node *surveys* its own store, and the
//! leader of each shard proposes to remove the *traces* that it has found. The results determine the next stage:
//!
//! ```text
//! Keys     delete the keys; wait until their tombstones are collected and the mirrors have dropped them
//! History  trim the outboxes and the other logs, and discard stored results
//! Logs     commit a barrier in each group; wait until every replica has compacted its Raft log through it
//! Files    every node purges its files
//! Check    survey again
//! ```
//!
//! A round that finds a trace returns to the stage that removes it.
//!
//! Invariants:
//! * An erasure succeeds only if every node has itself found no trace, both before and after its purge.
//! * History is trimmed only after all zones have collected the tombstones, so no zone needs anti-entropy for it.
//! * Every log entry that names the prefix precedes the barriers, which follow a round without traces.
//!
//! The driver runs these functions outside the core's turns. See `docs/internals/erasure.md`.

mod coordinator;
mod index_entries;
mod key_records;
mod other_records;
mod purged_ranges;
mod survey;

pub use coordinator::{Erasure, ErasureFailure, ErasureStage};
pub use purged_ranges::{has_records, is_stored_in, keyspace_ranges, prefix_ranges};
pub use survey::{
    NodeSurvey, ReplicaLog, ShardSurvey, has_other_copies, survey_logs, survey_shard,
};
