//! The syntax of the command line, defined with clap. The `commands` module executes the parsed
//! commands.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use crate::parse;

mod backup;
mod certs;
mod collections;
mod command_properties;
mod confirm;
mod counter;
mod examples;
mod fault;
mod help_sections;
mod import_export;
mod indexes;
mod keys;
mod keyspace;
mod keyspace_settings;
mod lease_watch;
mod local_tools;
mod map;
mod mirror;
mod node;
mod operations;
mod promote;
mod recover;
mod replication_policy;
#[cfg(test)]
mod tests;
mod txn;
mod usage;
mod users;

pub(crate) use backup::{
    BackupCommand, BackupCreateArgs, BackupIdArgs, BackupListArgs, BackupPruneArgs,
    BackupRehearseArgs, BackupShowArgs, DestArgs, RestoreArgs,
};
pub(crate) use certs::{CertIssueArgs, CertsCommand};
pub(crate) use collections::{
    CollectionReadArgs, CollectionWriteArgs, ListCommand, PopArgs, SetCommand, SortedSetCommand,
};
pub(crate) use confirm::ConfirmArgs;
pub(crate) use counter::{BoundsArgs, CounterCommand};
pub(crate) use fault::{FaultArgs, FaultCommand, ZonePairArgs};
pub(crate) use help_sections::{command_list, command_sections};
pub(crate) use import_export::{
    Base64Fields, CreationArgs, ExportArgs, ExportFormat, ImportArgs, ImportFormat, InputEncoding,
    Nulls, ParseArgs, RedisSourceArgs, RowEncoding, TtlUnit,
};
pub(crate) use indexes::{IndexCommand, QueryArgs};
pub(crate) use keys::{
    ConflictsArgs, DeleteArgs, EraseArgs, ExpireArgs, GetArgs, KeyArgs, ListingArgs, PutArgs,
    RangeArgs, ResolveArgs, ScanArgs, TtlArgs, WriteArgs,
};
pub(crate) use keyspace::{KeyspaceCommand, NewKeyspaceArgs};
pub(crate) use keyspace_settings::SettingArgs;
pub(crate) use lease_watch::{LeaseAcquireArgs, LeaseCommand, LockArgs, WatchArgs};
pub(crate) use local_tools::{CompletionsArgs, DemoArgs, ProfileCommand, ShellArgs};
pub(crate) use map::{MapCommand, MapWriteArgs};
pub(crate) use mirror::MirrorCommand;
pub(crate) use node::{DrainArgs, NodeCommand, RebuildArgs, RetireArgs, ScrubArgs, ZoneCommand};
pub(crate) use operations::{DebugCommand, KubernetesCommand};
pub(crate) use promote::{DivergenceArgs, PromoteArgs};
pub(crate) use recover::{RecoverArgs, WholeClusterCommand};
pub(crate) use replication_policy::{AlterArgs, PolicyArgs};
#[cfg(test)]
pub(crate) use replication_policy::{ConflictPolicy, Mode};
pub(crate) use txn::TxnArgs;
pub(crate) use usage::{SlowlogArgs, TopArgs, TopOrder};
pub(crate) use users::{GrantArgs, GrantScopeArgs, RoleCommand, UserCommand};

/// The version string: the release, followed by the commit if `KV_COMMIT` was set at build time.
pub(crate) static VERSION: LazyLock<String> = LazyLock::new(|| {
    let release = env!("CARGO_PKG_VERSION");
    match option_env!("KV_COMMIT") {
        None | Some("") => release.to_owned(),
        Some(commit) => format!("{release} ({commit})"),
    }
});

/// Command-line client for Meridian, a geo-replicated key-value store.
#[derive(Debug, Parser)]
#[command(
    name = "kv",
    version = VERSION.as_str(),
    max_term_width = 100,
    help_template = help_sections::help_template(),
    after_help = examples::KV
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
    /// The warnings about flags that another argument makes redundant.
    #[arg(skip)]
    pub(crate) warnings: Vec<String>,
}

/// Flags that every command accepts. They override environment variables, which override the profile.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct GlobalArgs {
    /// Addresses of one or more nodes. kv discovers the rest of the cluster from them. To reach a node at an address other than the one
    /// it advertises, write NODE=HOST:PORT [default: 127.0.0.1:7400] [env: KV_ENDPOINTS]
    #[arg(
        long,
        global = true,
        value_delimiter = ',',
        value_name = "HOST:PORT,...",
        value_parser = parse::non_empty("omit --endpoints to use KV_ENDPOINTS or the profile")
    )]
    pub(crate) endpoints: Vec<String>,
    /// Zone to send requests to. Disables failover to other zones [default: the zone of the nearest reachable endpoint] [env: KV_ZONE]
    #[arg(long, global = true, value_parser = parse::non_empty("omit --zone to use the nearest zone"))]
    pub(crate) zone: Option<String>,
    /// Keyspace to operate on [default: the keyspace named `default`] [env: KV_KEYSPACE]
    #[arg(
        long,
        short,
        global = true,
        value_name = "NAME",
        value_parser = parse::non_empty("omit --keyspace to use KV_KEYSPACE if set, else the profile's keyspace, else `default`")
    )]
    pub(crate) keyspace: Option<String>,
    /// Timeout of each operation, including retries, such as 500ms or 10s [default: 5s] [env: KV_TIMEOUT]
    #[arg(long, global = true, value_parser = parse::timeout)]
    pub(crate) timeout: Option<Duration>,
    /// Print results and errors as JSON, one object per line
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Session to use for read-your-writes consistency (`--level session`). Pass a file name, and kv keeps the session token in that file
    /// between commands. Or pass the token itself, from the `session` field of --json output
    #[arg(
        long,
        global = true,
        value_name = "FILE|TOKEN",
        value_parser = parse::non_empty("omit --session to run without a session")
    )]
    pub(crate) session: Option<String>,
    /// If this zone only has a read-only mirror of the keyspace, forward requests to the keyspace's home zone
    #[arg(long, global = true)]
    pub(crate) forward: bool,
    /// Send all requests through the endpoints, such as a load balancer, instead of to each node's address
    #[arg(long, global = true)]
    pub(crate) via_endpoint: bool,
    /// Connect over TLS with this client certificate. Its key (NAME.key) must be in the same directory [env: KV_CERT]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,
    /// Connect over TLS and verify nodes with this CA certificate [default: ca.crt in the directory of --cert] [env: KV_CA]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// Log in as this user with a password [env: KV_USER]
    #[arg(long, global = true, value_name = "NAME", value_parser = parse::non_empty("omit --user to connect without a password"))]
    pub(crate) user: Option<String>,
    /// Read the password for --user from the first line of this file instead of prompting [env: KV_PASSWORD_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// Read settings from this profile [default: the profile selected with `kv profile use`]
    #[arg(
        long,
        global = true,
        value_name = "NAME",
        value_parser = parse::non_empty("omit --profile to use the current profile")
    )]
    pub(crate) profile: Option<String>,
}

/// The top-level commands of `kv`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    OnCluster(Box<ClusterCommand>),
    /// Run a three-zone demo cluster on this machine
    Demo(DemoArgs),
    /// Run kv commands interactively, or from a pipe or a file
    Shell(ShellArgs),
    /// Save and select named sets of connection settings
    #[command(subcommand)]
    Profile(ProfileCommand),
    /// Create TLS certificates for a cluster, its nodes and its users
    #[command(subcommand)]
    Certs(CertsCommand),
    /// Print a shell completion script
    Completions(CompletionsArgs),
    /// Write the man pages to a directory
    Manual {
        /// Existing directory to write the pages to
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
}

/// The commands that run through `commands::run`. Most of them need a running cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Write a value to a key
    Put(Box<PutArgs>),
    /// Read a key. In a pipe or script, only the value is printed
    Get(GetArgs),
    /// Delete one key, all keys with a prefix, or all keys
    #[command(alias = "del")]
    Delete(DeleteArgs),
    /// Remove all keys with a prefix for good. Their names and values leave the history, logs and files of every node
    Erase(EraseArgs),
    /// List keys and values in key order
    Scan(ScanArgs),
    /// List the keys that have given values in a secondary index
    Query(QueryArgs),
    /// Count keys by scanning them. `kv keyspace show` has the total of a keyspace without a scan
    Count(RangeArgs),
    /// Print the seconds until a key expires, or `never`
    Ttl(TtlArgs),
    /// Set or remove the TTL of a key
    Expire(ExpireArgs),
    /// Increment and read counters. Concurrent increments from different zones are summed and never conflict
    #[command(subcommand)]
    Counter(CounterCommand),
    /// Read and write the fields of a map (like a Redis hash). Zones can update different fields concurrently without a conflict
    #[command(subcommand)]
    Map(MapCommand),
    /// Change and read sets. To write a plain value, use `kv put`
    #[command(subcommand)]
    Set(SetCommand),
    /// Change and read sorted sets, whose members are ordered by score
    #[command(subcommand)]
    SortedSet(SortedSetCommand),
    /// Change and read lists and queues. To list keys, use `kv scan`
    #[command(subcommand)]
    List(ListCommand),
    /// Read and write several keys in one atomic transaction
    Txn(TxnArgs),
    /// Stream changes to a key or a prefix
    Watch(WatchArgs),
    /// Import keys from a JSON, CSV or TSV file, or from Redis
    Import(Box<ImportArgs>),
    /// Export keys and values to a JSON, CSV or TSV file
    Export(ExportArgs),
    /// Create and manage backups in a directory or an S3 bucket
    #[command(subcommand)]
    Backup(Box<BackupCommand>),
    /// Restore keyspaces from a backup. Restore one under a new name, all of them into a new cluster, or one prefix in place
    Restore(Box<RestoreArgs>),
    /// Show each stored version of a key. The output includes where it was written and which zones have received it
    Explain(KeyArgs),
    /// List keys with conflicting values from concurrent writes
    Conflicts(ConflictsArgs),
    /// Resolve a conflict by merging its values or choosing one
    Resolve(ResolveArgs),
    /// Create, alter, show, list and delete keyspaces
    #[command(subcommand)]
    Keyspace(KeyspaceCommand),
    /// Create, list and drop secondary indexes
    #[command(subcommand)]
    Index(IndexCommand),
    /// Manage the read-only mirrors of a snapshot keyspace
    #[command(subcommand)]
    Mirror(MirrorCommand),
    /// Change the home zone of a keyspace without data loss. In snapshot mode, the home zone is the only zone that accepts writes. In sync
    /// mode, it hosts the Raft leaders
    #[command(after_help = examples::FAILOVER)]
    Failover {
        /// Keyspace to move
        #[arg(value_parser = parse::name)]
        keyspace: String,
        /// New home zone
        #[arg(long, value_name = "ZONE", value_parser = parse::name)]
        to: String,
        /// Maximum time to wait for the failover to finish
        #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse::duration)]
        wait: Duration,
    },
    /// Recover a snapshot keyspace after losing its home zone. A mirror becomes writable and continues from the last snapshot that it
    /// received
    Promote(PromoteArgs),
    /// List the writes that are missing after `kv promote`. These are the writes that the old home zone had not replicated to the new one.
    /// The list shows which of them have been recovered
    Divergence(DivergenceArgs),
    /// Show the state of zones, nodes and keyspaces, and any problems
    Status,
    /// Show the busiest keyspaces, clients, keys and shards. The rates are those of the last five seconds, estimated from samples
    Top(TopArgs),
    /// List the latest slow requests, and where each spent its time
    Slowlog(SlowlogArgs),
    /// Print a single-use login link for the web console. The link is valid for 10 minutes
    Console,
    /// Show the replication lag and backlog between zones
    Lag(ReplicationWaitArgs),
    /// Verify stored checksums and compare replicas. Fails if anything is damaged or was not checked
    Scrub(ScrubArgs),
    /// Check whether all zones hold the same data, by comparing hashes
    Digest(ReplicationWaitArgs),
    /// Inject network faults between zones, for testing. The nodes must run with `allow_fault_injection = true`
    #[command(subcommand)]
    Fault(FaultCommand),
    /// Check that every node is serving requests. Exits with 5 if any node is not
    Health {
        /// Only check that the process at the first endpoint is alive (a liveness probe for process supervisors)
        #[arg(long)]
        local: bool,
    },
    /// Add, move, drain and remove nodes
    #[command(subcommand)]
    Node(NodeCommand),
    /// Add, retire and remove zones
    #[command(subcommand, name = "zone")]
    Zones(ZoneCommand),
    /// Collect information for troubleshooting
    #[command(subcommand)]
    Debug(DebugCommand),
    /// Run the controller of the Helm chart
    #[command(subcommand)]
    Kubernetes(KubernetesCommand),
    /// Recover a cluster that has permanently lost most of its zones
    #[command(subcommand, name = "cluster")]
    WholeCluster(WholeClusterCommand),
    /// Finalize a rolling upgrade
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Show the authenticated user and their permissions
    Whoami,
    /// Manage roles and their permissions
    #[command(subcommand)]
    Role(RoleCommand),
    /// Manage users, their roles and their passwords
    #[command(subcommand)]
    User(UserCommand),
    /// Run a command while holding a distributed lock. For a cluster-wide lock, use a sync keyspace. In an async keyspace, clients in
    /// different zones can hold the same lock at the same time
    Lock(LockArgs),
    /// Acquire, renew, release and show leases (locks with a TTL)
    #[command(subcommand)]
    Lease(LeaseCommand),
}

/// The subcommands of `kv upgrade`.
#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Enable the new release's features once every node runs it. After this, nodes cannot be downgraded
    Finish(ConfirmArgs),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ReplicationWaitArgs {
    /// Maximum time to wait for replication. `kv lag` waits until earlier writes have reached every zone and mirror. `kv digest` waits until all
    /// zones hold the same data. Exits with 5 on timeout
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub(crate) wait: Option<Duration>,
}
