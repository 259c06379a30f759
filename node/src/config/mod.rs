//! What a node is told before it starts: flags, environment, configuration file, cluster file.
//!
//! Everything is read and judged once, here; the rest of the shell holds a [`NodeConfig`] and asks no more questions.
//! Flags win over the environment, the environment over the configuration file, the file over the defaults.
//!
//! What it is not: it changes nothing on disk and opens no socket.
//!
//! Read `cluster` for the cluster file, `file` for the configuration file, `args` for flags.

mod args;
mod cluster;
mod error;
mod file;
mod grants;
mod joining;
mod listening;
mod only_here;
#[cfg(test)]
pub(crate) mod reference_tests;
#[cfg(test)]
mod tests;
mod tls;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::limits::DEADLINE_MAX;

use meridian_core::catalog::level::Announcement;
use meridian_core::config::{Bounds, ClusterSeed, NodeSeed, Timing};
use meridian_core::limits::SHARDS_MAX;

pub use args::Args;
pub use cluster::Cluster;
pub(crate) use cluster::check_address;
pub use error::ConfigError;
pub use file::{ConfigFile, LogFormat};
pub use grants::Grants;
pub use joining::Joining;
use listening::{Listening, Resolve};
pub use only_here::OnlyHere;
pub use tls::{TlsConfig, TlsMode};

/// Most core threads a node may have: more than any machine it is meant for has processors.
const CORE_THREADS_MAX: u32 = 256;

/// Most keyspaces that clients of Redis select by number: more than a cluster has.
const REDIS_DATABASES_MAX: u64 = 4096;

/// With less, readers would wait for minutes after one page of large values.
const PARTS_BYTES_PER_S_MIN: u64 = 64 << 10;

/// Longest time a node may take to drain, in milliseconds: longer than the longest request.
const DRAIN_MS_MAX: u64 = 120_000;

/// A node's configuration, found to make sense.
#[derive(Clone, Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is a setting of its own"
)]
pub struct NodeConfig {
    /// The cluster file.
    pub cluster: ClusterSeed,
    /// The node was added to a cluster that was there.
    pub joins: bool,
    /// This node, as the cluster file has it.
    pub node: NodeSeed,
    /// Name of this node's zone.
    pub zone_name: String,
    /// Metrics addresses by node, as the cluster file has them.
    pub metrics_addrs: std::collections::BTreeMap<u64, String>,
    /// Where kv.v1, admin.v1, health and reflection listen.
    pub listen: Vec<SocketAddr>,
    /// Where peer.v1 listens.
    pub listen_peer: Vec<SocketAddr>,
    /// Where /metrics listens, if anywhere.
    pub listen_metrics: Vec<SocketAddr>,
    /// Where clients of Redis are served, if anywhere.
    pub listen_redis: Vec<SocketAddr>,
    /// Where the console is served, if anywhere; and whether somebody has asked for that.
    pub listen_console: (Vec<SocketAddr>, bool),
    /// Addresses that no other machine reaches, against their names.
    pub only_here: Vec<OnlyHere>,
    /// The keyspaces that clients of Redis select by number.
    pub redis_databases: Vec<String>,
    /// How long a command of theirs is tried.
    pub redis_patience: Duration,
    /// What all readers of parts together may take, in bytes a second.
    pub parts_bytes_per_s: u64,
    /// What the console runs to rehearse a backup.
    pub rehearse_command: Vec<String>,
    /// The data directory.
    pub data: PathBuf,
    /// Number of core threads.
    pub core_threads: u32,
    /// Whether link faults may be set.
    pub fault_injection: bool,
    /// Addresses other than loopback are served by plain text.
    pub exposed: bool,
    /// What is spoken, and this node's certificate.
    pub tls: TlsConfig,
    /// Shards of a keyspace that does not say.
    pub default_shards: u16,
    /// Timing of the cores.
    pub timing: Timing,
    /// Bounds of the cores.
    pub bounds: Bounds,
    /// Whether the cluster is to rise to a new feature level only when an operator says so.
    pub rise_by_hand: bool,
    /// How the store is set up.
    pub store: meridian_storage::RocksOptions,
    /// How long open requests may take to finish when the node is told to stop.
    pub drain: Duration,
    /// Who may do something without having been granted it.
    pub grants: Grants,
}

impl NodeConfig {
    /// Reads the files that `args` names and judges everything together.
    pub fn load(args: &Args) -> Result<Self, ConfigError> {
        Self::load_by(args, &listening::system)
    }

    /// The same where names lead elsewhere.
    fn load_by(args: &Args, names: Resolve<'_>) -> Result<Self, ConfigError> {
        let file = match &args.config {
            Some(path) => ConfigFile::read(path)?,
            None => ConfigFile::default(),
        };
        let beside = args.config.as_deref().and_then(Path::parent);
        let cluster_path = args
            .cluster
            .clone()
            .or_else(|| file.cluster.as_ref().map(|path| resolve(beside, path)))
            .ok_or(ConfigError::Missing {
                what: "cluster file",
                flag: "--cluster",
            })?;
        let cluster = Cluster::read(&cluster_path)?;
        let data = data_of(args, &file)?;
        Self::judge(args, &file, cluster, data, names)
    }

    fn judge(
        args: &Args,
        file: &ConfigFile,
        cluster: Cluster,
        data: PathBuf,
        names: Resolve<'_>,
    ) -> Result<Self, ConfigError> {
        let name = args
            .node
            .as_ref()
            .or(file.node.as_ref())
            .ok_or(ConfigError::Missing {
                what: "node name",
                flag: "--node",
            })?;
        let node = cluster.node_named(name)?.clone();
        let listening = Listening::find(file, args, &cluster, &node, names)?;
        let insecure = args.insecure || file.insecure;
        let exposed = tls::check_exposure(file.tls, &listening.all(), insecure)?;
        let beside = args.config.as_deref().and_then(Path::parent);
        let core_threads = core_threads(args.core_threads.or(file.core_threads))?;
        Ok(Self {
            zone_name: cluster.zone_name(node.zone).to_owned(),
            listen: listening.clients,
            listen_peer: listening.peers,
            listen_metrics: listening.metrics,
            listen_redis: listening.redis,
            only_here: listening.only_here,
            listen_console: (
                listening.console,
                args.console_addr.is_some() || file.console_addr.is_some(),
            ),
            rehearse_command: file.rehearse_command.clone(),
            redis_databases: redis_databases(&file.redis_databases)?,
            redis_patience: Duration::from_millis(in_range(
                "redis_answer_ms",
                file.redis_answer_ms,
                100,
                u64::try_from(DEADLINE_MAX.as_millis()).unwrap_or(u64::MAX),
            )?),
            parts_bytes_per_s: in_range(
                "parts_bytes_per_s",
                file.parts_bytes_per_s,
                PARTS_BYTES_PER_S_MIN,
                u64::MAX >> 8,
            )?,
            data,
            core_threads,
            fault_injection: args.allow_fault_injection || file.allow_fault_injection,
            exposed,
            tls: TlsConfig::new(file.tls, file.cert.clone(), beside, name),
            default_shards: default_shards(file.default_shards, core_threads)?,
            timing: Timing {
                upgrade_wait_ms: file.upgrade.wait_ms()?,
                ..file.timing.judged()?
            },
            bounds: file.bounds.judged()?,
            rise_by_hand: file.upgrade.by_hand,
            store: meridian_storage::RocksOptions {
                accept_torn_log: args.accept_torn_log,
                ..file.store.judged()?
            },
            drain: Duration::from_millis(in_range("drain_ms", file.drain_ms, 0, DRAIN_MS_MAX)?),
            grants: file.grants,
            metrics_addrs: cluster.metrics_addrs,
            cluster: cluster.seed,
            joins: args.join.is_some(),
            node,
        })
    }
}

/// Each number is a keyspace, which may be made later.
fn redis_databases(names: &[String]) -> Result<Vec<String>, ConfigError> {
    let count = u64::try_from(names.len()).unwrap_or(u64::MAX);
    in_range(
        "the number of entries in redis_databases",
        count,
        1,
        REDIS_DATABASES_MAX,
    )?;
    Ok(names.to_vec())
}

/// Where the node keeps its data.
fn data_of(args: &Args, file: &ConfigFile) -> Result<PathBuf, ConfigError> {
    let beside = args.config.as_deref().and_then(Path::parent);
    let from_file = || file.data.as_ref().map(|path| resolve(beside, path));
    let data = args.data.clone().or_else(from_file);
    data.ok_or(ConfigError::Missing {
        what: "data directory",
        flag: "--data",
    })
}

impl NodeConfig {
    /// What the node tells the others of its release.
    pub(crate) fn announcement(&self) -> Announcement {
        Announcement {
            by_hand: self.rise_by_hand,
            ..Announcement::default()
        }
    }
}

/// Paths in the configuration file are relative to the folder it is in.
fn resolve(beside: Option<&Path>, path: &Path) -> PathBuf {
    beside.map_or_else(|| path.to_owned(), |folder| folder.join(path))
}

fn core_threads(asked: Option<u32>) -> Result<u32, ConfigError> {
    let available = || std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let threads = asked.unwrap_or_else(|| {
        u32::try_from(available())
            .unwrap_or(1)
            .min(CORE_THREADS_MAX)
    });
    let judged = in_range(
        "core_threads",
        u64::from(threads),
        1,
        u64::from(CORE_THREADS_MAX),
    )?;
    Ok(u32::try_from(judged).unwrap_or(CORE_THREADS_MAX))
}

/// Two for each core thread, so that their load is even, and four at least, which a larger machine may come to need. Each is a group
/// with a part in most turns, whatever is in it.
fn default_shards(asked: Option<u16>, core_threads: u32) -> Result<u16, ConfigError> {
    let of_threads = u16::try_from(core_threads.saturating_mul(2)).unwrap_or(SHARDS_MAX);
    let shards = asked.unwrap_or_else(|| of_threads.clamp(4, SHARDS_MAX));
    in_range(
        "default_shards",
        u64::from(shards),
        1,
        u64::from(SHARDS_MAX),
    )?;
    Ok(shards)
}

/// `found` if it lies in `min..=max`.
fn in_range(field: &'static str, found: u64, min: u64, max: u64) -> Result<u64, ConfigError> {
    if (min..=max).contains(&found) {
        Ok(found)
    } else {
        Err(ConfigError::OutOfRange {
            field,
            found,
            min,
            max,
        })
    }
}
