//! Command-line flags and environment variables of `kv-node`.

use std::path::PathBuf;
use std::sync::LazyLock;

use clap::Parser;

use super::node_file::LogFormat;

/// The release version, followed by the commit if `KV_COMMIT` was set at build time.
pub(crate) static VERSION: LazyLock<String> = LazyLock::new(|| {
    let release = env!("CARGO_PKG_VERSION");
    match option_env!("KV_COMMIT") {
        None | Some("") => release.to_owned(),
        Some(commit) => format!("{release} ({commit})"),
    }
});

/// Printed below the options in `--help`.
const AFTER_HELP: &str = "\
A node needs a name (--node), a data directory (--data), and a cluster file (--cluster), a running
cluster to join (--join), or both. Flags override environment variables, which override the
configuration file. RUST_LOG sets the log level. For all settings, see docs/reference/configuration.md.

Example:
  kv-node --cluster cluster.toml --node n1 --data /var/lib/meridian/node";

/// Parses a boolean environment variable in its common spellings. An empty value is false.
pub(super) fn parse_bool(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "true" | "yes" | "on" => Ok(true),
        "" | "0" | "false" | "no" | "off" => Ok(false),
        _ => Err("expected true or false (also accepted: 1, yes, on, 0, no, off)".to_owned()),
    }
}

/// Run one node of Meridian, a geo-replicated key-value store.
#[derive(Clone, Debug, Default, Parser)]
#[command(name = "kv-node", version = VERSION.as_str(), after_help = AFTER_HELP)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of its own")]
pub struct Args {
    /// Read this node's settings from a TOML configuration file.
    #[arg(long, env = "KV_NODE_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// TOML file that lists the cluster's zones, initial nodes and their addresses.
    #[arg(long, env = "KV_NODE_CLUSTER", value_name = "FILE")]
    pub cluster: Option<PathBuf>,
    /// Name of this node. Unless --join is used, it must be listed in the cluster file.
    #[arg(long, env = "KV_NODE_NODE", value_name = "NAME")]
    pub node: Option<String>,
    /// Join a running cluster through any of these peer addresses. With --cluster, a node that the cluster file lists starts as an
    /// initial member, and any other node joins.
    #[arg(long, env = "KV_NODE_JOIN", value_name = "HOST:PORT,...")]
    pub join: Option<String>,
    /// Never bootstrap a new cluster: with an empty data directory, join the running one, even if the cluster file lists this node.
    #[arg(long, env = "KV_NODE_NO_BOOTSTRAP", value_parser = parse_bool)]
    pub no_bootstrap: bool,
    /// Zone of this node, when it joins a cluster with its TLS certificate.
    #[arg(long, env = "KV_NODE_ZONE", value_name = "NAME")]
    pub zone: Option<String>,
    /// Address to advertise to clients, when this node joins a cluster with its TLS certificate.
    #[arg(long, env = "KV_NODE_ADDR", value_name = "HOST:PORT")]
    pub addr: Option<String>,
    /// Address to advertise to other nodes, when this node joins a cluster with its TLS certificate.
    #[arg(long, env = "KV_NODE_PEER_ADDR", value_name = "HOST:PORT")]
    pub peer_addr: Option<String>,
    /// This node's TLS certificate. Its key and ca.crt must be in the same directory.
    #[arg(long, env = "KV_NODE_CERT", value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// Also listen for Redis clients on this address (disabled by default).
    #[arg(long, env = "KV_NODE_REDIS_ADDR", value_name = "HOST:PORT")]
    pub redis_addr: Option<String>,
    /// Serve the web console on this address, or `off` to disable it (default: port 7404 on loopback).
    #[arg(long, env = "KV_NODE_CONSOLE_ADDR", value_name = "HOST:PORT")]
    pub console_addr: Option<String>,
    /// Data directory. It is created if it does not exist.
    #[arg(long, env = "KV_NODE_DATA", value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Allow listening on non-loopback addresses without TLS. Anyone who can connect then has full access.
    #[arg(long, env = "KV_NODE_INSECURE", value_parser = parse_bool)]
    pub insecure: bool,
    /// Allow `kv fault` to block, delay and drop messages between zones. For testing only.
    #[arg(long, env = "KV_NODE_ALLOW_FAULT_INJECTION", value_parser = parse_bool)]
    pub allow_fault_injection: bool,
    /// If the store cannot be opened, continue with its intact data, keep the original files, and report what is lost. Use this for
    /// one start only, and only if the node's startup error suggests it.
    #[arg(long, alias = "accept-torn-log")]
    pub salvage: bool,
    /// Number of core threads, which run the shards' Raft groups (default: one per CPU).
    #[arg(long, env = "KV_NODE_CORE_THREADS", value_name = "N")]
    pub core_threads: Option<u32>,
    /// Keep serving for this many milliseconds after SIGTERM, while a load balancer stops routing to the node.
    #[arg(
        long,
        env = "KV_NODE_STOP_DELAY_MS",
        value_name = "MS",
        default_value_t = 0
    )]
    pub stop_delay_ms: u64,
    /// The peer addresses through which the node would join, also if it is an initial member.
    #[arg(skip)]
    pub join_peers: Vec<String>,
    /// Print the man page and exit.
    #[arg(long, hide = true, exclusive = true)]
    pub manual: bool,
    /// Format of the log, which is written to standard error (default: text).
    #[arg(long, env = "KV_NODE_LOG_FORMAT", value_name = "FORMAT")]
    pub log_format: Option<LogFormat>,
}
