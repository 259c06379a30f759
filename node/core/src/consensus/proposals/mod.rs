//! The queues and caches that hold operations before they are applied.
//!
//! * `proposer`: the handle through which other components queue operations.
//! * `merge_queue`: writes replicated from other zones, which are proposed gradually.
//! * `cleanup_pacer`: the schedule and budget of expiry and garbage collection.
//! * `lock_wait`: writes that are blocked by a prepared transaction.
//! * `cache`: proposed commands, kept so that the leader does not have to decode its own entries.

pub(super) mod cache;
pub(super) mod cleanup_pacer;
mod lock_wait;
pub(super) mod merge_queue;
pub(super) mod proposer;
