//! Transactions over several shards, and views of whole keyspaces.

pub(crate) mod attempts;
mod coordinator;
mod parts;
mod recovery;
pub(crate) mod views;
