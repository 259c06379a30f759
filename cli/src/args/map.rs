//! Maps: keys with fields that all zones write.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};
use meridian_client::{OpId, ReadLevel, WriteLevel};

use super::KeyArgs;
use crate::parse;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum MapCommand {
    /// Give fields their values; others stay
    Put {
        #[command(flatten)]
        key: KeyArgs,
        /// Names and values, by turns
        #[arg(
            required = true,
            value_name = "FIELD VALUE",
            allow_negative_numbers = true
        )]
        pairs: Vec<OsString>,
        /// Only when none of these fields is there
        #[arg(long)]
        if_absent: bool,
        /// Replace everything the zone holds of the key
        #[arg(long)]
        overwrite: bool,
        #[command(flatten)]
        write: FieldsArgs,
    },
    /// Print all fields, or the value of one
    Get {
        #[command(flatten)]
        key: KeyArgs,
        /// Its name
        field: Option<OsString>,
        /// Print what other zones wrote at the same time, and is older
        #[arg(long, conflicts_with = "field")]
        lost: bool,
        /// How fresh it must be: linearizable, session, bounded:500ms, eventual, zones:N
        #[arg(long, value_parser = parse::read_level)]
        level: Option<ReadLevel>,
    },
    /// Delete fields; the last takes the key with it
    Delete {
        #[command(flatten)]
        key: KeyArgs,
        /// Their names
        #[arg(required = true, value_name = "FIELD")]
        fields: Vec<OsString>,
        #[command(flatten)]
        write: FieldsArgs,
    },
    /// Add to the number of a field, and print the sum: what all zones add sums up
    Add {
        #[command(flatten)]
        key: KeyArgs,
        /// Its name
        field: OsString,
        /// How much; less than 0 takes away
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
        #[command(flatten)]
        write: FieldsArgs,
    },
}

/// What all changes of fields have.
#[derive(Clone, Debug, Args)]
pub(crate) struct FieldsArgs {
    /// The whole map expires after this long; without it, it keeps its time
    #[arg(long, value_parser = parse::timeout)]
    pub(crate) ttl: Option<Duration>,
    /// Where it must be durable: zone, zones:N, all
    #[arg(long, value_name = "LEVEL", value_parser = parse::write_level)]
    pub(crate) write_level: Option<WriteLevel>,
    /// Go on with a write begun earlier, in the zone that it was sent to
    #[arg(long, value_name = "ID")]
    pub(crate) op_id: Option<OpId>,
}
