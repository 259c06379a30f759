//! Request handling: routes each request to its Raft group, validates it, and builds the response.
//!
//! `route` is the entry point, and `put_fast_path` is its shortcut for plain puts. `respond` and
//! `zone_acks` complete the requests.

mod alter_handover;
mod backups;
mod control;
mod damaged_reads;
mod erasure;
mod internal;
mod lease_checks;
mod put_fast_path;
pub(crate) mod reservations;
pub(crate) mod respond;
mod route;
pub(crate) mod size_quota;
pub(crate) mod validate_write;
pub(crate) mod zone_acks;
