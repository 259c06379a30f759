//! The decisions behind scrubbing a store and rebuilding a damaged one. See
//! `docs/internals/self-healing.md`.
//!
//! * `checksums` reads a store slice by slice, which verifies its checksums.
//! * `comparison` finds the records in which two replicas of a shard differ.
//! * `rebuild_policy` decides whether a node may discard its store.
//! * `value_repair` repairs single values while a rebuild cannot start.
//!
//! A scrub reads far more than a turn may, so none of this runs in a core. The driver (the server or
//! the simulator) calls these functions with views of its store, and does the waiting and the RPCs.

pub mod checksums;
pub mod comparison;
pub mod rebuild_policy;
pub mod value_repair;
