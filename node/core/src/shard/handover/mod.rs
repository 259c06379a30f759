//! Transfers transaction op ids and leases to the successor groups when a keyspace is altered.
//! Neither kind of record is replicated with effects.
//!
//! An old group reads them in pages (`source`), and a successor group applies the pages (`adopt`).
//!
//! Invariants:
//! * a page is applied only at the stored position, so lost, repeated and reordered pages leave no
//!   gap;
//! * leases are read only from a group that is sealed in the requested round, where they no longer
//!   change;
//! * the first page of a round removes the leases of earlier rounds.

mod adopt;
mod source;

pub(crate) use source::read_page;
