//! `kv-chaos soak`: a long mixed load on three zones, which continues through faults and administration.
//!
//! * `run`: the phases of a run, in order;
//! * `setup`: the options, the keyspaces, and the `kv` that administers them;
//! * `key_worker`, `queue`, `watcher`: the clients, which share a `load_state`;
//! * `ledger`: the values that each key may have;
//! * `steps`: the faults and administrative operations;
//! * `samples`, `report`: the curves, and the check that none keeps growing.

mod key_worker;
mod ledger;
mod load_state;
mod queue;
mod report;
mod run;
mod samples;
mod setup;
mod steps;
mod watcher;

pub use run::soak;
pub use setup::SoakArgs;
