//! `kv-chaos`: tests Meridian's behavior under faults against its guarantees.
//!
//! * `sim` simulates a cluster. It runs the production state machine (`meridian_core`) on virtual
//!   clocks, networks and disks, and one seed determines one run.
//! * `processes` checks the same guarantees against real processes, to cover behavior that a
//!   simulated disk cannot reproduce.
//! * `workloads` generates load on a live cluster.
//! * `experiments` runs experiments that are defined in files, on the simulator or on real nodes,
//!   and produces a verdict and a report.
//! * `checkers` and `serializability` contain the checkers, with one file per guarantee.
//! * `histories` stores the checkers' input, the histories of operations, as files.
//!
//! A checker never relies on the code under test to confirm that this code is correct.

pub mod checkers;
pub mod experiments;
pub mod histories;
#[cfg(feature = "local")]
pub mod processes;
pub mod scale;
pub mod serializability;
pub mod sim;
pub mod wan;
#[cfg(feature = "local")]
pub mod workloads;
