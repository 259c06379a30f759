//! Measurements on clusters of real `kv-node` processes, and what they share with the `experiments` module.
//!
//! * `modes` measures the guarantees of each replication mode, with slow links and a zone that is partitioned and then lost.
//! * `lag` and `failover` each measure one time, on three zones with network delays between them.
//! * `recording_writer`, `acked_writes` and `convergence_checks` check that no acknowledged write is lost.
//! * `lossy_fs` is a disk that discards data that was not fsynced.

pub mod acked_writes;
pub(crate) mod convergence_checks;
mod cpu_steal;
mod experiment_runner;
pub mod failover;
mod harness;
pub mod lag;
pub mod lossy_fs;
mod markdown_table;
mod max_put_rate;
pub mod modes;
mod put_load;
pub(crate) mod recording_writer;
mod repeated_runs;
mod replication_backlog;
pub(crate) mod shard_leaders;
mod three_zone_cluster;
mod timed_client;
