//! `keyspace`: what it takes.

use clap::Subcommand;

use super::{AlterArgs, AskArgs, PolicyArgs, examples};
use crate::parse;

/// What to do with keyspaces.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum KeyspaceCommand {
    /// Create a keyspace
    #[command(after_help = examples::CREATE)]
    Create {
        /// Keyspace name
        #[arg(value_parser = parse::name)]
        name: String,
        #[command(flatten)]
        policy: PolicyArgs,
        /// Number of shards, up to 256. Cannot be changed later [default: twice the number of the node's core (worker) threads, at least
        /// 4]
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        shards: u32,
    },
    /// Change the replication mode or settings of a keyspace while it stays online, and wait for the change to finish
    Alter(AlterArgs),
    /// Show the settings of a keyspace
    Show {
        /// Keyspace name
        #[arg(value_parser = parse::name)]
        name: String,
    },
    /// List all keyspaces with their settings
    List,
    /// Let a keyspace grant locks again immediately after a zone has lost its disks. Normally it waits until all locks granted before the
    /// loss have expired. Use this only if no client still holds such a lock
    Unlock {
        /// Keyspace name
        #[arg(value_parser = parse::name)]
        name: String,
        /// Zone in which to grant locks again. Required if locking is suspended in several zones after a disk loss
        #[arg(long, value_name = "ZONE", value_parser = parse::name)]
        zone: Option<String>,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Delete a keyspace and all of its data
    Delete {
        /// Keyspace name
        #[arg(value_parser = parse::name)]
        name: String,
        #[command(flatten)]
        ask: AskArgs,
    },
}
