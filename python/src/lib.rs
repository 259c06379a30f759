//! `meridian._native`: the Rust client as the Python package `meridian` uses it.
//!
//! **What this is.** A thin layer: each call makes a [`Pending`](pending::Pending), for which a thread waits, or a task of an
//! event loop. Errors become exceptions in `meridian/errors.py`; times are whole milliseconds, tokens are text.
//!
//! **What this is not.** What people use: names, defaults, types and documentation are Python's, in `meridian/`.
//!
//! **Invariants.**
//! * Nobody waits for the cluster while he holds the interpreter, nor for the interpreter while he holds a lock.
//! * What an answer brings is in somebody's hands, or given up: a call that is cancelled leaves no lease and no view behind, and an
//!   iteration goes on where it was.
//! * A forked process touches nothing that its parent has made, and connects again.
//!
//! **What to read.** `pending`, then `keyspace`.

mod bell;
mod cache;
mod columns;
mod connection;
mod errors;
mod feed;
mod keyspace;
mod lease;
mod options;
mod parts;
mod pending;
mod results;
mod runtime;
mod transaction;
mod update;
mod view;

use pyo3::pymodule;

#[pymodule]
mod _native {
    #[pymodule_export]
    const VERSION: &str = env!("CARGO_PKG_VERSION");

    #[pymodule_export]
    use super::cache::Cache;
    #[pymodule_export]
    use super::feed::Feed;
    #[pymodule_export]
    use super::keyspace::{Keyspace, connect, unconnected};
    #[pymodule_export]
    use super::lease::{Lease, acquire};
    #[pymodule_export]
    use super::parts::{PartRows, Parts, open_parts};
    #[pymodule_export]
    use super::pending::Pending;
    #[pymodule_export]
    use super::transaction::Transaction;
    #[pymodule_export]
    use super::view::{View, open_view};
}
