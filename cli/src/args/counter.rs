//! Arguments of `kv counter`, which reads and increments counters that all zones can update.

use std::ops::Bound;
use std::time::Duration;

use clap::{Args, Subcommand};
use meridian_client::{OpId, ReadLevel, WriteLevel};

use super::KeyArgs;
use crate::parse;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum CounterCommand {
    /// Add to a counter and print its new value. The value may not yet include recent increments from other zones
    Add {
        #[command(flatten)]
        key: KeyArgs,
        /// Amount to add; a negative amount subtracts
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
        #[command(flatten)]
        bounds: BoundsArgs,
        /// Expire the counter after this time, such as 60s. Applies only if this command creates the counter
        #[arg(long, value_parser = parse::timeout)]
        ttl: Option<Duration>,
        /// How many zones must store the write before it is acknowledged: `zone` (one), `zones:N` (at least N) or `all`. A sync
        /// keyspace always waits for at least a Raft quorum [default: zone]
        #[arg(long, value_name = "LEVEL", value_parser = parse::write_level)]
        write_level: Option<WriteLevel>,
        /// Op id (idempotency key) of an earlier increment to retry. Send the retry to the same zone as the original, because another
        /// zone would count the increment again
        #[arg(long, value_name = "ID")]
        op_id: Option<OpId>,
    },
    /// Print the value of a counter, or 0 if the key does not exist
    Get {
        #[command(flatten)]
        key: KeyArgs,
        /// Read consistency: linearizable, session, bounded:AGE (such as bounded:500ms), eventual or zones:N
        /// [default: the keyspace's read level]
        #[arg(long, value_parser = parse::read_level)]
        level: Option<ReadLevel>,
    },
}

/// The bounds of an increment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct BoundsArgs {
    /// Fail with exit code 4, and write nothing, if the result would be below this. Not for an async keyspace with several zones
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub(crate) min: Option<i64>,
    /// Fail likewise if the result would be above this
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub(crate) max: Option<i64>,
}

impl BoundsArgs {
    pub(crate) fn range(self) -> (Bound<i64>, Bound<i64>) {
        let bound = |limit: Option<i64>| limit.map_or(Bound::Unbounded, Bound::Included);
        (bound(self.min), bound(self.max))
    }
}
