//! The handover: when a keyspace is altered, transfers leases, the op ids of transactions and the
//! results of writes from the old groups to the new groups that replace them. None of these is
//! replicated with the writes.
//!
//! An old group reads them in pages (`read_pages`), and a new group applies the pages
//! (`apply_pages`). A *round* is one attempt of the alter to seal the old groups, that is, to close
//! them to writes.
//!
//! Invariants:
//! * a page is applied only if it starts where the last one ended, so lost, repeated and reordered
//!   pages leave no gap;
//! * leases are read only from a group that is sealed in the requested round, where they no longer
//!   change;
//! * the first page of a round removes the leases of earlier rounds.

mod apply_pages;
mod read_pages;

pub(crate) use read_pages::{read_page, written_key_hash};
