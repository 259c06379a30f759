//! The core's data in the storage engine: key layouts, record encodings, and the write buffer of a
//! turn.

pub mod keys;
pub mod meta;
pub mod record;
pub(crate) mod record_cache;
pub mod txn_records;
pub mod workspace;
