//! Fault-injection and measurement experiments on clusters of real `kv-node` processes.
//!
//! The basic experiment, `kv-chaos local`, repeatedly kills nodes with SIGKILL under load. The
//! simulator runs only a node's deterministic state machine, on a simulated disk. This experiment
//! runs the complete server on RocksDB, and with `--lossy` on a file system that discards data that
//! was not fsynced. Runs are not exactly reproducible: the seed determines which node is killed and
//! when, but everything else depends on the machine.
//!
//! After the zones have converged, the experiment checks that:
//! * the invariants of `acked_writes` hold in every zone;
//! * all zones have equal digests (hashes of their data);
//! * no node exited unexpectedly, failed to restart, or panicked.
//!
//! Start with `acked_writes` (the guarantee), `recording_writer` (the writers), `kill_experiment`
//! (the sequence of steps) and `lossy_fs` (the disk).
//!
//! The other experiments use the same kind of cluster:
//! * `bank_experiment` runs transactions that transfer money while nodes are killed.
//! * `watch` checks the exact sequence of changes that a watcher receives.
//! * `redis` checks that Redis commands take effect at most once under kills and partitions.
//! * `redis_reads` checks that Redis reads of several keys see real states, in every mode.
//! * `modes` measures the guarantees of each replication mode, with slow links and a zone that is
//!   partitioned and then lost.
//! * `cache`, `lag`, `failover` and `mirrors` each measure one guarantee, on three
//!   zones with network delays between them.

pub mod acked_writes;
mod bank_experiment;
pub mod cache;
pub(crate) mod convergence_checks;
mod cpu_steal;
mod experiment_runner;
pub mod failover;
mod harness;
mod kill_experiment;
mod kill_experiment_args;
pub mod lag;
pub mod locks;
pub mod lossy_fs;
mod markdown_table;
mod max_put_rate;
pub mod mirrors;
pub mod modes;
mod put_load;
pub(crate) mod recording_writer;
pub mod redis;
pub mod redis_reads;
mod repeated_runs;
mod replication_backlog;
pub(crate) mod shard_leaders;
mod three_zone_cluster;
mod timed_client;
pub mod watch;

pub use bank_experiment::{BankArgs, main as bank_main};
pub use kill_experiment::main;
pub use kill_experiment_args::KillExperimentArgs;
