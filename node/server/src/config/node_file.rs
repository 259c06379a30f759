//! Parses the node's configuration file. Every field is optional. Unknown fields are rejected,
//! because a misspelled one would otherwise be silently ignored.

use std::path::{Path, PathBuf};

use az::SaturatingAs;
use meridian_core::catalog::grant_policy::GrantPolicy;
use meridian_core::config::{ConfigurableLimits, TimingConfig};
use meridian_storage::RocksOptions;
use serde::Deserialize;

use super::disk_size::file_system_bytes;
use super::error::ConfigError;
use super::in_range;
use super::tls::TlsMode;
use crate::memory::MemoryBudget;

/// Maximum of `upgrade.wait_ms` (30 days). An operator who needs a longer delay should finish the
/// upgrade manually.
const UPGRADE_WAIT_MS_MAX: u64 = 30 * 86_400_000;

/// Form of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The contents of the configuration file, before validation.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ConfigFile {
    /// Path of the cluster file, relative to this file.
    pub cluster: Option<PathBuf>,
    /// Peer addresses of nodes in the cluster to join, separated by commas.
    pub join: Option<String>,
    /// Forbids the node to bootstrap a new cluster, even if the cluster file lists it.
    pub no_bootstrap: bool,
    /// This node's zone. It is needed only if the node joins a running cluster without having been
    /// added first, authorized by its TLS certificate.
    pub zone: Option<String>,
    /// The address advertised to clients. It is needed only if the node joins a running cluster
    /// without having been added first, authorized by its TLS certificate.
    pub addr: Option<String>,
    /// The address advertised to other nodes. It is needed only if the node joins a running cluster
    /// without having been added first, authorized by its TLS certificate.
    pub peer_addr: Option<String>,
    /// Name of this node.
    pub node: Option<String>,
    /// Data directory, relative to this file.
    pub data: Option<PathBuf>,
    /// Allows listening on non-loopback addresses without TLS.
    pub insecure: bool,
    /// Whether TLS is used on the node's ports and for its connections to other nodes.
    pub tls: TlsMode,
    /// Path of this node's certificate, relative to this file. The private key and the CA
    /// certificate are in the same directory.
    pub cert: Option<PathBuf>,
    /// The permissions of a client that has a certificate but no user account: those of its
    /// certificate (`by-certificate`, `optional`) or none (`required`). Once all nodes have
    /// `required`, it applies to the whole cluster, until all nodes have `optional`.
    pub grants: GrantPolicy,
    /// Allows faults to be injected into the links between zones.
    pub allow_fault_injection: bool,
    /// Number of core threads. The default is one per CPU.
    pub core_threads: Option<u32>,
    /// The memory to which the node sizes its caches and buffers, or 0 for no limit. The default is the
    /// limit of its cgroup.
    pub memory_limit_bytes: Option<u64>,
    /// Address to listen on for clients, if it differs from the one in the cluster file
    /// (containers, NAT).
    pub listen: Option<String>,
    /// Address to listen on for other nodes, if it differs from the one in the cluster file.
    pub listen_peer: Option<String>,
    /// Address to listen on for metrics, if it differs from the one in the cluster file.
    pub listen_metrics: Option<String>,
    /// Address to listen on for Redis clients. If unset, the Redis port is disabled.
    pub redis_addr: Option<String>,
    /// Address of the web console, or `off` to disable it. The default is port 7404 on loopback.
    pub console_addr: Option<String>,
    /// Further host names under which browsers may open the web console, such as that of a proxy.
    pub console_hosts: Vec<String>,
    /// The program and arguments that the web console runs to test the restore of the newest
    /// backup. If empty, the console does not offer that button.
    pub rehearse_command: Vec<String>,
    /// The keyspaces that Redis clients select, indexed by database number from 0.
    pub redis_databases: Vec<String>,
    /// How long the node retries a Redis command before it returns an error, in milliseconds. If
    /// unset, the time follows the round trip between zones.
    pub redis_answer_ms: Option<u64>,
    /// The duration from which a request enters the slow log, in milliseconds.
    pub slow_request_ms: u64,
    /// Combined rate limit for all parallel reads on this node, in bytes per second.
    pub parts_bytes_per_s: u64,
    /// Number of shards of a keyspace that is created without a shard count.
    pub default_shards: Option<u16>,
    /// How long open requests may take to finish during shutdown, in milliseconds.
    pub drain_ms: u64,
    /// How long an fsync may hang before the node exits, in milliseconds. 0 means that it never does.
    pub disk_stall_ms: u64,
    /// Format of the log output.
    pub log_format: LogFormat,
    /// Timer settings, such as the Raft tick, heartbeat and election intervals.
    pub timing: TimingSection,
    /// Size and retention limits, such as those of the Raft log, the replication backlog and the
    /// record cache.
    pub bounds: SizeLimitsSection,
    /// Settings for when the cluster enables a new release's features after all nodes have been
    /// upgraded.
    pub upgrade: UpgradeSection,
    /// Options of the RocksDB store.
    pub store: StoreSection,
    /// Settings of the background scrub and of automatic rebuilds.
    pub scrub: super::ScrubConfig,
}

impl Default for ConfigFile {
    fn default() -> Self {
        Self {
            cluster: None,
            join: None,
            no_bootstrap: false,
            zone: None,
            addr: None,
            peer_addr: None,
            node: None,
            data: None,
            insecure: false,
            tls: TlsMode::Off,
            cert: None,
            grants: GrantPolicy::ByCertificate,
            allow_fault_injection: false,
            core_threads: None,
            memory_limit_bytes: None,
            listen: None,
            listen_peer: None,
            listen_metrics: None,
            redis_addr: None,
            console_addr: None,
            console_hosts: Vec::new(),
            rehearse_command: Vec::new(),
            redis_databases: vec!["default".to_owned()],
            redis_answer_ms: None,
            slow_request_ms: crate::limits::SLOW_REQUEST_MS_DEFAULT,
            parts_bytes_per_s: crate::limits::PARTS_BYTES_PER_S_DEFAULT,
            default_shards: None,
            drain_ms: 10_000,
            disk_stall_ms: 60_000,
            log_format: LogFormat::Text,
            timing: TimingSection::default(),
            bounds: SizeLimitsSection::default(),
            upgrade: UpgradeSection::default(),
            store: StoreSection::default(),
            scrub: super::ScrubConfig::default(),
        }
    }
}

impl ConfigFile {
    /// Reads and parses the configuration file at `path`.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let text = std::fs::read_to_string(path).map_err(|source| ConfigError::Read {
            path: path.to_owned(),
            source,
        })?;
        toml::from_str(&text).map_err(|error| ConfigError::parse(path, &text, &error))
    }
}

/// The `[upgrade]` section of the configuration file.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct UpgradeSection {
    /// If true, a new release's features are enabled only when an operator declares the upgrade
    /// finished.
    pub by_hand: bool,
    /// Delay, in milliseconds, between the upgrade of the last node and the automatic enabling of
    /// the new release's features.
    wait_ms: Option<u64>,
}

impl UpgradeSection {
    /// Returns the validated delay between the upgrade of the last node and the automatic enabling
    /// of the new release's features, or the default if none is set.
    pub fn wait_ms(self) -> Result<u64, ConfigError> {
        let defaults = TimingConfig::default().upgrade_wait_ms;
        in_range(
            "upgrade.wait_ms",
            self.wait_ms.unwrap_or(defaults),
            0,
            UPGRADE_WAIT_MS_MAX,
        )
    }
}

/// The `[timing]` section of the configuration file.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TimingSection {
    tick_ms: Option<u64>,
    heartbeat_ticks: Option<usize>,
    election_ticks: Option<usize>,
    control_factor: Option<usize>,
    exchange_interval_ms: Option<u64>,
}

impl TimingSection {
    /// Validates the section and fills in the defaults.
    ///
    /// The election timeout must span several heartbeats. Otherwise every lost heartbeat would
    /// cause a leader change.
    pub fn validate(self) -> Result<TimingConfig, ConfigError> {
        let defaults = TimingConfig::default();
        let heartbeat_ticks = self.heartbeat_ticks.unwrap_or(defaults.heartbeat_ticks);
        let election_ticks = self.election_ticks.unwrap_or(defaults.election_ticks);
        let control_factor = self.control_factor.unwrap_or(defaults.control_factor);
        let tick_ms = in_range(
            "timing.tick_ms",
            self.tick_ms.unwrap_or(defaults.tick_ms),
            1,
            10_000,
        )?;
        let heartbeats = in_range("timing.heartbeat_ticks", as_u64(heartbeat_ticks), 1, 1000)?;
        in_range(
            "timing.election_ticks",
            as_u64(election_ticks),
            heartbeats.saturating_mul(3),
            100_000,
        )?;
        in_range("timing.control_factor", as_u64(control_factor), 1, 100)?;
        let interval = self
            .exchange_interval_ms
            .unwrap_or(defaults.exchange_interval_ms);
        let exchange_interval_ms = in_range("timing.exchange_interval_ms", interval, 1, 60_000)?;
        Ok(TimingConfig {
            tick_ms,
            heartbeat_ticks,
            election_ticks,
            is_election_fixed: self.election_ticks.is_some() || tick_ms != defaults.tick_ms,
            control_factor,
            exchange_interval_ms,
            ..defaults
        })
    }
}

/// The `[bounds]` section of the configuration file, which sets size and retention limits.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SizeLimitsSection {
    outbox_bytes_max: Option<u64>,
    watch_bytes: Option<u64>,
    log_bytes_max: Option<u64>,
    log_entries_max: Option<u64>,
    op_ids_max: Option<u64>,
    op_id_age_ms: Option<u64>,
    record_cache_bytes: Option<u64>,
    witness_log_bytes: Option<u64>,
    catch_up_bytes: Option<u64>,
}

/// By default, one part in this many of the disk is available for members and zones that are behind.
const CATCH_UP_DISK_DIVISOR: u64 = 10;

impl SizeLimitsSection {
    /// Validates the section, and fills in the defaults for a node with this memory and data directory.
    pub(crate) fn validate(
        self,
        memory: MemoryBudget,
        data: &Path,
        core_threads: u32,
    ) -> Result<ConfigurableLimits, ConfigError> {
        let disk_share = || file_system_bytes(data) / CATCH_UP_DISK_DIVISOR;
        let catch_up_bytes = self.catch_up_bytes.unwrap_or_else(disk_share);
        self.override_defaults(ConfigurableLimits {
            is_outbox_elastic: self.outbox_bytes_max.is_none(),
            catch_up_bytes: catch_up_bytes / u64::from(core_threads.max(1)),
            ..memory.default_bounds(core_threads)
        })
    }

    fn override_defaults(
        self,
        defaults: ConfigurableLimits,
    ) -> Result<ConfigurableLimits, ConfigError> {
        let mib = 1_u64 << 20;
        let check = |field, configured: Option<u64>, defaults, min| {
            in_range(field, configured.unwrap_or(defaults), min, u64::MAX >> 8)
        };
        Ok(ConfigurableLimits {
            outbox_bytes_max: check(
                "bounds.outbox_bytes_max",
                self.outbox_bytes_max,
                defaults.outbox_bytes_max,
                mib,
            )?,
            watch_bytes: check(
                "bounds.watch_bytes",
                self.watch_bytes,
                defaults.watch_bytes,
                0,
            )?,
            log_bytes_max: check(
                "bounds.log_bytes_max",
                self.log_bytes_max,
                defaults.log_bytes_max,
                mib,
            )?,
            log_entries_max: check(
                "bounds.log_entries_max",
                self.log_entries_max,
                defaults.log_entries_max,
                16,
            )?,
            op_ids_max: check("bounds.op_ids_max", self.op_ids_max, defaults.op_ids_max, 1)?,
            op_id_age_ms: check(
                "bounds.op_id_age_ms",
                self.op_id_age_ms,
                defaults.op_id_age_ms,
                1,
            )?,
            record_cache_bytes: check(
                "bounds.record_cache_bytes",
                self.record_cache_bytes,
                defaults.record_cache_bytes,
                0,
            )?,
            witness_log_bytes: check(
                "bounds.witness_log_bytes",
                self.witness_log_bytes,
                defaults.witness_log_bytes,
                mib,
            )?,
            ..defaults
        })
    }
}

/// The `[store]` section of the configuration file.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StoreSection {
    block_cache_bytes: Option<u64>,
    write_buffer_bytes: Option<u64>,
    wal_bytes: Option<u64>,
    background_bytes_per_s: Option<u64>,
    reserve_bytes: Option<u64>,
}

impl StoreSection {
    /// Validates the section and fills in the defaults.
    pub fn validate(self, defaults: &RocksOptions) -> Result<RocksOptions, ConfigError> {
        let mib = 1_u64 << 20;
        let check = |field, configured: Option<u64>, defaults, min| {
            in_range(field, configured.unwrap_or(defaults), min, u64::MAX >> 8)
        };
        Ok(RocksOptions {
            block_cache_bytes: check(
                "store.block_cache_bytes",
                self.block_cache_bytes,
                defaults.block_cache_bytes,
                mib,
            )?,
            write_buffer_bytes: check(
                "store.write_buffer_bytes",
                self.write_buffer_bytes,
                defaults.write_buffer_bytes,
                mib,
            )?,
            wal_bytes: check("store.wal_bytes", self.wal_bytes, defaults.wal_bytes, mib)?,
            background_bytes_per_s: check(
                "store.background_bytes_per_s",
                self.background_bytes_per_s,
                defaults.background_bytes_per_s,
                // Compactions write each byte about ten times, so less would stall light loads.
                20 * mib,
            )?,
            reserve_bytes: check(
                "store.reserve_bytes",
                self.reserve_bytes,
                defaults.reserve_bytes,
                0,
            )?,
            ..defaults.clone()
        })
    }
}

fn as_u64(value: usize) -> u64 {
    value.saturating_as::<u64>()
}
