//! `meridian._native`: the bindings through which the Python package `meridian` uses the Rust
//! client.
//!
//! This layer is thin. Each request returns a [`Pending`](pending_call::Pending), which either a
//! thread or an event loop task waits for. Errors become the exceptions in `meridian/errors.py`.
//! Times are passed as integer milliseconds, and tokens as strings.
//!
//! The public API, with its names, defaults, types and documentation, is written in Python in
//! `meridian/`.
//!
//! # Invariants
//!
//! * A thread never waits for the cluster while it holds the GIL, and never waits for the GIL while
//!   it holds a lock.
//! * Only Python's own threads call Python, so none does while the interpreter shuts down.
//! * Every resource in a response is either handed to an owner or released. A cancelled call leaks
//!   no lease and no view, and a cancelled iteration resumes where it stopped.
//! * A forked process does not touch any object that its parent created. It opens its own
//!   connections.
//!
//! # Layout
//!
//! `pending_call` drives calls from blocking and asynchronous Python, and `keyspace` defines the
//! single-key operations.

mod arrow_batch;
mod cache;
mod collections;
mod connection;
mod errors;
mod indexes;
mod keyspace;
mod keyspace_admin;
mod lease;
mod options;
mod parallel_read;
mod pending_call;
mod result_feed;
mod results;
mod runtime;
mod snapshot_view;
mod trace;
mod transaction;
mod update;
mod waker;

use pyo3::pymodule;

#[pymodule]
mod _native {
    #[pymodule_export]
    const VERSION: &str = env!("CARGO_PKG_VERSION");

    #[pymodule_export]
    use super::cache::Cache;
    #[pymodule_export]
    use super::indexes::{create_index, drop_index, list_indexes, query_index};
    #[pymodule_export]
    use super::keyspace::{Keyspace, connect, unconnected};
    #[pymodule_export]
    use super::keyspace_admin::{alter_keyspace, create_keyspace, delete_keyspace, list_keyspaces};
    #[pymodule_export]
    use super::lease::{Lease, acquire};
    #[pymodule_export]
    use super::parallel_read::{PartRows, Parts, open_parts};
    #[pymodule_export]
    use super::pending_call::Pending;
    #[pymodule_export]
    use super::result_feed::Feed;
    #[pymodule_export]
    use super::results::LazyRevision;
    #[pymodule_export]
    use super::snapshot_view::{View, open_view};
    #[pymodule_export]
    use super::trace::Trace;
    #[pymodule_export]
    use super::transaction::Transaction;
    #[pymodule_export]
    use super::waker::Wakeups;
}
