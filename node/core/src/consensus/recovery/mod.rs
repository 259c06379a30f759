//! Detects and handles a store that is damaged, lost or rolled back.
//!
//! * `damaged_store`: a stored value cannot be read.
//! * `rollback_detection`: the store was restored from an old copy.
//! * `vote_hold`: the replica stays out of elections until it has the entries that it has lost.
//! * `lost_op_ids`: the group no longer remembers operations that it may have executed.

pub(super) mod damaged_store;
mod forced_quorum;
pub(super) mod lost_entries;
mod lost_op_ids;
pub(super) mod rollback_detection;
pub(super) mod vote_hold;
