//! Arguments of `kv txn`, which reads and writes several keys atomically.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use meridian_client::{OpId, TxnOptions, WriteLevel};

use crate::parse;

/// Default time limit of an interactive transaction. It can be long enough for a person to think,
/// because nothing is locked before the commit.
const INTERACTIVE_DURATION: Duration = Duration::from_mins(10);

const OPERATIONS_DEFAULT: usize = 128;

const SYNTAX_HELP: &str = r#"The input is either a JSON object (if it starts with "{") or a script.

A JSON object is a compare-and-swap transaction, as in etcd. If all comparisons succeed, the "then"
operations run. Otherwise the "else" operations run. If a comparison fails and there is no "else",
the command fails with CONFLICT (exit code 4).

  {"compare": [{"key": "a", "value": "1"}, {"key": "b", "absent": true},
               {"key": "c", "exists": true}, {"key": "d", "context": "TOKEN"}],
   "then":    [{"put": "a", "value": "2"}, {"get": "b"}, {"delete": "c"}],
   "else":    [{"get": "a"}]}

  For binary data, use the base64 fields key_base64, value_base64, put_base64, get_base64 and
  delete_base64. A put or delete can have one of "if_absent": true, "if_value": "V",
  "if_context": "TOKEN", "context": "TOKEN" or "overwrite": true, as in `kv put`.

A script has one operation per line, with shell-style quoting and # comments:

  get KEY          put KEY VALUE          commit
  scan [PREFIX]    delete KEY             abort
  last COUNT [PREFIX]                     (the last keys, in descending order)
  add KEY AMOUNT [--min N] [--max N]      map add KEY FIELD AMOUNT [--min N] [--max N]
  list push KEY ELEMENT                   set add|remove KEY MEMBER
  sorted-set add KEY MEMBER SCORE         sorted-set remove KEY MEMBER

  Reads see one point in time, plus the transaction's own writes. `commit` applies all writes
  atomically, provided that none of the data read has changed. Otherwise the transaction conflicts.

  A script from a file or a pipe is retried automatically after a conflict, and the reads of the last
  attempt are printed. At a terminal or with --interactive, each line runs immediately, and a conflict
  aborts the transaction (exit code 4).

  With --read-only, all reads use one snapshot, conflicts cannot occur, and `commit` is optional.

Exit code 6 means that the transaction may or may not have committed. The error includes the
transaction's op id."#;

#[derive(Clone, Debug, Default, Args)]
#[command(after_long_help = SYNTAX_HELP)]
pub(crate) struct TxnArgs {
    /// File that contains the transaction, or `-` for standard input. See --help for the syntax [default: standard input]
    pub(crate) file: Option<PathBuf>,
    /// Run a read-only script against one consistent snapshot of the keyspace
    #[arg(long)]
    pub(crate) read_only: bool,
    /// Execute each line of standard input as soon as it is read. This is the default at a terminal
    #[arg(long, conflicts_with = "op_id")]
    pub(crate) interactive: bool,
    /// Maximum number of operations in the transaction, up to 4096. Each key read, range scanned or key written counts as one
    /// [default: 128]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=4096))]
    pub(crate) max_operations: Option<u16>,
    /// Maximum time from the start of the transaction to its commit [default: 10s; 10m when interactive]
    #[arg(long, value_name = "DURATION", value_parser = parse::timeout)]
    pub(crate) max_duration: Option<Duration>,
    /// How many zones must store all writes of the transaction before it is acknowledged: `zone`, `zones:N` or `all` [default: zone]
    #[arg(long, value_name = "LEVEL", value_parser = parse::write_level, conflicts_with = "read_only")]
    pub(crate) write_level: Option<WriteLevel>,
    /// Op id (idempotency key) of an earlier transaction to retry, so that the transaction is applied only once
    #[arg(long, value_name = "ID", conflicts_with = "read_only")]
    pub(crate) op_id: Option<OpId>,
}

impl TxnArgs {
    pub(crate) fn options(&self) -> TxnOptions {
        let options = TxnOptions::default();
        TxnOptions {
            operations_max: self.max_operations.map_or(OPERATIONS_DEFAULT, usize::from),
            duration_max: self.max_duration.unwrap_or(options.duration_max),
            ..options
        }
    }

    pub(crate) fn interactive_options(&self) -> TxnOptions {
        TxnOptions {
            duration_max: self.max_duration.unwrap_or(INTERACTIVE_DURATION),
            ..self.options()
        }
    }
}
