//! `kv-chaos drive`: runs a workload against a live cluster and records a history for the checkers.
//!
//! Each workload has its own file. This module does not start or stop nodes and injects no faults;
//! that is left to the caller. The `experiments` module combines load and faults.
//!
//! Invariants:
//! * Every operation that was sent is in the history. An unknown outcome is recorded as `info`.
//! * A transaction in the history is a single attempt. The client library's transaction retries are
//!   never used.
//! * The history file is written at the end of a run, even if the run was interrupted.
//!
//! Start with `session` (the state that all clients share) and `workers` (the loop that runs the
//! clients), then read a workload.

mod args;
mod bank;
mod key_pool;
pub mod register;
mod retry;
mod run;
mod session;
mod set;
mod txn_workloads;
mod workers;

pub use args::DriveArgs;
pub use bank::{BankRun, OutcomeCounts, drive as drive_bank};
pub use run::main;
pub use session::{OutcomeCounters, WorkloadSession, WorkloadSettings};
pub use txn_workloads::drive as drive_lists;
