//! Arguments of `kv keyspace`.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};

use super::{AlterArgs, ConfirmArgs, PolicyArgs, SettingArgs, examples};
use crate::parse;

/// The options of a new keyspace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct NewKeyspaceArgs {
    #[command(flatten)]
    pub(crate) policy: PolicyArgs,
    /// Number of shards, up to 256. Can only be raised later [default: two per worker thread of a node plus one, but at
    /// least 5]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    pub(crate) shards: u32,
    /// Store keys with the same hash tag, such as order/{7} and payment/{7}, in one shard. Their transactions are faster, and
    /// reach other zones as a whole. Cannot be changed later
    #[arg(long)]
    pub(crate) hash_tags: bool,
    #[command(flatten)]
    pub(crate) settings: SettingArgs,
    /// Keep keys and values out of relays, proxies and usage reports in the zones that --zones omits
    #[arg(long)]
    pub(crate) strict_zones: bool,
}

impl NewKeyspaceArgs {
    pub(crate) fn named_settings(&self) -> BTreeMap<String, String> {
        self.settings.to_wire(self.strict_zones.then_some(true))
    }
}

/// The subcommands of `kv keyspace`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum KeyspaceCommand {
    /// Create a keyspace
    #[command(after_help = examples::CREATE)]
    Create {
        /// Keyspace name
        #[arg(value_parser = parse::name)]
        name: String,
        #[command(flatten)]
        options: NewKeyspaceArgs,
    },
    /// Change the replication mode or settings of a keyspace while it stays online, and wait for the change to finish
    Alter(AlterArgs),
    /// Show the size and settings of a keyspace
    Show {
        /// Keyspace name [default: the keyspace of -k]
        #[arg(value_parser = parse::name)]
        name: Option<String>,
    },
    /// List all keyspaces with their sizes and settings
    List {
        /// List only the copies that a restore or `kv import --create` is loading, or has left behind
        #[arg(long)]
        unfinished: bool,
    },
    /// Let a keyspace grant locks again after a zone has lost its data. Clients may still hold locks that were recorded in the lost
    /// data, so the keyspace rejects lock requests until those locks have expired. This command skips that wait. Use it only if no
    /// client still holds such a lock
    Unlock {
        /// Keyspace name
        #[arg(value_parser = parse::name)]
        name: String,
        /// Zone that should grant locks again. Required if several zones are rejecting lock requests after a disk loss
        #[arg(long, value_name = "ZONE", value_parser = parse::name)]
        zone: Option<String>,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Delete a keyspace and all of its data
    Delete {
        /// Keyspace name
        #[arg(value_parser = parse::name)]
        name: String,
        /// Delete the copy that a restore or `kv import --create` is loading under this name, or has left behind
        #[arg(long)]
        unfinished: bool,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}
