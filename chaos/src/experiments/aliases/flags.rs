//! The flags of the commands that stand for built-in experiments.

use std::path::PathBuf;

use clap::Args;
use meridian_cluster::topology::ClusterShape;

use crate::experiments::file::parse_ms;
use crate::experiments::workloads::bank::Bank;
use crate::experiments::workloads::cache::CachedReads;
use crate::experiments::workloads::locks::Locks;
use crate::experiments::workloads::mirrors::Mirrors;
use crate::experiments::workloads::redis::RedisCommands;
use crate::experiments::workloads::redis_reads::RedisReads;
use crate::experiments::workloads::watch::Watches;
use crate::experiments::workloads::writes::Writes;

/// The flags that all of them have.
#[derive(Clone, Debug, Args)]
pub(in crate::experiments) struct CommonFlags {
    /// Random seed for the operations and the targets of the faults. Runs on real processes are not otherwise reproducible.
    #[arg(long, default_value_t = 1)]
    pub(in crate::experiments) seed: u64,
    /// Print the result as JSON, for `kv-chaos compare` and for scripts.
    #[arg(long)]
    pub(in crate::experiments) json: bool,
    /// Write a self-contained HTML report to this file.
    #[arg(long, value_name = "FILE")]
    pub(in crate::experiments) report: Option<PathBuf>,
    /// Number of core threads per node. Default: 1, or 2 for `mirrors`.
    #[arg(long)]
    pub(super) core_threads: Option<u32>,
    /// Path of the `kv-node` binary. Default: `$KV_NODE_BIN`, or `kv-node` in this program's directory.
    #[arg(long)]
    pub(super) node_bin: Option<PathBuf>,
    /// Save the node logs in this directory.
    #[arg(long)]
    pub(super) keep: Option<PathBuf>,
}

/// The flags of `kv-chaos local`.
#[derive(Clone, Debug, Args)]
pub struct LocalFlags {
    /// Cluster size as ZONESxNODES, for example 3x1, 3x3 or 1x3.
    #[arg(long, default_value = "3x1")]
    pub(super) cluster: ClusterShape,
    /// Number of times to kill a node.
    #[arg(long, default_value_t = 20)]
    pub(super) kills: u64,
    /// Maximum time from a restart to the next kill, in milliseconds. The minimum is half of this value.
    #[arg(long, default_value_t = 4000)]
    pub(super) every_ms: u64,
    /// Number of writers per zone.
    #[arg(long, default_value_t = Writes::default().writers)]
    pub(super) writers: u64,
    /// Simulate power loss: store the data on a FUSE file system that discards writes that were not fsynced when a node is killed.
    #[arg(long)]
    pub(super) lossy: bool,
    /// Make the --lossy file system ignore fsync. The run must then fail, which verifies that it detects lost writes.
    #[arg(long, requires = "lossy")]
    pub(super) deaf: bool,
    #[command(flatten)]
    pub(super) common: CommonFlags,
}

/// The flags of `kv-chaos bank`.
#[derive(Clone, Debug, Args)]
pub struct BankFlags {
    /// Cluster size as ZONESxNODES, for example 3x1, 3x3 or 1x3.
    #[arg(long, default_value = "1x3")]
    pub(super) cluster: ClusterShape,
    /// Duration of the workload, in minutes.
    #[arg(long, default_value_t = 10.0)]
    pub(super) minutes: f64,
    /// Time from a restart to the next kill, in seconds.
    #[arg(long, default_value_t = 15)]
    pub(super) kill_every: u32,
    /// Number of accounts.
    #[arg(long, default_value_t = Bank::default().accounts)]
    pub(super) accounts: u64,
    /// Number of concurrent clients.
    #[arg(long, default_value_t = Bank::default().clients)]
    pub(super) clients: u64,
    /// Write the history of operations to this file.
    #[arg(long)]
    pub(super) history: Option<String>,
    #[command(flatten)]
    pub(super) common: CommonFlags,
}

/// The flags of `kv-chaos watch`.
#[derive(Clone, Debug, Args)]
pub struct WatchFlags {
    /// Minimum number of acknowledged writes.
    #[arg(long, default_value_t = 1_000_000)]
    pub(super) changes: u64,
    /// Number of times to kill a shard leader.
    #[arg(long, default_value_t = 20)]
    pub(super) leader_changes: u64,
    /// Number of times to close the watch in the middle of a batch and resume it, within that number of writes.
    #[arg(long, default_value_t = 40)]
    pub(super) drops: u64,
    /// Number of writers, each with one write in flight.
    #[arg(long, default_value_t = Watches::default().writers)]
    pub(super) writers: u64,
    #[command(flatten)]
    pub(super) common: CommonFlags,
}

/// The flags of `kv-chaos locks`.
#[derive(Clone, Debug, Args)]
pub struct LocksFlags {
    /// Minimum number of times to acquire the lease.
    #[arg(long, default_value_t = 1000)]
    pub(super) acquisitions: u64,
    /// Number of processes that compete for the lease.
    #[arg(long, default_value_t = Locks::default().contenders)]
    pub(super) contenders: u64,
    /// TTL of the lease, in milliseconds or with a unit, such as 1s or 500ms.
    #[arg(long, default_value_t = Locks::default().ttl_ms, value_parser = parse_ttl)]
    pub(super) ttl: u64,
    /// Pause one in this many lease holders for longer than the TTL. 0 disables pauses.
    #[arg(long, default_value_t = Locks::default().pause_one_in)]
    pub(super) pause_one_in: u64,
    /// Cluster size as ZONESxNODES, for example 3x1, 3x3 or 1x3.
    #[arg(long, default_value = "1x3")]
    pub(super) cluster: ClusterShape,
    #[command(flatten)]
    pub(super) common: CommonFlags,
}

/// The flags of `kv-chaos cache`.
#[derive(Clone, Debug, Args)]
pub struct CacheFlags {
    /// Replication mode of the keyspace.
    #[arg(long, default_value = "sync", value_parser = ["sync", "async"])]
    pub(super) mode: String,
    /// Maximum staleness that the cache allows, in milliseconds.
    #[arg(long, default_value_t = CachedReads::default().max_age_ms)]
    pub(super) max_age_ms: u64,
    /// Number of keys.
    #[arg(long, default_value_t = CachedReads::default().keys)]
    pub(super) keys: u64,
    /// Duration of each of the five phases, in seconds. Must be longer than --max-age-ms.
    #[arg(long, default_value_t = 5)]
    pub(super) seconds: u32,
    /// Three one-way network delays in milliseconds: between zones 1 and 2, zones 2 and 3, and zones 1 and 3.
    #[arg(long, value_delimiter = ',', default_value = "30,50,70")]
    pub(super) delays_ms: Vec<u64>,
    #[command(flatten)]
    pub(super) common: CommonFlags,
}

/// The flags of `kv-chaos mirrors`.
#[derive(Clone, Debug, Args)]
pub struct MirrorsFlags {
    /// Number of times to kill the mirror's node.
    #[arg(long, default_value_t = 50)]
    pub(super) kills: u64,
    /// Three one-way network delays in milliseconds: between zones 1 and 2, zones 2 and 3, and zones 1 and 3.
    #[arg(long, value_delimiter = ',', default_value = "30,50,70")]
    pub(super) delays_ms: Vec<u64>,
    /// Interval between snapshots, in milliseconds.
    #[arg(long, default_value_t = 200)]
    pub(super) interval_ms: u64,
    /// Number of shards in the keyspace.
    #[arg(long, default_value_t = 8)]
    pub(super) shards: u32,
    /// Number of chain writers. Each updates its own keys in a fixed order, so that an inconsistent snapshot can be detected.
    #[arg(long, default_value_t = Mirrors::default().chains)]
    pub(super) chains: u64,
    /// Number of keys per chain writer.
    #[arg(long, default_value_t = Mirrors::default().keys)]
    pub(super) keys: u64,
    /// Number of batch writers. Each runs transactions that write the same value to one key in every shard.
    #[arg(long, default_value_t = Mirrors::default().batches)]
    pub(super) batches: u64,
    /// Size of each value, in bytes.
    #[arg(long, default_value_t = Mirrors::default().value_bytes)]
    pub(super) value_bytes: u64,
    #[command(flatten)]
    pub(super) common: CommonFlags,
}

/// The flags of `kv-chaos redis`.
#[derive(Clone, Debug, Args)]
pub struct RedisFlags {
    /// Number of times to kill a shard leader.
    #[arg(long, default_value_t = 50)]
    pub(super) kills: u64,
    /// Number of times to partition a shard leader's zone from the other zones.
    #[arg(long, default_value_t = 20)]
    pub(super) partitions: u64,
    /// Number of client connections, spread over the three zones.
    #[arg(long, default_value_t = RedisCommands::default().clients)]
    pub(super) clients: u64,
    /// The one-way delay between zones, in milliseconds.
    #[arg(long, default_value_t = 40)]
    pub(super) delay_ms: u64,
    /// Turn on a bug in the nodes, which the checks should find. Needs a development build of `kv-node`.
    #[arg(long, value_parser = ["skip-single-read-validation", "return-unvalidated-error", "rerun-lost-forward"])]
    pub(super) bug: Option<String>,
    #[command(flatten)]
    pub(super) common: CommonFlags,
}

/// The flags of `kv-chaos redis-reads`.
#[derive(Clone, Debug, Args)]
pub struct RedisReadsFlags {
    /// Seconds between two changes of the keyspace.
    #[arg(long, default_value_t = 15)]
    pub(super) seconds: u32,
    /// Number of times to go through the three modes, after the split.
    #[arg(long, default_value_t = 1)]
    pub(super) rounds: u8,
    /// Number of pairs of keys. Each has a writer, and a reader in every zone.
    #[arg(long, default_value_t = RedisReads::default().pairs)]
    pub(super) pairs: u64,
    /// Three one-way network delays in milliseconds: between zones 1 and 2, zones 2 and 3, and zones 1 and 3.
    #[arg(long, value_delimiter = ',', default_value = "5,50,70")]
    pub(super) delays_ms: Vec<u64>,
    /// Turn on a bug in the nodes, which the checks should find. Needs a development build of `kv-node`.
    #[arg(long, value_parser = ["validate-by-results", "mix-mirror-snapshots"])]
    pub(super) bug: Option<String>,
    #[command(flatten)]
    pub(super) common: CommonFlags,
}

fn parse_ttl(text: &str) -> Result<u64, String> {
    let ms = text.parse().ok().or_else(|| parse_ms(text));
    ms.ok_or_else(|| format!("invalid duration {text:?}, expected a value such as 1s or 500ms"))
}
