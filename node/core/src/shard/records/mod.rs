//! The stored records of a shard's keys.
//!
//! * `versions` loads and stores sibling sets, and maintains the indexes and totals derived from
//!   them.
//! * `key_reader` reads a key as clients see it, including the fields of its map.
//! * `damaged_values` lets a replica apply entries to a key whose large value is unreadable.

pub(super) mod collection_reader;
pub(crate) mod damaged_values;
pub(super) mod indexed_members;
pub mod key_reader;
pub(crate) mod live_bytes;
pub mod versions;
