//! How a node's data is laid out in the storage engine: storage keys, record encodings, and the
//! buffer that collects the writes of one event-loop iteration.

pub mod keys;
pub(crate) mod member_index;
pub mod meta;
pub mod record;
pub(crate) mod record_cache;
pub mod shard_indexes;
pub mod txn_records;
pub mod write_times;
pub mod write_workspace;
