//! A request's way: where it goes, and what is answered.

pub(crate) mod acks;
pub(crate) mod answers;
mod ask;
mod backups;
mod damaged_reads;
mod handover;
mod put;
mod route;
pub(crate) mod writable;
