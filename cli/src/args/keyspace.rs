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
        /// Number of shards, up to 256. Cannot be changed later [default: 2 for each worker thread of a node, and at least 4]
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
    /// Resume locking in a keyspace after a disk loss. When a zone loses its disks, the keyspace rejects lock requests until all earlier
    /// locks have expired. This command skips that wait. Use it only if no client still holds a lock from before the loss
    Unlock {
        /// Keyspace name
        #[arg(value_parser = parse::name)]
        name: String,
        /// Zone in which to resume locking. Required if several zones are rejecting lock requests after a disk loss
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
