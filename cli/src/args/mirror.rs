//! Arguments of `kv mirror`, which manages the read-only copies of a `snapshot` keyspace in other
//! zones.

use clap::Subcommand;

use super::PromoteArgs;
use crate::parse;

/// The subcommands of `kv mirror`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum MirrorCommand {
    /// Show which snapshot each mirror (read-only copy in another zone) serves, and how old that snapshot is
    Status {
        /// Name of a snapshot keyspace [default: the keyspace of -k]
        #[arg(value_name = "KEYSPACE", value_parser = parse::name)]
        name: Option<String>,
    },
    /// Make a read-only mirror writable after the home zone is lost. Same as `kv promote`
    Promote(PromoteArgs),
    /// Take a snapshot now and wait until every mirror serves it
    Now {
        /// Name of a snapshot keyspace [default: the keyspace of -k]
        #[arg(value_name = "KEYSPACE", value_parser = parse::name)]
        name: Option<String>,
    },
}
