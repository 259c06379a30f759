//! The forms of the command line. What they mean stands in `commands`.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use crate::parse;

mod ask;
mod backup;
mod certs;
mod counter;
mod examples;
mod fault;
mod groups;
mod keys;
mod keyspace;
mod local;
mod map;
mod mirror;
mod node;
mod policy;
mod promote;
mod running;
#[cfg(test)]
mod tests;
mod transfer;
mod txn;
mod users;
mod waiting;

pub(crate) use ask::AskArgs;
pub(crate) use backup::{
    BackupCommand, BackupCreateArgs, BackupPruneArgs, BackupRehearseArgs, BackupShowArgs, DestArgs,
    RestoreArgs,
};
pub(crate) use certs::{CertsCommand, MadeArgs};
pub(crate) use counter::CounterCommand;
pub(crate) use fault::{FaultArgs, FaultCommand, PairArgs};
pub(crate) use groups::{groups, list};
pub(crate) use keys::{
    ConflictsArgs, DeleteArgs, GetArgs, KeyArgs, PutArgs, RangeArgs, ResolveArgs, ScanArgs,
    WriteArgs,
};
pub(crate) use keyspace::KeyspaceCommand;
pub(crate) use local::{CompletionsArgs, DemoArgs, ProfileCommand, ShellArgs};
pub(crate) use map::{FieldsArgs, MapCommand};
pub(crate) use mirror::MirrorCommand;
pub(crate) use node::{DrainArgs, NodeCommand, RetireArgs, ZoneCommand};
pub(crate) use policy::{AlterArgs, PolicyArgs};
#[cfg(test)]
pub(crate) use policy::{Conflicts, Mode};
pub(crate) use promote::{DivergenceArgs, PromoteArgs};
pub(crate) use transfer::{
    ExportArgs, Form, Format, ImportArgs, InBase64, Nulls, ReadingArgs, SavedIn, TtlUnit,
};
pub(crate) use txn::TxnArgs;
pub(crate) use users::{OnArgs, RightsArgs, RoleCommand, UserCommand};
pub(crate) use waiting::{HoldArgs, LeaseCommand, LockArgs, WatchArgs};

/// The release, and the commit where the build was told it.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let release = env!("CARGO_PKG_VERSION");
    match option_env!("KV_COMMIT") {
        None | Some("") => release.to_owned(),
        Some(commit) => format!("{release} ({commit})"),
    }
});

/// The command line of Meridian, a key-value store that spans zones.
#[derive(Debug, Parser)]
#[command(
    name = "kv",
    version = VERSION.as_str(),
    max_term_width = 100,
    help_template = groups::help(),
    after_help = examples::KV
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Flags that every command takes. They win over the environment, the environment over a profile.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// Nodes of the cluster; the others are learned from them. NODE=HOST:PORT: where a node is reached from here [env: KV_ENDPOINTS]
    #[arg(
        long,
        global = true,
        value_delimiter = ',',
        value_name = "HOST:PORT,...",
        value_parser = parse::given("without --endpoints they are those of KV_ENDPOINTS or the profile")
    )]
    pub(crate) endpoints: Vec<String>,
    /// The zone whose nodes answer; without it that of the nearest endpoint that is up [env: KV_ZONE]
    #[arg(long, global = true, value_parser = parse::given("without --zone the nearest one answers"))]
    pub(crate) zone: Option<String>,
    /// The keyspace; `default` without it [env: KV_KEYSPACE]
    #[arg(
        long,
        short,
        global = true,
        value_name = "NAME",
        value_parser = parse::given("without --keyspace it is `default`, or what KV_KEYSPACE or the profile says")
    )]
    pub(crate) keyspace: Option<String>,
    /// Deadline of each operation, retries included; 5s without it [env: KV_TIMEOUT]
    #[arg(long, global = true, value_parser = parse::timeout)]
    pub(crate) timeout: Option<Duration>,
    /// Results and errors as JSON, one object a line
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// A session token, or a file that holds one and is kept up to date
    #[arg(
        long,
        global = true,
        value_name = "FILE|TOKEN",
        value_parser = parse::given("without --session there is none")
    )]
    pub(crate) session: Option<String>,
    /// Where the zone only mirrors the keyspace, forward to its home zone
    #[arg(long, global = true)]
    pub(crate) forward: bool,
    /// Speak TLS, and show this certificate; its key and the CA's certificate lie beside it [env: KV_CERT]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,
    /// Speak TLS with nodes whose certificates this CA has made; `ca.crt` beside --cert without it [env: KV_CA]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// Log in as this user, with their password [env: KV_USER]
    #[arg(long, global = true, value_name = "NAME", value_parser = parse::given("without --user nobody is named"))]
    pub(crate) user: Option<String>,
    /// The file whose first line is the password; without it --user asks for it [env: KV_PASSWORD_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// The profile to take settings from, instead of the one in use
    #[arg(
        long,
        global = true,
        value_name = "NAME",
        value_parser = parse::given("without --profile it is the one in use")
    )]
    pub(crate) profile: Option<String>,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    OnCluster(Box<ClusterCommand>),
    /// Run a cluster of three zones on this machine
    Demo(DemoArgs),
    /// Read commands line by line
    Shell(ShellArgs),
    /// Keep settings under a name
    #[command(subcommand)]
    Profile(ProfileCommand),
    /// Make the certificates of a cluster, its nodes and its users
    #[command(subcommand)]
    Certs(CertsCommand),
    /// Print a completion script
    Completions(CompletionsArgs),
    /// Write the manual pages into a folder
    Manual {
        /// The folder
        folder: PathBuf,
    },
}

/// What needs a running cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Store a value
    Put(Box<PutArgs>),
    /// Read a key: a script gets its value alone, and with --raw its exact bytes
    Get(GetArgs),
    /// Remove a key, all that begin alike, or all
    Delete(DeleteArgs),
    /// List keys and values in order
    Scan(ScanArgs),
    /// Add to numbers that all zones add to, and read them
    #[command(subcommand)]
    Counter(CounterCommand),
    /// Write and read fields that all zones may change at once
    #[command(subcommand)]
    Map(MapCommand),
    /// Read and write several keys as one
    Txn(TxnArgs),
    /// Show changes as they come
    Watch(WatchArgs),
    /// Store the records of a file
    Import(ImportArgs),
    /// Write all records to a file
    Export(ExportArgs),
    /// Back up keyspaces to a folder or a bucket: each as it is at one point in time
    #[command(subcommand)]
    Backup(Box<BackupCommand>),
    /// Restore keyspaces of a backup: beside those that live, or into a new cluster
    Restore(Box<RestoreArgs>),
    /// Show what each zone has of a key, and who wrote it
    Explain(KeyArgs),
    /// List keys with several siblings
    Conflicts(ConflictsArgs),
    /// Replace the siblings of a key by one value
    Resolve(ResolveArgs),
    /// Create, change, show, list and delete keyspaces
    #[command(subcommand)]
    Keyspace(KeyspaceCommand),
    /// Show the mirrors of a snapshot keyspace, or bring them up to date
    #[command(subcommand)]
    Mirror(MirrorCommand),
    /// Move a keyspace's home to another zone, and lose nothing: the home of a snapshot keyspace, or the leaders of a sync one
    Failover {
        /// The keyspace
        #[arg(value_parser = parse::name)]
        keyspace: String,
        /// The zone
        #[arg(long, value_name = "ZONE", value_parser = parse::name)]
        to: String,
        /// Wait at most this long
        #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse::duration)]
        wait: Duration,
    },
    /// Make a mirror the home of a keyspace whose home zone is lost: it has the state of its last cut
    Promote(PromoteArgs),
    /// Show what a promoted mirror lacked: writes of the old home zone, and which of them have come back
    Divergence(DivergenceArgs),
    /// Show zones, nodes and keyspaces
    Status,
    /// Print a link that opens the console in a browser, once
    Console,
    /// Show what each zone has not yet handed to each other one
    Lag(WaitArgs),
    /// Show a hash over the contents of each zone
    Digest(WaitArgs),
    /// Block, delay and heal links between zones
    #[command(subcommand)]
    Fault(FaultCommand),
    /// Ask every node whether it serves
    Health {
        /// Only ask the first endpoint whether its process lives: for supervisors, which restart what does not
        #[arg(long)]
        local: bool,
    },
    /// Let nodes come, move, drain and go
    #[command(subcommand)]
    Node(NodeCommand),
    /// Add and remove zones
    #[command(subcommand, name = "zone")]
    Zones(ZoneCommand),
    /// Finish an upgrade to a new release
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Show who asks, and what they may do
    Whoami,
    /// Make roles, and say what each may do
    #[command(subcommand)]
    Role(RoleCommand),
    /// Create users, and say who has which role
    #[command(subcommand)]
    User(UserCommand),
    /// Run a command while holding a lease. In an async keyspace it holds inside one zone: for one lock everywhere, take a sync keyspace
    Lock(LockArgs),
    /// Take, renew, end and show leases
    #[command(subcommand)]
    Lease(LeaseCommand),
}

/// The end of an upgrade.
#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Every node is of the new release and stays so: the cluster takes up its features, and there is no way back
    Finish(AskArgs),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct WaitArgs {
    /// Wait at most this long until earlier writes are replicated (lag) or all zones are equal (digest)
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub(crate) wait: Option<Duration>,
}
