//! Detects the format of an import file from its content, its file name and the command-line
//! options.

use std::io;

use super::ambiguous_format::Ambiguity;
use super::decode::TextReader;
use super::field_mapping::{EmptyCells, Rules};
use super::json::{self, Json};
use super::lines::LineReader;
use super::options::{SourceError, SourceOptions};
use super::parsed_entry::{EntrySink, ParsedEntry};
use super::record_order::RecordOrder;
use super::rewindable_input::RewindableInput;
use super::table::{self, Table};
use super::{alternating_lines, env_file, export_tsv};
use crate::args::{Base64Fields, ImportFormat, Nulls, ParseArgs};

/// The format of an import file, with all settings that are needed to parse it.
///
/// The `Debug` form of this type is stored in resume files, which must keep working across
/// releases. Do not rename any variant, struct or field that appears in that form, at any depth.
/// The type names of enums do not appear in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::transfer) enum DetectedFormat {
    Json(Json),
    Table(Table),
    /// A TSV file that ends with `END_OF_EXPORT`, the byte that identifies it as written by
    /// `kv export`.
    Export,
    Turns,
    Env,
    /// Another format, with a prefix for every key.
    Prefixed(String, Box<Self>),
}

impl DetectedFormat {
    pub(super) fn detect(
        input: &mut RewindableInput,
        options: &SourceOptions,
    ) -> Result<Self, SourceError> {
        let format = Self::detect_syntax(input, options)?;
        let (reading, is_json) = (&options.reading, matches!(format, Self::Json(_)));
        if reading.row.is_some() && !is_json && !matches!(format, Self::Table(_)) {
            return Err(SourceError::Ambiguous(
                "--row applies only to tables and JSON objects; omit --row".into(),
            ));
        }
        if reading.database.is_some() && !is_json {
            return Err(SourceError::Ambiguous(
                "--database applies only to JSON dumps of Redis; omit --database".into(),
            ));
        }
        // Without these options, other keys or values would be imported than the user expects.
        let changes_result = |option: &&str| {
            ["--key", "--value", "--under", "--base64", "--json-values"].contains(option)
                || (*option == "--header" && format == Self::Turns)
        };
        let mut unused = format.unused_options(reading).into_iter();
        if let Some(option) = unused
            .find(changes_result)
            .filter(|_| !input.sample().trim_ascii().is_empty())
        {
            let message = format!(
                "{option} does not apply to this {} file; omit {option}, or choose another --format",
                format.name()
            );
            return Err(SourceError::Ambiguous(Ambiguity::new(message)));
        }
        Ok(match &options.key_prefix {
            Some(prefix) => Self::Prefixed(prefix.clone(), Box::new(format)),
            None => format,
        })
    }

    /// Returns the options in `reading` that this format ignores.
    pub(super) fn unused_options(&self, reading: &ParseArgs) -> Vec<&'static str> {
        let of_tables = [
            ("--header", reading.header == Some(true)),
            (
                "--delimiter",
                reading.delimiter.is_some() && *self != Self::Export,
            ),
            (
                "--quotes",
                reading
                    .quotes
                    .is_some_and(|quotes| quotes || *self == Self::Env),
            ),
            (
                "--escapes",
                reading
                    .escapes
                    .is_some_and(|escapes| escapes != (*self == Self::Export)),
            ),
            ("--trim", reading.trim == Some(true)),
            ("--empty-is-null", reading.empty_is_null == Some(true)),
            ("--formulas", reading.formulas == Some(true)),
        ];
        let of_fields = [
            ("--key", reading.key.is_some()),
            ("--value", reading.value.is_some()),
            ("--ignore", !reading.ignore.is_empty()),
            ("--drop-marked", !reading.drop_marked.is_empty()),
            ("--under", reading.under.is_some()),
            (
                "--base64",
                reading
                    .base64
                    .is_some_and(|fields| fields != Base64Fields::None),
            ),
            ("--ttl-unit", reading.ttl_unit.is_some()),
            ("--time-zone", reading.time_zone.is_some()),
            (
                "--nulls",
                reading.nulls.is_some_and(|nulls| nulls != Nulls::Text),
            ),
            ("--json-values", reading.json_values),
        ];
        let unused = match self {
            Self::Prefixed(_, format) => return format.unused_options(reading),
            Self::Table(_) => Vec::new(),
            Self::Json(_) => of_tables.to_vec(),
            Self::Export | Self::Turns | Self::Env => [&of_tables[..], &of_fields].concat(),
        };
        unused
            .into_iter()
            .filter_map(|(option, is_given)| is_given.then_some(option))
            .collect()
    }

    fn detect_syntax(
        input: &mut RewindableInput,
        options: &SourceOptions,
    ) -> Result<Self, SourceError> {
        let requested = options.reading.format;
        let is_table = matches!(
            options.extension_format,
            Some(ImportFormat::Tsv | ImportFormat::Csv)
        );
        let is_blank = input.sample().trim_ascii().is_empty();
        let is_json = match requested {
            Some(ImportFormat::Jsonl | ImportFormat::Json | ImportFormat::Map) => true,
            Some(ImportFormat::Tsv | ImportFormat::Csv) => false,
            Some(ImportFormat::Turns) => return Ok(Self::Turns),
            Some(ImportFormat::Env) => return Ok(Self::Env),
            None if input.has_export_marker() => false,
            None => {
                let has_jsonl_extension = options.extension_format == Some(ImportFormat::Jsonl);
                is_blank || has_jsonl_extension || json::is_json(input.sample(), is_table)
            }
        };
        if is_json {
            let extension_format = options.extension_format.filter(|_| !is_table);
            let rules = Rules::from_args(&options.reading);
            let json = json::detect(input, requested.or(extension_format), rules)?;
            if options.reading.until.is_some() && json.position_unit() != "line" {
                let message = "--until stops the import at a line number, which is not possible in a file that is a single JSON document; \
                    omit --until";
                return Err(SourceError::Ambiguous(message.into()));
            }
            return Ok(Self::Json(json));
        }
        if options.reading.under.is_some() {
            return Err(SourceError::Ambiguous(
                "--under applies only to JSON, and the file is not JSON; omit --under".into(),
            ));
        }
        if input.has_export_marker() && is_export_compatible(&options.reading) {
            return Ok(Self::Export);
        }
        let mut table = table::detect(input, options);
        if let Err(SourceError::Ambiguous(error) | SourceError::Malformed(error)) = &mut table
            && requested.is_none()
            && options.reading.delimiter.is_none()
            && env_file::is_env_file(input.sample())
        {
            let message = "the file has NAME=VALUE lines; use --format env to read quotes, comments and `export` as in a .env \
                file, or --delimiter = --header no to import them as data";
            *error = Ambiguity::new(message).or(&["--format", "env"]);
        }
        table.map(Self::Table)
    }

    /// Returns the word that messages use for a position in the file: "line" or "record".
    pub(in crate::transfer) const fn position_unit(&self) -> &'static str {
        match self {
            Self::Json(json) => json.position_unit(),
            Self::Table(_) | Self::Export | Self::Turns | Self::Env => "line",
            Self::Prefixed(_, format) => format.position_unit(),
        }
    }

    pub(super) fn empty_cells(&self) -> EmptyCells {
        match self {
            Self::Table(table) => table.empty_cells(),
            Self::Prefixed(_, format) => format.empty_cells(),
            Self::Json(_) | Self::Export | Self::Turns | Self::Env => EmptyCells::default(),
        }
    }

    pub(super) const fn is_etcd(&self) -> bool {
        matches!(self, Self::Json(json) if json.is_etcd())
            || matches!(self, Self::Prefixed(_, format) if format.is_etcd())
    }

    /// Returns the value of `--format` that selects this format.
    pub(in crate::transfer) const fn name(&self) -> &'static str {
        match self {
            Self::Json(json) => json.format_name(),
            Self::Table(table) => table.format_name(),
            Self::Export => "tsv",
            Self::Turns => "turns",
            Self::Env => "env",
            Self::Prefixed(_, format) => format.name(),
        }
    }

    pub(super) fn options(&self) -> Vec<String> {
        let format_option = format!("--format {}", self.name());
        match self {
            Self::Json(json) => [vec![format_option], json.options()].concat(),
            Self::Table(table) => [vec![format_option], table.options()].concat(),
            Self::Export | Self::Turns | Self::Env => vec![format_option],
            Self::Prefixed(prefix, format) => [
                format.options(),
                vec![format!("--key-prefix {}", table::shell_quote(prefix))],
            ]
            .concat(),
        }
    }

    pub(super) fn read(
        &self,
        text: LineReader<TextReader>,
        sink: &mut EntrySink<'_>,
    ) -> io::Result<()> {
        let mut order = RecordOrder::default();
        match self {
            Self::Json(json) => json.read(text, &mut |entry| sink(order.check(entry))),
            Self::Table(table) => table.read(text, &mut |entry| sink(order.check(entry))),
            Self::Export => export_tsv::read(text, sink),
            Self::Turns => alternating_lines::read(text, sink),
            Self::Env => env_file::read(text, sink),
            Self::Prefixed(prefix, format) => format.read(text, &mut |mut entry: ParsedEntry| {
                if let Ok(Some(record)) = &mut entry.record {
                    record.key = [prefix.as_bytes(), &record.key].concat().into();
                }
                sink(entry)
            }),
        }
    }
}

/// Returns whether the options are compatible with parsing the file as the TSV format of
/// `kv export`.
fn is_export_compatible(reading: &ParseArgs) -> bool {
    let is_tsv =
        reading.format != Some(ImportFormat::Csv) && reading.delimiter.is_none_or(|it| it == b'\t');
    let has_selection = reading.key.is_some() || reading.value.is_some();
    is_tsv && !has_selection && reading.header != Some(true) && reading.quotes != Some(true)
}
