//! Arguments of `kv import` and `kv export`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use encoding_rs::Encoding;

use super::{NewKeyspaceArgs, RangeArgs};
use crate::parse;

#[derive(Clone, Debug, Args)]
pub(crate) struct ImportArgs {
    /// File to import, optionally gzip-compressed; `-` for standard input; or a running Redis, as redis://HOST:PORT/DB (rediss:// for TLS)
    pub(crate) file: PathBuf,
    /// Show the first records and the detected format options without importing anything
    #[arg(long)]
    pub(crate) preview: bool,
    #[command(flatten)]
    pub(crate) parsing: ParseArgs,
    /// Import only keys that do not exist yet
    #[arg(long)]
    pub(crate) if_absent: bool,
    /// Maximum number of records in flight. kv sends fewer if records are large or the cluster is slow
    #[arg(long, default_value_t = 4096, value_parser = clap::value_parser!(u16).range(1..=4096))]
    pub(crate) in_flight: u16,
    /// File that records progress, so that an interrupted import can resume [default: a hidden file next to the input]
    #[arg(long, value_name = "FILE")]
    pub(crate) resume_file: Option<PathBuf>,
    /// Import from the beginning instead of resuming an interrupted import
    #[arg(long)]
    pub(crate) restart: bool,
    /// Stop after this many records have failed, including rows that cannot be parsed. Each such row is reported and skipped
    /// [default: reject the whole file if a row cannot be parsed, and stop after 1000 other failures]
    #[arg(long, value_name = "N")]
    pub(crate) max_failures: Option<u64>,
    /// Put this text in front of every key
    #[arg(long, value_name = "TEXT")]
    pub(crate) key_prefix: Option<String>,
    #[command(flatten)]
    pub(crate) creation: CreationArgs,
    #[command(flatten)]
    pub(crate) redis: RedisSourceArgs,
}

/// Options of an import that creates its keyspace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Import into a new keyspace")]
pub(crate) struct CreationArgs {
    /// Create the keyspace that -k names, and load the file in bulk. This is several times faster, and the keyspace appears only
    /// when it is complete
    #[arg(long)]
    pub(crate) create: bool,
    /// Directory in which the records are sorted. It needs about as much free space as the uncompressed input [default: $TMPDIR,
    /// or /var/tmp]
    #[arg(long, value_name = "DIR")]
    pub(crate) sort_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) keyspace: NewKeyspaceArgs,
}

/// Options of an import from a running Redis.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Import from Redis")]
pub(crate) struct RedisSourceArgs {
    /// After the import, compare every key with Redis
    #[arg(long, conflicts_with = "preview")]
    pub(crate) verify: bool,
    /// Compare every key with Redis, and import nothing
    #[arg(long, conflicts_with_all = ["preview", "verify"])]
    pub(crate) verify_only: bool,
    /// Let a verification exit with 0 although it covers only one node of a Redis Cluster. Verify each primary in this way
    #[arg(long)]
    pub(crate) this_node_only: bool,
    /// Exit with 0 although keys were skipped for these reasons, such as `stream`
    #[arg(long, value_name = "REASON,...", value_delimiter = ',')]
    pub(crate) allow_skipped: Vec<String>,
    /// File whose first line is the password of Redis [default: the password in the URL, or $REDISCLI_AUTH]
    #[arg(long, value_name = "FILE")]
    pub(crate) redis_password_file: Option<PathBuf>,
    /// CA certificate that signed the certificate of Redis [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    pub(crate) redis_ca: Option<PathBuf>,
    /// Client certificate for Redis
    #[arg(long, value_name = "FILE", requires = "redis_key")]
    pub(crate) redis_cert: Option<PathBuf>,
    /// Private key of --redis-cert
    #[arg(long, value_name = "FILE", requires = "redis_cert")]
    pub(crate) redis_key: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct ExportArgs {
    /// File to write, or `-` for standard output
    pub(crate) file: PathBuf,
    /// Output format [default: chosen by the file extension, otherwise jsonl]
    #[arg(long, value_enum)]
    pub(crate) format: Option<ExportFormat>,
    #[command(flatten)]
    pub(crate) range: RangeArgs,
    /// Write CSV or TSV even if that drops TTLs, siblings or the types of collections
    #[arg(long)]
    pub(crate) lossy: bool,
    /// Write CSV or TSV even if a spreadsheet would run a key or value as a formula
    #[arg(long)]
    pub(crate) allow_formulas: bool,
    /// Resume an interrupted export
    #[arg(long, conflicts_with = "restart")]
    pub(crate) resume: bool,
    /// File that records progress. Implies --resume [default: a hidden file next to the output]
    #[arg(long, value_name = "FILE")]
    pub(crate) resume_file: Option<PathBuf>,
    /// Export from the beginning even if --resume-file records earlier progress
    #[arg(long)]
    pub(crate) restart: bool,
}

/// Options that control how an imported file is parsed, if its content is ambiguous.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct ParseArgs {
    /// Input format [default: detected from the file's content and name]
    #[arg(long, value_enum)]
    pub(crate) format: Option<ImportFormat>,
    /// Column (name or number) or JSON field that contains the keys. With --row, several can be separated by commas
    #[arg(long, value_name = "FIELD")]
    pub(crate) key: Option<String>,
    /// Column (name or number) or JSON field that contains the values. `2-` means column 2 and all later columns
    #[arg(long, value_name = "FIELD")]
    pub(crate) value: Option<String>,
    /// Store each whole row under its key, as a JSON object or as a map
    #[arg(long, value_enum, requires = "key", conflicts_with_all = ["value", "json_values", "base64"])]
    pub(crate) row: Option<RowEncoding>,
    /// Text between the parts of a key that --row builds from several fields [default: a colon]
    #[arg(long, value_name = "TEXT", requires = "row", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) key_separator: Option<String>,
    /// Import only this database of a JSON dump of Redis
    #[arg(long, value_name = "N")]
    pub(crate) database: Option<u32>,
    /// Input fields to leave out of the import. `--ignore deleted` is a special case: it skips every record that is marked as
    /// deleted, for example with `"deleted": true`
    #[arg(long, value_name = "FIELD,...", value_delimiter = ',')]
    pub(crate) ignore: Vec<String>,
    /// Skip a record if one of these fields, such as `deleted_at`, has a value. An empty field, `NULL`, `\N`, `0`, `f`, `false` and `no`
    /// do not count as values
    #[arg(long, value_name = "FIELD,...", value_delimiter = ',')]
    pub(crate) drop_marked: Vec<String>,
    /// Skip the first N lines, such as a title or a comment
    #[arg(
        long,
        value_name = "N",
        default_value_t = 0,
        hide_default_value = true,
        overrides_with = "skip"
    )]
    pub(crate) skip: u64,
    /// Stop after this line number, for example before a totals row or a second table
    #[arg(long, value_name = "LINE")]
    pub(crate) until: Option<u64>,
    /// Read the records from this field of a JSON document
    #[arg(long, value_name = "FIELD")]
    pub(crate) under: Option<String>,
    /// Whether the first line contains column names [default: detected]
    #[arg(long, value_name = "yes|no", value_parser = parse::yes_or_no)]
    pub(crate) header: Option<bool>,
    /// Column delimiter: a single character, or `tab` [default: detected]
    #[arg(long, value_name = "CHARACTER", value_parser = parse::delimiter)]
    pub(crate) delimiter: Option<u8>,
    /// Whether double quotes enclose column values, as in CSV [default: detected]
    #[arg(long, value_name = "yes|no", value_parser = parse::yes_or_no)]
    pub(crate) quotes: Option<bool>,
    /// Whether `\t`, `\n`, `\r` and `\\` in a TSV file are escape sequences [default: detected]
    #[arg(long, value_name = "yes|no", value_parser = parse::yes_or_no)]
    pub(crate) escapes: Option<bool>,
    /// Whether to remove whitespace around column values [default: detected]
    #[arg(long, value_name = "yes|no", value_parser = parse::yes_or_no)]
    pub(crate) trim: Option<bool>,
    /// Character encoding, such as windows-1252, or `bytes` for no decoding [default: UTF-8 or UTF-16, detected]
    #[arg(long, value_name = "NAME", value_parser = parse_input_encoding)]
    pub(crate) encoding: Option<InputEncoding>,
    /// Whether to decode keys, values or both from base64. Detected automatically for etcd and Consul exports
    #[arg(long, value_enum)]
    pub(crate) base64: Option<Base64Fields>,
    /// Unit of the `ttl` field. Detected automatically for Redis dumps
    #[arg(long, value_enum)]
    pub(crate) ttl_unit: Option<TtlUnit>,
    /// Time zone of timestamps that do not specify one: UTC, or an offset such as +02:00
    #[arg(long, value_name = "ZONE", value_parser = parse::utc_offset_ms, allow_hyphen_values = true)]
    pub(crate) time_zone: Option<i64>,
    /// How to import a value that is JSON `null`, or `\N` or `NULL` in a database dump
    #[arg(long, value_enum)]
    pub(crate) nulls: Option<Nulls>,
    /// Whether to unwrap values that a spreadsheet saved as text formulas, so that `="007"` is imported as 007
    #[arg(long, value_name = "yes|no", value_parser = parse::yes_or_no)]
    pub(crate) formulas: Option<bool>,
    /// Import values that are JSON objects, arrays or null as JSON text
    #[arg(long)]
    pub(crate) json_values: bool,
    /// Whether an empty cell without quotes is null, as in PostgreSQL's CSV [default: no]
    #[arg(long, value_name = "yes|no", value_parser = parse::yes_or_no)]
    pub(crate) empty_is_null: Option<bool>,
    /// The arguments that kv is trying as a proposal. Unlike those of the user, they must lose nothing.
    #[arg(skip)]
    pub(crate) proposed: Vec<String>,
}

/// The file format of an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ExportFormat {
    /// One JSON object per line, with `key` and `value` (`key_base64` and `value_base64` for binary data)
    Jsonl,
    /// One JSON array of objects with `key` and `value` (`key_base64` and `value_base64` for binary data)
    Json,
    /// Tab-separated key and value, with the escape sequences `\t`, `\n`, `\r` and `\\`
    Tsv,
    /// CSV with a `key,value` header. Cannot contain binary data
    Csv,
}

/// The file format of an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ImportFormat {
    /// One JSON object per line
    Jsonl,
    /// JSON objects, in an array or concatenated, or the output of `etcdctl get -w json`
    Json,
    /// A single JSON object whose field names are the keys
    Map,
    /// Tab-separated key and value without a header, as written by `kv export`, with the escapes `\t`, `\n`, `\r` and `\\`
    Tsv,
    /// Comma-, semicolon- or tab-separated rows, as saved by spreadsheets
    Csv,
    /// Keys and values on alternating lines, as printed by `etcdctl get`
    Turns,
    /// `NAME=VALUE` lines with optional quotes and comments, as in a `.env` file
    Env,
}

/// How a whole row is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RowEncoding {
    /// One value, which is a JSON object
    Json,
    /// A map (Redis hash) with one field per column
    Map,
}

/// The character encoding with which an input file is decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InputEncoding {
    /// No decoding: keys and values may contain any bytes.
    Bytes,
    Encoding(&'static Encoding),
}

/// Which fields of an imported record are encoded as base64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Base64Fields {
    None,
    Key,
    Value,
    Both,
}

/// The unit of an imported `ttl` field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum TtlUnit {
    /// Seconds from now
    S,
    /// Milliseconds from now
    Ms,
    /// An absolute expiry time (Unix timestamp), as in DynamoDB
    Moment,
}

/// How to import a record whose value is null.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Nulls {
    /// Skip the record
    Skip,
    /// Import an empty value
    Empty,
    /// Import the literal text `null` or `\N`
    Text,
}

fn parse_input_encoding(text: &str) -> Result<InputEncoding, String> {
    if text.eq_ignore_ascii_case("bytes") {
        return Ok(InputEncoding::Bytes);
    }
    parse::encoding(text).map(InputEncoding::Encoding)
}
