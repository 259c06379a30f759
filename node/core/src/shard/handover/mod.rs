//! The handover of transaction op ids and leases in an alter: an old group reads pages (`source`), and a successor group applies them
//! (`adopt`). Neither kind of record is replicated with effects.
//!
//! Invariants:
//! * a page is applied only at the stored position, so lost, repeated and reordered pages leave no gap;
//! * leases are read only from a group that is sealed in the requested round, where they no longer change;
//! * the first page of a round removes the leases of earlier rounds.

mod adopt;
mod source;

pub(crate) use source::read_page;
