//! Arguments of `kv map`, which reads and writes maps whose fields all zones can update.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};
use meridian_client::{OpId, ReadLevel, WriteLevel};

use super::BoundsArgs;
use super::KeyArgs;
use crate::parse;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum MapCommand {
    /// Set one or more fields of a map. Other fields are not changed
    Put {
        #[command(flatten)]
        key: KeyArgs,
        /// Field name followed by its value; repeat for more fields
        #[arg(
            required = true,
            value_name = "FIELD VALUE",
            allow_negative_numbers = true
        )]
        pairs: Vec<OsString>,
        /// Write only if none of these fields exists
        #[arg(long, conflicts_with = "overwrite")]
        if_absent: bool,
        /// Replace the key's current contents, of any type, with a new map that has only these fields. A concurrent write that has
        /// not yet arrived from another zone is not replaced
        #[arg(long)]
        overwrite: bool,
        /// Also discard the values that these fields have lost to concurrent writes, which ends their conflicts
        #[arg(long, conflicts_with_all = ["if_absent", "overwrite"])]
        resolve: bool,
        #[command(flatten)]
        write: MapWriteArgs,
    },
    /// Print all fields of a map, or the value of one field
    Get {
        #[command(flatten)]
        key: KeyArgs,
        /// Field to print [default: all fields]
        field: Option<OsString>,
        /// Print the field values that lost a conflict. When two zones write the same field concurrently, the last writer wins
        #[arg(long, conflicts_with = "field")]
        lost: bool,
        /// Read consistency: linearizable, session, bounded:AGE (such as bounded:500ms), eventual or zones:N
        /// [default: the keyspace's read level]
        #[arg(long, value_parser = parse::read_level)]
        level: Option<ReadLevel>,
    },
    /// Print the number of fields of a map, which is 0 if the key does not exist
    Count {
        #[command(flatten)]
        key: KeyArgs,
        /// Read consistency, as for `kv map get`
        #[arg(long, value_parser = parse::read_level)]
        level: Option<ReadLevel>,
    },
    /// Delete fields of a map. Deleting the last field deletes the key
    Delete {
        #[command(flatten)]
        key: KeyArgs,
        /// Fields to delete
        #[arg(required = true, value_name = "FIELD")]
        fields: Vec<OsString>,
        #[command(flatten)]
        write: MapWriteArgs,
    },
    /// Add to a numeric field and print its new value. Concurrent increments from different zones are summed
    Add {
        #[command(flatten)]
        key: KeyArgs,
        /// Field to add to
        field: OsString,
        /// Amount to add; a negative amount subtracts
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
        #[command(flatten)]
        bounds: BoundsArgs,
        #[command(flatten)]
        write: MapWriteArgs,
    },
}

/// Options that all writes to a map or another collection accept.
#[derive(Clone, Debug, Args)]
pub(crate) struct MapWriteArgs {
    /// Expire the entire key after this time, such as 1h [default: keep the current expiry time]
    #[arg(long, value_parser = parse::timeout)]
    pub(crate) ttl: Option<Duration>,
    /// How many zones must store the write before it is acknowledged: `zone` (one), `zones:N` (at least N) or `all`. A sync keyspace
    /// always waits for at least a Raft quorum [default: zone]
    #[arg(long, value_name = "LEVEL", value_parser = parse::write_level)]
    pub(crate) write_level: Option<WriteLevel>,
    /// Op id (idempotency key) of an earlier write to retry. Send the retry to the same zone as the original
    #[arg(long, value_name = "ID")]
    pub(crate) op_id: Option<OpId>,
}
