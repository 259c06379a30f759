//! Arguments of `kv index` and `kv query`.

use std::ffi::OsString;

use clap::{Args, Subcommand};
use meridian_client::ReadLevel;

use super::{ConfirmArgs, ListingArgs, examples};
use crate::parse;

/// The subcommands of `kv index`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum IndexCommand {
    /// Create an index, and wait until it is built. Reads and writes continue meanwhile
    #[command(after_help = examples::INDEX)]
    Create {
        /// Index name
        #[arg(value_parser = parse::name)]
        name: String,
        /// Index the keys with this prefix, in which {*} stands for any hash tag [default: all keys]
        #[arg(long)]
        prefix: Option<String>,
        /// Sort by this field of JSON values or maps, with the type `text` or `number`. Up to four, in order
        #[arg(long = "field", value_name = "PATH:TYPE", required = true)]
        fields: Vec<String>,
        /// Return without waiting for the build
        #[arg(long)]
        no_wait: bool,
    },
    /// List the indexes of the keyspace, with their sizes and the progress of their builds
    List,
    /// Drop an index. Its keys remain
    Drop {
        /// Index name
        #[arg(value_parser = parse::name)]
        name: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

#[derive(Clone, Debug, Args)]
#[command(after_help = examples::QUERY)]
pub(crate) struct QueryArgs {
    /// Index name
    #[arg(value_parser = parse::name)]
    pub(crate) index: String,
    /// Values of the index's leading fields
    #[arg(allow_negative_numbers = true)]
    pub(crate) values: Vec<OsString>,
    /// Only keys with this hash tag, if the index's prefix has {*} [default: all tags, one after another]
    #[arg(long)]
    pub(crate) tag: Option<OsString>,
    /// Start at this value of the next field (inclusive)
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    pub(crate) from: Option<OsString>,
    /// Stop before this value of the next field (exclusive)
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    pub(crate) to: Option<OsString>,
    /// Print the keys in descending order of their fields
    #[arg(long)]
    pub(crate) descending: bool,
    /// List the keys that cannot be indexed, because of invalid JSON, a wrong type or a limit
    #[arg(long, conflicts_with_all = ["values", "from", "to"])]
    pub(crate) invalid: bool,
    /// Read consistency: linearizable, session, bounded:AGE (such as bounded:500ms) or eventual [default: the keyspace's read level]
    #[arg(long, value_parser = parse::read_level)]
    pub(crate) level: Option<ReadLevel>,
    #[command(flatten)]
    pub(crate) listing: ListingArgs,
}
