//! The state that a shard keeps for replication between zones, and the log operations that change
//! it. The messages and timers are in the top-level `replication` module.
//!
//! * `outbox` stores effects for other zones, and `merge` applies the effects received from them.
//! * `anti_entropy` reads range hashes and key states, and `anti_entropy_join` applies the key
//!   states of another zone.
//! * `quarantine` gives a group a new incarnation after its store was rolled back.
//! * `zone_fencing` rejects the writes of a retired zone.
//! * `recovered_writes` lists the writes that arrive from a former home zone after a mirror was
//!   promoted.

pub mod anti_entropy;
mod anti_entropy_join;
mod merge;
pub mod outbox;
mod quarantine;
pub mod recovered_writes;
mod zone_fencing;
