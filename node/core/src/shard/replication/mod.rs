//! The state that a shard keeps for replication between zones, and the log operations that change
//! it. The messages and timers are in the top-level `replication` module.
//!
//! * `outbox` stores effects until other zones have them, and `merge_effects` applies the ones
//!   received from other zones. `backlog` measures what a zone is missing.
//! * `anti_entropy` reads range hashes and sibling sets, `key_comparison` finds the keys that differ,
//!   and `anti_entropy_join` merges the sibling sets of another zone.
//! * `rollback_quarantine` gives a group a new incarnation after its store was rolled back.
//! * `zone_fencing` rejects the writes of a zone that was permanently removed.
//! * `recovered_writes` lists the writes that arrive from the former home zone of a `snapshot`
//!   keyspace after a failover.

pub mod anti_entropy;
pub(super) mod anti_entropy_join;
pub(crate) mod backlog;
pub(crate) mod copy_page;
pub(crate) mod key_comparison;
mod merge_effects;
pub mod outbox;
pub mod recovered_writes;
mod rollback_quarantine;
mod zone_fencing;

pub(crate) use zone_fencing::ALL_WRITES;
