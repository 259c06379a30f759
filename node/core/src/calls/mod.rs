//! Request handling: routes each request to its group, validates it, and builds the response.
//!
//! `route` is the entry point, and `put` is its fast path. `respond` and `zone_acks` complete the
//! requests.

pub(crate) mod acks;
pub(crate) mod answers;
mod ask;
mod backups;
mod damaged_reads;
mod handover;
mod put;
mod route;
pub(crate) mod writable;
