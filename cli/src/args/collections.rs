//! Arguments of `kv set`, `kv sorted-set` and `kv list`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};
use meridian_client::ReadLevel;

use super::{KeyArgs, MapWriteArgs};
use crate::parse;

#[derive(Clone, Debug, Args)]
pub(crate) struct CollectionReadArgs {
    #[command(flatten)]
    pub(crate) key: KeyArgs,
    /// Read consistency: linearizable, session, bounded:AGE (such as bounded:500ms), eventual or zones:N
    /// [default: the keyspace's read level]
    #[arg(long, value_parser = parse::read_level)]
    pub(crate) level: Option<ReadLevel>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct CollectionWriteArgs {
    #[command(flatten)]
    pub(crate) key: KeyArgs,
    #[command(flatten)]
    pub(crate) options: MapWriteArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct PopArgs {
    #[command(flatten)]
    pub(crate) write: CollectionWriteArgs,
    /// Maximum number of members to remove and print
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: u64,
    /// If there is none, wait this long for one, such as 30s
    #[arg(long, value_name = "DURATION", value_parser = parse::timeout, conflicts_with = "op_id")]
    pub(crate) wait: Option<Duration>,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum SetCommand {
    /// Add members, and print how many are new
    Add {
        #[command(flatten)]
        write: CollectionWriteArgs,
        /// Members to add
        #[arg(required = true, value_name = "MEMBER", allow_negative_numbers = true)]
        members: Vec<OsString>,
    },
    /// Remove members, and print how many existed
    Remove {
        #[command(flatten)]
        write: CollectionWriteArgs,
        /// Members to remove
        #[arg(required = true, value_name = "MEMBER", allow_negative_numbers = true)]
        members: Vec<OsString>,
    },
    /// Print all members, or one member if it exists
    Get {
        #[command(flatten)]
        read: CollectionReadArgs,
        /// Member to look for [default: all members]
        #[arg(allow_negative_numbers = true)]
        member: Option<OsString>,
    },
    /// Print the number of members
    Count(CollectionReadArgs),
    /// Remove and print random members
    Pop(PopArgs),
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum SortedSetCommand {
    /// Add members or assign their scores, and print how many are new
    Add {
        #[command(flatten)]
        write: CollectionWriteArgs,
        /// Member followed by its score; repeat for more members
        #[arg(
            required = true,
            value_name = "MEMBER SCORE",
            allow_negative_numbers = true
        )]
        pairs: Vec<OsString>,
    },
    /// Add to the score of a member, and print the member. Concurrent increments from different zones are summed
    Increment {
        #[command(flatten)]
        write: CollectionWriteArgs,
        /// Member whose score changes
        member: OsString,
        /// Amount to add; a negative amount subtracts
        #[arg(default_value_t = 1.0, allow_negative_numbers = true)]
        by: f64,
    },
    /// Remove members, and print how many existed
    Remove {
        #[command(flatten)]
        write: CollectionWriteArgs,
        /// Members to remove
        #[arg(required = true, value_name = "MEMBER", allow_negative_numbers = true)]
        members: Vec<OsString>,
    },
    /// Print members with their scores, the lowest score first
    Get {
        #[command(flatten)]
        read: CollectionReadArgs,
        /// Member to look for [default: all members]
        #[arg(allow_negative_numbers = true, conflicts_with_all = ["min", "max", "limit", "reverse"])]
        member: Option<OsString>,
        /// Lowest score to print
        #[arg(long, allow_negative_numbers = true)]
        min: Option<f64>,
        /// Highest score to print
        #[arg(long, allow_negative_numbers = true)]
        max: Option<f64>,
        /// Maximum number of members to print
        #[arg(long)]
        limit: Option<u64>,
        /// Print the highest score first
        #[arg(long)]
        reverse: bool,
    },
    /// Print the number of members
    Count(CollectionReadArgs),
    /// Remove and print the members with the lowest scores
    Pop {
        #[command(flatten)]
        pop: PopArgs,
        /// Take the highest scores instead
        #[arg(long)]
        highest: bool,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ListCommand {
    /// Append elements, and print the length of the list
    Push {
        #[command(flatten)]
        write: CollectionWriteArgs,
        /// Elements to add
        #[arg(required = true, value_name = "ELEMENT", allow_negative_numbers = true)]
        elements: Vec<OsString>,
        /// Insert each at the front instead
        #[arg(long)]
        front: bool,
    },
    /// Remove and print the first elements
    Pop {
        #[command(flatten)]
        pop: PopArgs,
        /// Take the last elements instead
        #[arg(long)]
        back: bool,
    },
    /// Print all elements, or those from one index through another. The last element has the index -1
    Get {
        #[command(flatten)]
        read: CollectionReadArgs,
        /// First index [default: all elements]
        #[arg(allow_negative_numbers = true)]
        start: Option<i64>,
        /// Last index [default: the first]
        #[arg(allow_negative_numbers = true)]
        stop: Option<i64>,
    },
    /// Print the length of the list
    Count(CollectionReadArgs),
    /// Remove the first element with this content, and print how many were removed
    Remove {
        #[command(flatten)]
        write: CollectionWriteArgs,
        /// Content of the element
        #[arg(allow_negative_numbers = true)]
        element: OsString,
    },
}
