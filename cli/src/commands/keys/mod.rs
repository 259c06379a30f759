//! Commands that read and write keys.
//!
//! * `put_delete`, `get`, `expiry` and `explain` operate on one key; `scan`, `delete_many`, `erase` and
//!   `watch` cover ranges of keys.
//! * `conflicts` lists the keys that have several siblings, and `resolve` replaces the siblings
//!   with one value.
//! * `counter` and `map` operate on the data types of the same names.

pub(super) mod collections;
pub(super) mod conflicts;
pub(super) mod counter;
mod delete_many;
pub(super) mod erase;
pub(super) mod expiry;
pub(super) mod explain;
pub(super) mod get;
pub(super) mod map;
pub(super) mod put_delete;
pub(super) mod resolve;
pub(super) mod scan;
pub(super) mod watch;
