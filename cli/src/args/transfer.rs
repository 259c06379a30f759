//! Import and export.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use encoding_rs::Encoding;

use super::RangeArgs;
use crate::parse;

#[derive(Clone, Debug, Args)]
pub(crate) struct ImportArgs {
    /// The file, which may be packed with gzip; `-` for standard input
    pub(crate) file: PathBuf,
    /// Show the first records as they would be stored, and what decides it; store nothing
    #[arg(long)]
    pub(crate) preview: bool,
    #[command(flatten)]
    pub(crate) reading: ReadingArgs,
    /// Store only keys that are absent
    #[arg(long)]
    pub(crate) if_absent: bool,
    /// At most so many records in flight at once; fewer where they are large or the store is slow
    #[arg(long, default_value_t = 4096, value_parser = clap::value_parser!(u16).range(1..=4096))]
    pub(crate) in_flight: u16,
    /// Where the progress is kept, to go on after an interruption; beside FILE without it
    #[arg(long, value_name = "FILE")]
    pub(crate) resume_file: Option<PathBuf>,
    /// Begin at the start even if an earlier import was interrupted
    #[arg(long)]
    pub(crate) restart: bool,
    /// Stop after so many records that failed, 1000 without it; given, rows that cannot be read are told and passed over, too
    #[arg(long, value_name = "N")]
    pub(crate) max_failures: Option<u64>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ExportArgs {
    /// The file; `-` for standard output
    pub(crate) file: PathBuf,
    /// Taken from the file's name without it; else jsonl
    #[arg(long, value_enum)]
    pub(crate) format: Option<Format>,
    #[command(flatten)]
    pub(crate) range: RangeArgs,
    /// Go on with an export that was interrupted
    #[arg(long, conflicts_with = "restart")]
    pub(crate) resume: bool,
    /// Where the progress is kept, and go on from there; beside FILE without it
    #[arg(long, value_name = "FILE")]
    pub(crate) resume_file: Option<PathBuf>,
    /// Begin at the start, which it does anyway unless told where to go on
    #[arg(long)]
    pub(crate) restart: bool,
}

/// How a file is read, where its content leaves a choice.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ReadingArgs {
    /// What the file is; told by its content and name without it
    #[arg(long, value_enum)]
    pub(crate) format: Option<Form>,
    /// The column or JSON field of the keys, by its name; a column also by number
    #[arg(long, value_name = "FIELD")]
    pub(crate) key: Option<String>,
    /// The column or JSON field of the values; `2-`: the second column and all behind it
    #[arg(long, value_name = "FIELD")]
    pub(crate) value: Option<String>,
    /// Pass over these fields; of `deleted`, over the records that are marked so
    #[arg(long, value_name = "FIELD,...", value_delimiter = ',')]
    pub(crate) ignore: Vec<String>,
    /// Leave out the records in which one of these fields is set, as `deleted_at`
    #[arg(long, value_name = "FIELD,...", value_delimiter = ',')]
    pub(crate) drop_marked: Vec<String>,
    /// Leave out the first N lines: a title, a comment
    #[arg(
        long,
        value_name = "N",
        default_value_t = 0,
        hide_default_value = true,
        overrides_with = "skip"
    )]
    pub(crate) skip: u64,
    /// Leave out all behind this line: a second table, a sum
    #[arg(long, value_name = "LINE")]
    pub(crate) until: Option<u64>,
    /// The field of a JSON document in which its records stand
    #[arg(long, value_name = "FIELD")]
    pub(crate) under: Option<String>,
    /// Whether the first line names the columns
    #[arg(long, value_name = "yes|no", value_parser = parse::yes_or_no)]
    pub(crate) header: Option<bool>,
    /// What stands between columns: one character, or `tab`
    #[arg(long, value_name = "CHARACTER", value_parser = parse::delimiter)]
    pub(crate) delimiter: Option<u8>,
    /// Whether columns may stand in double quotes, as spreadsheets write them
    #[arg(long, value_name = "yes|no", value_parser = parse::yes_or_no)]
    pub(crate) quotes: Option<bool>,
    /// Whether `\t`, `\n`, `\r` and `\\` in a TSV file stand for single characters
    #[arg(long, value_name = "yes|no", value_parser = parse::yes_or_no)]
    pub(crate) escapes: Option<bool>,
    /// Whether blanks around columns are left out
    #[arg(long, value_name = "yes|no", value_parser = parse::yes_or_no)]
    pub(crate) trim: Option<bool>,
    /// What the text was saved in, as windows-1252; `bytes`: take them as they are. UTF-8 and UTF-16 are told by content
    #[arg(long, value_name = "NAME", value_parser = saved_in)]
    pub(crate) encoding: Option<SavedIn>,
    /// What stands in base64; told of exports of etcd and Consul
    #[arg(long, value_enum)]
    pub(crate) base64: Option<InBase64>,
    /// What a field `ttl` counts; told of dumps of Redis
    #[arg(long, value_enum)]
    pub(crate) ttl_unit: Option<TtlUnit>,
    /// The zone of times that name none: UTC, or as +02:00
    #[arg(long, value_name = "ZONE", value_parser = parse::utc_offset_ms, allow_hyphen_values = true)]
    pub(crate) time_zone: Option<i64>,
    /// What becomes of a record whose value is null, or `\N` as databases write it
    #[arg(long, value_enum)]
    pub(crate) nulls: Option<Nulls>,
    /// Whether `="007"` in a table stands for 007, as written for spreadsheets
    #[arg(long, value_name = "yes|no", value_parser = parse::yes_or_no)]
    pub(crate) formulas: Option<bool>,
    /// Store JSON values that are objects, arrays or null as their JSON text
    #[arg(long)]
    pub(crate) json_values: bool,
}

/// The form that an export is written in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// One object a line: `{"key":…,"value":…}`, or `key_base64`, `value_base64`
    Jsonl,
    /// The same objects in one array
    Json,
    /// Key, tab, value; `\t`, `\n`, `\r` and `\\` stand for themselves
    Tsv,
    /// Rows as spreadsheets read them, under `key,value`; texts only
    Csv,
}

/// The form of a file that is imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Form {
    /// One object a line
    Jsonl,
    /// Objects in an array or one after the other, or an answer of etcd
    Json,
    /// One object, whose fields are the keys
    Map,
    /// As `kv export` writes it: key, tab, value, no header; `\t`, `\n`, `\r` and `\\` stand for single characters
    Tsv,
    /// Rows as spreadsheets save them
    Csv,
    /// A key on one line, its value on the next, as etcdctl prints them
    Turns,
}

/// What turns a file's bytes into text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SavedIn {
    /// Nothing: keys and values may hold any bytes.
    Bytes,
    Encoding(&'static Encoding),
}

/// Which fields are in base64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum InBase64 {
    None,
    Key,
    Value,
    Both,
}

/// What a time to live counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum TtlUnit {
    /// Seconds
    S,
    /// Milliseconds
    Ms,
    /// Nothing: it is the moment of the end, as in DynamoDB
    Moment,
}

/// What becomes of a record without a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Nulls {
    /// It is left out
    Skip,
    /// Its value is empty
    Empty,
    /// Its value is `null` or `\N`, as written
    Text,
}

fn saved_in(text: &str) -> Result<SavedIn, String> {
    if text.eq_ignore_ascii_case("bytes") {
        return Ok(SavedIn::Bytes);
    }
    parse::encoding(text).map(SavedIn::Encoding)
}
