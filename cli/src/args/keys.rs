//! Arguments of the commands that read or write one key or a range of keys.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use meridian_client::{Context, LeaseRef, OnBehind, OpId, ReadLevel, WriteLevel};

use super::examples;
use crate::parse;

/// A key, given as text or as base64.
#[derive(Clone, Debug, Args)]
pub(crate) struct KeyArgs {
    /// Key name
    pub(crate) key: OsString,
    /// Decode KEY from base64, for binary keys
    #[arg(long)]
    pub(crate) key_base64: bool,
}

/// Options that select which values a write replaces, and how many zones must store it.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct WriteArgs {
    /// Replace only the values that an earlier read returned, and keep any written since. TOKEN is the `context` field in the output of
    /// `kv get --json`
    #[arg(long, value_name = "TOKEN", group = "intent")]
    pub(crate) context: Option<Context>,
    /// Replace all values of the key, including conflicting ones. A concurrent write that has not yet arrived from another zone is not
    /// replaced
    #[arg(long, group = "intent")]
    pub(crate) overwrite: bool,
    /// Apply the change only if the key does not exist
    #[arg(long, group = "intent")]
    pub(crate) if_absent: bool,
    /// Apply the change only if the key has not changed since an earlier read. TOKEN is the `context` field in the output of `kv get
    /// --json`
    #[arg(long, value_name = "TOKEN", group = "intent")]
    pub(crate) if_context: Option<Context>,
    /// Apply the change only if the key has this value. The condition fails if the key has conflicting values
    #[arg(long, value_name = "VALUE", group = "intent")]
    pub(crate) if_value: Option<OsString>,
    /// How many zones must store the write before it is acknowledged: `zone` (one), `zones:N` (at least N) or `all`. A sync keyspace
    /// always waits for at least a Raft quorum [default: zone]
    #[arg(long, value_name = "LEVEL", value_parser = parse::write_level)]
    pub(crate) write_level: Option<WriteLevel>,
    /// Op id (idempotency key) of an earlier write to retry. The write is applied only once, provided that the retry goes to the same zone
    #[arg(long, value_name = "ID")]
    pub(crate) op_id: Option<OpId>,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = examples::PUT)]
pub(crate) struct PutArgs {
    #[command(flatten)]
    pub(crate) key: KeyArgs,
    /// Value to write, or `-` to read it from standard input
    #[arg(
        required_unless_present = "file",
        conflicts_with = "file",
        allow_negative_numbers = true
    )]
    pub(crate) value: Option<OsString>,
    /// Read the value from this file
    #[arg(long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Expire the value after this time, such as 30s or 10m [default: no expiry]
    #[arg(long, value_parser = parse::timeout)]
    pub(crate) ttl: Option<Duration>,
    /// Attach the value to this lease, so that it is deleted when the lease expires or is released
    #[arg(long, value_name = "NAME:TOKEN", value_parser = parse::lease)]
    pub(crate) lease: Option<LeaseRef>,
    #[command(flatten)]
    pub(crate) write: WriteArgs,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = examples::GET)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    pub(crate) key: KeyArgs,
    /// Read consistency: linearizable, session, bounded:AGE (such as bounded:500ms), eventual or zones:N
    /// [default: the keyspace's read level]
    #[arg(long, value_parser = parse::read_level)]
    pub(crate) level: Option<ReadLevel>,
    /// What a `--level session` read does if the replica is behind the session's earlier reads and writes: `wait` for the replica to
    /// catch up, `redirect` to a more up-to-date node, or `fail` [default: wait]
    #[arg(long, value_parser = parse::on_behind)]
    pub(crate) on_behind: Option<OnBehind>,
    /// Print the exact bytes of the value, without a trailing newline
    #[arg(long, conflicts_with = "json")]
    pub(crate) raw: bool,
}

#[derive(Clone, Debug, Args)]
#[command(group = clap::ArgGroup::new("which_keys").required(true).args(["key", "prefix", "all"]))]
#[command(after_help = examples::DELETE)]
pub(crate) struct DeleteArgs {
    /// Key to delete
    pub(crate) key: Option<OsString>,
    /// Decode KEY from base64, for binary keys
    #[arg(long, conflicts_with = "prefix")]
    pub(crate) key_base64: bool,
    /// Delete every key with this prefix
    #[arg(
        long,
        conflicts_with_all = ["intent", "op_id"],
        value_parser = parse::non_empty_bytes("use --all to delete every key in the keyspace")
    )]
    pub(crate) prefix: Option<OsString>,
    /// Delete every key in the keyspace
    #[arg(long, conflicts_with_all = ["intent", "op_id"])]
    pub(crate) all: bool,
    /// Skip the confirmation prompt. Required for --prefix and --all in scripts
    #[arg(long, conflicts_with = "key")]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) write: WriteArgs,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = examples::ERASE)]
pub(crate) struct EraseArgs {
    /// Erase every key with this prefix
    #[arg(long, value_parser = parse::non_empty_bytes("to erase every key, delete the keyspace"))]
    pub(crate) prefix: OsString,
    /// Skip the confirmation prompt. Required in scripts
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct TtlArgs {
    #[command(flatten)]
    pub(crate) key: KeyArgs,
    /// Read consistency, as for `kv get`
    #[arg(long, value_parser = parse::read_level)]
    pub(crate) level: Option<ReadLevel>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ExpireArgs {
    #[command(flatten)]
    pub(crate) key: KeyArgs,
    /// A duration such as 10m, a number of seconds, or `never`
    #[arg(value_parser = parse::ttl_or_never)]
    pub(crate) ttl: Duration,
    /// How many zones must store the change: `zone`, `zones:N` or `all` [default: zone]
    #[arg(long, value_name = "LEVEL", value_parser = parse::write_level)]
    pub(crate) write_level: Option<WriteLevel>,
    /// Op id of an earlier change to retry in the same zone
    #[arg(long, value_name = "ID")]
    pub(crate) op_id: Option<OpId>,
}

/// A range of keys, and the level at which to read it.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct RangeArgs {
    /// Include only keys with this prefix
    #[arg(long)]
    pub(crate) prefix: Option<OsString>,
    /// Start at this key (inclusive)
    #[arg(long)]
    pub(crate) from: Option<OsString>,
    /// Stop before this key (exclusive)
    #[arg(long)]
    pub(crate) to: Option<OsString>,
    /// Read consistency: linearizable, session, bounded:AGE (such as bounded:500ms), eventual or zones:N
    /// [default: the keyspace's read level]
    #[arg(long, value_parser = parse::read_level)]
    pub(crate) level: Option<ReadLevel>,
}

impl RangeArgs {
    /// Returns the names of the range options that were given an empty value. Such options are
    /// ignored.
    pub(crate) fn empty_options(&self) -> Vec<&'static str> {
        let options = [
            ("--prefix", &self.prefix),
            ("--from", &self.from),
            ("--to", &self.to),
        ];
        let is_empty = |value: &Option<OsString>| value.as_ref().is_some_and(|it| it.is_empty());
        let empty = options.into_iter().filter(|(_, value)| is_empty(value));
        empty.map(|(option, _)| option).collect()
    }
}

#[derive(Clone, Debug, Args)]
#[command(after_help = examples::SCAN)]
pub(crate) struct ScanArgs {
    #[command(flatten)]
    pub(crate) range: RangeArgs,
    /// Start at the end of the range, and print the keys in descending order. To continue, pass the last key as --to
    #[arg(long, conflicts_with = "after")]
    pub(crate) descending: bool,
    /// Start after this key (exclusive), for example to continue an earlier scan
    #[arg(long, value_name = "KEY", conflicts_with = "from")]
    pub(crate) after: Option<OsString>,
    #[command(flatten)]
    pub(crate) listing: ListingArgs,
}

/// The output options of `kv scan` and `kv query`.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct ListingArgs {
    /// Print at most this many keys [default: no limit]
    #[arg(long)]
    pub(crate) limit: Option<u64>,
    /// Print keys without their values
    #[arg(long)]
    pub(crate) keys_only: bool,
    /// Print keys and values unescaped, each followed by a NUL byte (for `xargs -0`)
    #[arg(long, conflicts_with = "json")]
    pub(crate) null: bool,
    /// Print a map that is too large for one value as `(map of N fields)`, instead of failing
    #[arg(long)]
    pub(crate) large_maps: bool,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ConflictsArgs {
    #[command(flatten)]
    pub(crate) range: RangeArgs,
    /// Print only the number of keys in conflict
    #[arg(long)]
    pub(crate) count: bool,
}

#[derive(Clone, Debug, Args)]
#[command(group = clap::ArgGroup::new("which").required(true).args(["key", "all"]))]
#[command(group = clap::ArgGroup::new("how").required(true).args(["with", "choose"]))]
#[command(after_help = examples::RESOLVE)]
pub(crate) struct ResolveArgs {
    /// Key to resolve
    pub(crate) key: Option<OsString>,
    /// Decode KEY from base64, for binary keys
    #[arg(long)]
    pub(crate) key_base64: bool,
    /// Resolve every key in conflict in the keyspace
    #[arg(long, conflicts_with = "choose")]
    pub(crate) all: bool,
    /// Shell command that merges the conflicting values. It receives them as JSON on standard input and must print the merged value. kv
    /// removes one trailing newline from the output
    #[arg(long, value_name = "COMMAND", value_parser = parse::name)]
    pub(crate) with: Option<String>,
    /// Keep the conflicting value that has this write id, and discard the others. `kv get` and `kv explain` print the write id (also
    /// called a dot) of each value
    #[arg(long, value_name = "DOT", value_parser = parse::name)]
    pub(crate) choose: Option<String>,
    /// Number of merge commands to run concurrently with --all
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub(crate) jobs: u16,
    /// Timeout for each run of the merge command
    #[arg(long, default_value = "30s", value_parser = parse::timeout)]
    pub(crate) command_timeout: Duration,
}
