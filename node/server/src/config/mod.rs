//! Loads a node's configuration from flags, environment variables, the configuration file and the
//! cluster file.
//!
//! All settings are read and validated once, in this module. The rest of the server uses the
//! resulting [`NodeConfig`] without further checks. Flags override environment variables, which
//! override the configuration file, which overrides the defaults.
//!
//! Loading does not write to disk or open a socket.
//!
//! `cluster_file` parses the cluster file, `node_file` parses the node's configuration file, and
//! `args` defines the flags.

mod args;
mod cluster_file;
mod disk_size;
mod error;
mod join;
mod listen;
mod loopback_names;
mod node_file;
#[cfg(test)]
pub(crate) mod reference_tests;
mod scrub;
#[cfg(test)]
mod tests;
mod tls;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::limits::DEADLINE_MAX;
use crate::memory::{MemoryBudget, system_limit_bytes};

use az::SaturatingAs;
use meridian_core::catalog::feature_level::VersionAnnouncement;
use meridian_core::catalog::grant_policy::GrantPolicy;
use meridian_core::config::{ClusterSeed, ConfigurableLimits, NodeSeed, TimingConfig};
use meridian_core::limits::SHARDS_MAX;

pub use args::Args;
pub(crate) use args::VERSION;
pub use cluster_file::ValidatedClusterFile;
pub(crate) use cluster_file::check_address;
pub use error::ConfigError;
pub use join::JoinConfig;
use listen::{AddressResolver, ListenAddrs};
pub use loopback_names::LoopbackName;
pub use node_file::{ConfigFile, LogFormat};
pub use scrub::ScrubConfig;
pub use tls::{TlsConfig, TlsMode};

/// Maximum number of core threads. It exceeds the number of CPUs of any machine that a node is
/// meant to run on.
const CORE_THREADS_MAX: u32 = 256;

/// Maximum number of keyspaces that Redis clients can select by database number. It exceeds the
/// number of keyspaces in a cluster.
const REDIS_DATABASES_MAX: u64 = 4096;

/// The lowest rate limit that can be configured for parallel reads (keyspace scans that are split
/// into parts). At a lower rate, a reader would wait for minutes after one page of large values.
const PARTS_BYTES_PER_S_MIN: u64 = 64 << 10;

/// Maximum time that a node may wait for open requests at shutdown, in milliseconds. It is longer
/// than the longest request.
const DRAIN_MS_MAX: u64 = 120_000;

/// A node's validated configuration.
#[derive(Clone, Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is a setting of its own"
)]
pub struct NodeConfig {
    /// The cluster's name, zones and nodes, as listed in the cluster file.
    pub cluster: ClusterSeed,
    /// Whether the node joins an existing cluster instead of being an initial member.
    pub joins: bool,
    /// Peer addresses of nodes that the cluster file may not list.
    pub join_peers: Vec<String>,
    /// This node's entry in the cluster file.
    pub node: NodeSeed,
    /// Name of this node's zone.
    pub zone_name: String,
    /// Metrics addresses from the cluster file, by node id.
    pub metrics_addrs: std::collections::BTreeMap<u64, String>,
    /// Listen addresses of the `kv.v1`, `admin.v1`, health and reflection services.
    pub listen: Vec<SocketAddr>,
    /// Listen addresses of the `peer.v1` service.
    pub listen_peer: Vec<SocketAddr>,
    /// Listen addresses of the `/metrics` endpoint. Empty if it is disabled.
    pub listen_metrics: Vec<SocketAddr>,
    /// Listen addresses for Redis clients. Empty if the Redis port is disabled.
    pub listen_redis: Vec<SocketAddr>,
    /// Listen addresses of the web console (empty if it is disabled), and whether the operator
    /// configured the address explicitly.
    pub listen_console: (Vec<SocketAddr>, bool),
    /// Further host names under which browsers may open the web console.
    pub console_hosts: Vec<String>,
    /// Listen addresses whose host name unexpectedly resolves only to loopback, so that other
    /// machines cannot connect.
    pub loopback_names: Vec<LoopbackName>,
    /// The keyspaces that Redis clients select, indexed by database number.
    pub redis_databases: Vec<String>,
    /// How long the node retries a Redis command before it returns an error, if that is configured.
    pub redis_retry_timeout: Option<Duration>,
    /// The duration from which a request enters the slow log.
    pub slow_request_threshold: Duration,
    /// Combined rate limit for all parallel reads on this node, in bytes per second.
    pub parts_bytes_per_s: u64,
    /// The command that the web console runs to test the restore of a backup.
    pub rehearse_command: Vec<String>,
    /// The data directory.
    pub data: PathBuf,
    /// Number of core threads, which run the shards' Raft groups.
    pub core_threads: u32,
    /// The memory limit, from which the sizes of the buffers follow.
    pub memory: MemoryBudget,
    /// Whether faults may be injected into the links between zones.
    pub fault_injection: bool,
    /// Whether the node accepts plain-text connections on a non-loopback address.
    pub exposed: bool,
    /// The TLS mode and this node's certificate files.
    pub tls: TlsConfig,
    /// Number of shards of a keyspace that is created without a shard count.
    pub default_shards: u16,
    /// Timer settings, such as the Raft tick, heartbeat and election intervals.
    pub timing: TimingConfig,
    /// Size and retention limits, such as those of the Raft log, the replication backlog and the
    /// record cache.
    pub bounds: ConfigurableLimits,
    /// Whether the feature level is raised only on an operator's command, instead of automatically.
    pub manual_upgrade: bool,
    /// Options of the RocksDB store.
    pub store: meridian_storage::RocksOptions,
    /// Whether a store that cannot be opened is salvaged.
    pub salvage: bool,
    /// How long open requests may take to finish during shutdown.
    pub drain_timeout: Duration,
    /// How long the node keeps serving after SIGTERM.
    pub stop_delay: Duration,
    /// How long an fsync may hang before the node exits. If `None`, it never does.
    pub disk_stall_timeout: Option<Duration>,
    /// The settings of the background scrub and of automatic rebuilds.
    pub scrub: ScrubConfig,
    /// The permissions of a client that has a certificate but no user account.
    pub grants: GrantPolicy,
}

impl NodeConfig {
    /// Reads the files named in `args`, merges them with the flags and validates the result.
    pub fn load(args: &Args) -> Result<Self, ConfigError> {
        Self::load_with_resolver(args, &listen::system_resolver)
    }

    /// Like `load`, but resolves host names with `resolver`, which tests replace.
    fn load_with_resolver(args: &Args, resolver: AddressResolver<'_>) -> Result<Self, ConfigError> {
        let mut file = match &args.config {
            Some(path) => ConfigFile::read(path)?,
            None => ConfigFile::default(),
        };
        file.memory_limit_bytes = file.memory_limit_bytes.or_else(system_limit_bytes);
        let config_dir = args.config.as_deref().and_then(Path::parent);
        let cluster_path = args
            .cluster
            .clone()
            .or_else(|| {
                file.cluster
                    .as_ref()
                    .map(|path| resolve_path(config_dir, path))
            })
            .ok_or(ConfigError::Missing {
                what: "cluster file",
                flag: "--cluster",
            })?;
        let cluster = ValidatedClusterFile::read(&cluster_path)?;
        let data = data_dir(args, &file)?;
        Self::validate(args, &file, cluster, data, resolver)
    }

    fn validate(
        args: &Args,
        file: &ConfigFile,
        cluster: ValidatedClusterFile,
        data: PathBuf,
        resolver: AddressResolver<'_>,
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
        let addrs = ListenAddrs::resolve(file, args, &cluster, &node, resolver)?;
        let insecure = args.insecure || file.insecure;
        let exposed = tls::check_exposure(file.tls, &addrs.all(), insecure)?;
        let memory = MemoryBudget::new(file.memory_limit_bytes);
        let core_threads = core_threads(args.core_threads.or(file.core_threads), memory)?;
        Ok(Self {
            zone_name: cluster.zone_name(node.zone).to_owned(),
            listen: addrs.clients,
            listen_peer: addrs.peers,
            listen_metrics: addrs.metrics,
            listen_redis: addrs.redis,
            loopback_names: addrs.loopback_names,
            listen_console: (
                addrs.console,
                args.console_addr.is_some() || file.console_addr.is_some(),
            ),
            console_hosts: console_hosts(&file.console_hosts)?,
            rehearse_command: file.rehearse_command.clone(),
            redis_databases: redis_databases(&file.redis_databases)?,
            redis_retry_timeout: file.redis_answer_ms.map(redis_retry_timeout).transpose()?,
            slow_request_threshold: Duration::from_millis(file.slow_request_ms),
            parts_bytes_per_s: in_range(
                "parts_bytes_per_s",
                file.parts_bytes_per_s,
                PARTS_BYTES_PER_S_MIN,
                u64::MAX >> 8,
            )?,
            bounds: file.bounds.validate(memory, &data, core_threads)?,
            data,
            core_threads,
            memory,
            fault_injection: args.allow_fault_injection || file.allow_fault_injection,
            exposed,
            tls: TlsConfig::new(args, file, name),
            default_shards: default_shards(file.default_shards, core_threads)?,
            timing: TimingConfig {
                upgrade_wait_ms: file.upgrade.wait_ms()?,
                ..file.timing.validate()?
            },
            manual_upgrade: file.upgrade.by_hand,
            store: file.store.validate(&memory.default_store())?,
            salvage: args.salvage,
            drain_timeout: shutdown_time("drain_ms", file.drain_ms)?,
            stop_delay: shutdown_time("--stop-delay-ms", args.stop_delay_ms)?,
            join_peers: args.join_peers.clone(),
            disk_stall_timeout: disk_stall_timeout(file.disk_stall_ms)?,
            grants: file.grants,
            scrub: validated_scrub(file.scrub)?,
            metrics_addrs: cluster.metrics_addrs,
            cluster: cluster.seed,
            joins: args.join.is_some() || args.no_bootstrap || file.no_bootstrap,
            node,
        })
    }
}

fn shutdown_time(field: &'static str, ms: u64) -> Result<Duration, ConfigError> {
    in_range(field, ms, 0, DRAIN_MS_MAX).map(Duration::from_millis)
}

fn disk_stall_timeout(ms: u64) -> Result<Option<Duration>, ConfigError> {
    if ms == 0 {
        return Ok(None);
    }
    let min = crate::limits::DISK_STALLED_AFTER
        .as_millis()
        .saturating_as::<u64>();
    let ms = in_range("disk_stall_ms", ms, min, u64::from(u32::MAX))?;
    Ok(Some(Duration::from_millis(ms)))
}

fn redis_retry_timeout(ms: u64) -> Result<Duration, ConfigError> {
    let max = DEADLINE_MAX.as_millis().saturating_as::<u64>();
    in_range("redis_answer_ms", ms, 100, max).map(Duration::from_millis)
}

/// Validates the number of entries in `redis_databases`. The keyspaces are not checked, because
/// they may be created later.
fn redis_databases(names: &[String]) -> Result<Vec<String>, ConfigError> {
    let count = names.len().saturating_as::<u64>();
    in_range(
        "the number of entries in redis_databases",
        count,
        1,
        REDIS_DATABASES_MAX,
    )?;
    Ok(names.to_vec())
}

fn console_hosts(hosts: &[String]) -> Result<Vec<String>, ConfigError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_invalid = |host: &&String| host.is_empty() || !host.bytes().all(is_allowed);
    let invalid = hosts.iter().find(is_invalid).cloned();
    invalid.map_or_else(
        || Ok(hosts.to_vec()),
        |host| Err(ConfigError::BadConsoleHost(host)),
    )
}

/// Returns the node's data directory, taken from the flags or else from the configuration file.
fn data_dir(args: &Args, file: &ConfigFile) -> Result<PathBuf, ConfigError> {
    let config_dir = args.config.as_deref().and_then(Path::parent);
    let from_file = || {
        file.data
            .as_ref()
            .map(|path| resolve_path(config_dir, path))
    };
    let data = args.data.clone().or_else(from_file);
    data.ok_or(ConfigError::Missing {
        what: "data directory",
        flag: "--data",
    })
}

impl NodeConfig {
    /// Returns a warning for each flag or environment variable in `args` that this configuration overrides. They
    /// are not errors, because a node must keep starting with the settings of an earlier release.
    pub fn unused_flag_warnings(&self, args: &Args) -> Vec<String> {
        let listed = [
            (
                "--zone",
                &args.zone,
                &self.zone_name,
                "a node cannot change its zone",
            ),
            (
                "--addr",
                &args.addr,
                &self.node.addr,
                "use `kv node address` to change it",
            ),
            (
                "--peer-addr",
                &args.peer_addr,
                &self.node.peer_addr,
                "use `kv node address` to change it",
            ),
        ];
        let overridden = listed.into_iter().filter_map(|(flag, given, listed, advice)| {
            let given = given.as_ref().filter(|given| *given != listed)?;
            Some(format!("{flag} {given} has no effect, because the cluster file lists {listed} for this node; {advice}"))
        });

        let cert = self.tls.has_unused_cert.then(|| {
            "--cert has no effect, nor has the setting `cert`: TLS is off, so this node serves plain text; set `tls` in the configuration file".to_owned()
        });
        overridden.chain(cert).collect()
    }

    /// Describes all settings for a debug bundle. The arguments of the restore test command are left
    /// out, because they may contain credentials.
    pub(crate) fn describe_without_secrets(&self) -> String {
        let mut shown = self.clone();
        shown.rehearse_command.fill("(omitted)".to_owned());
        format!("{shown:#?}\n")
    }

    /// Returns the version information that this node announces to its peers, including whether
    /// upgrades must be finished manually, and its `grants` setting.
    pub fn announcement(&self) -> VersionAnnouncement {
        VersionAnnouncement {
            manual_upgrade: self.manual_upgrade,
            grants: self.grants,
            ..VersionAnnouncement::default()
        }
    }
}

/// Resolves a path from the configuration file relative to the directory that contains the file.
fn resolve_path(config_dir: Option<&Path>, path: &Path) -> PathBuf {
    config_dir.map_or_else(|| path.to_owned(), |dir| dir.join(path))
}

fn core_threads(configured: Option<u32>, memory: MemoryBudget) -> Result<u32, ConfigError> {
    let available = || std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let threads = configured.unwrap_or_else(|| {
        let cpus = u32::try_from(available()).unwrap_or(1);
        memory.core_threads(cpus).min(CORE_THREADS_MAX)
    });
    let validated = in_range(
        "core_threads",
        u64::from(threads),
        1,
        u64::from(CORE_THREADS_MAX),
    )?;
    Ok(u32::try_from(validated).unwrap_or(CORE_THREADS_MAX))
}

/// Returns the configured default shard count, or else derives it from the number of core threads.
///
/// Two shards per core thread spread the load evenly. The minimum of five allows for a later move
/// to a larger machine. The default is no higher because each shard is a Raft group that adds work
/// to most event loop iterations, however little data it holds.
///
/// One more shard makes the count odd. The low bits of the key hash are weak, so an even count puts
/// keys such as `user/N/profile/N` on only some of the shards.
fn default_shards(configured: Option<u16>, core_threads: u32) -> Result<u16, ConfigError> {
    let derived =
        u16::try_from(core_threads.saturating_mul(2).saturating_add(1)).unwrap_or(SHARDS_MAX);
    let shards = configured.unwrap_or_else(|| derived.clamp(5, SHARDS_MAX - 1));
    in_range(
        "default_shards",
        u64::from(shards),
        1,
        u64::from(SHARDS_MAX),
    )?;
    Ok(shards)
}

/// Returns `found` if it is within `min..=max`, and otherwise an `OutOfRange` error for `field`.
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

fn validated_scrub(config: ScrubConfig) -> Result<ScrubConfig, ConfigError> {
    in_range(
        "scrub.interval_ms",
        config.interval_ms,
        0,
        scrub::INTERVAL_MS_MAX,
    )?;
    in_range("scrub.bytes_per_s", config.bytes_per_s, 64 << 10, 1 << 40)?;
    Ok(config)
}
