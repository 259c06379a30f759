//! Expiry and garbage collection in a shard.
//!
//! The leader scans for data that can be removed and proposes a log operation, so that every
//! replica removes the same data.
//!
//! * `expiry` turns versions whose TTL has passed into tombstones, and `counter_ttl` has the
//!   additional rules for counters.
//! * `tombstone_gc` drops tombstones that no zone needs any more.
//! * `stranded_tombstones` removes those that only some zones could drop.
//! * `lww_losers` drops last-writer-wins losers after their retention time.
//! * `deletion_log` records the dropped keys for incremental backups.
//! * `index_watermarks` lets scans skip the deleted entries at the start of an index.

mod counter_ttl;
mod deletion_log;
pub mod expiry;
pub(super) mod index_watermarks;
pub mod lww_losers;
pub(crate) mod own_ttls;
pub(crate) mod stranded_tombstones;
pub mod tombstone_gc;
