//! Reads, writes and scans of keys, counters and maps.

pub(crate) mod counter;
pub(crate) mod field_conflicts;
pub(crate) mod field_selection;
pub(crate) mod kept_ttl;
pub(crate) mod key_operations;
pub(crate) mod keyspace;
pub(crate) mod many_keys;
pub(crate) mod map;
pub(crate) mod reservation;
pub(crate) mod result_streams;
pub(crate) mod scan;
pub(crate) mod update;
pub(crate) mod update_change;
