//! `kv-chaos`: tests Meridian's behavior under faults against its guarantees.
//!
//! * `meridian_sim` simulates a cluster, and has the checkers.
//! * `processes` checks the same guarantees against real processes, to cover behavior that a
//!   simulated disk cannot reproduce.
//! * `workloads` generates load on a live cluster.
//! * `experiments` runs experiments that are defined in files, on the simulator or on real nodes,
//!   and produces a verdict and a report.
//! * `histories` stores the checkers' input, the histories of operations, as files.

pub mod experiments;
pub mod histories;
pub mod processes;
pub mod workloads;
