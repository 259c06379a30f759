//! Arguments of `kv lease`, `kv lock` and `kv watch`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};
use meridian_client::{LeaseRef, Revision};

use super::examples;
use crate::parse;

/// Options for acquiring a lease.
#[derive(Clone, Debug, Args)]
pub(crate) struct LeaseAcquireArgs {
    /// Name of the lease (lock)
    pub(crate) name: OsString,
    /// Time after which the lease expires unless it is renewed, from 100ms to 1h
    #[arg(long, default_value = "10s", value_parser = parse::timeout)]
    pub(crate) ttl: Duration,
    /// Maximum time to wait while another client holds the lease; 0s fails immediately
    #[arg(long, default_value = "30s", value_parser = parse::duration)]
    pub(crate) wait: Duration,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = examples::LOCK)]
pub(crate) struct LockArgs {
    #[command(flatten)]
    pub(crate) acquire: LeaseAcquireArgs,
    /// Exit code to use if the lock was not acquired, so the command did not run. By default, kv exits with the code of the error,
    /// such as 4 if another client holds the lock
    #[arg(short = 'E', long, value_name = "CODE")]
    pub(crate) conflict_exit_code: Option<u8>,
    /// Command to run, with its arguments. KV_LOCK_NAME and KV_LOCK_TOKEN (the fencing token) are set in its environment
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Acquire a lease and print it as NAME:TOKEN. The lease expires unless it is renewed within its TTL
    Acquire(LeaseAcquireArgs),
    /// Renew a lease for its full TTL
    Renew {
        /// Lease to renew, as printed by `kv lease acquire`
        #[arg(value_name = "NAME:TOKEN", value_parser = parse::lease)]
        lease: LeaseRef,
    },
    /// Release a lease and delete the values attached to it
    End {
        /// Lease to release, as printed by `kv lease acquire`
        #[arg(value_name = "NAME:TOKEN", value_parser = parse::lease)]
        lease: LeaseRef,
    },
    /// List the leases (locks) that are held. In an async keyspace, each zone has its own
    List {
        /// List only the names that start with this prefix
        #[arg(long)]
        prefix: Option<OsString>,
    },
    /// Show the current fencing token and TTL of a lease. Exits with 3 if the lease is not held
    Show {
        /// Name of the lease (lock)
        name: OsString,
    },
}

#[derive(Clone, Debug, Args)]
#[command(group = clap::ArgGroup::new("watched").required(true).args(["key", "prefix"]))]
#[command(after_help = examples::WATCH)]
pub(crate) struct WatchArgs {
    /// Key to watch
    pub(crate) key: Option<OsString>,
    /// Decode KEY from base64, for binary keys
    #[arg(long, conflicts_with = "prefix")]
    pub(crate) key_base64: bool,
    /// Watch all keys with this prefix. An empty prefix watches the entire keyspace
    #[arg(long)]
    pub(crate) prefix: Option<OsString>,
    /// Resume an earlier watch from the revision (stream position) that it printed, in any zone [default: start now]
    #[arg(long, value_name = "REVISION")]
    pub(crate) from: Option<Revision>,
    /// Exit after this many changes [default: no limit]
    #[arg(long)]
    pub(crate) limit: Option<u64>,
    /// Print the resulting state of each key, with all its siblings, instead of the written value. Use it to keep a copy of the
    /// keys. Lines marked as repeated only correct a state
    #[arg(long)]
    pub(crate) states: bool,
    /// Print a revision at most this often, instead of with every change. A revision grows with the number of shards
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, default_value = "0s", hide_default_value = true)]
    pub(crate) revision_interval: Duration,
    /// Accepted for the scripts of earlier releases: a watch always prints a large map as `(map of N fields)`
    #[arg(long, hide = true)]
    pub(crate) large_maps: bool,
}
