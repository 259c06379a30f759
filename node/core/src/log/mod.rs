//! The contents and encoding of the Raft log entries of data groups.

pub mod command;
pub(crate) mod entry;
pub mod outbox_trim;
pub mod streams;
pub mod two_phase;
pub mod value_locator;
