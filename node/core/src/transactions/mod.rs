//! Transactions over several shards, which use two-phase commit, and views: read-only snapshots of
//! entire keyspaces.
//!
//! `split` validates a transaction and divides it by shard. `coordinator` runs the commit protocol
//! for the attempts in `attempts`, and `recovery` completes transactions whose coordinator has
//! failed. `write_level` waits for other zones, and `torn_search` finds the transactions that a loss has left
//! incomplete. `views` implements the views.

pub(crate) mod attempts;
mod coordinator;
mod recovery;
mod split;
pub mod torn_search;
pub(crate) mod views;
pub(crate) mod write_level;
