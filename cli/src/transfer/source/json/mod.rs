//! Parses JSON Lines and JSON documents, as written by `kv export`, etcd, Consul and Redis dump
//! tools.

mod detect;
mod document;
mod dynamodb;
mod object;
mod redis_databases;
mod sniff;

use std::io;
use std::ops::ControlFlow;

use serde::de::IgnoredAny;

pub(super) use self::detect::detect;
use self::document::{JsonElement, Layout, walk};
use self::object::{JsonObject, parse_content};
use self::redis_databases::DatabaseFilter;
pub(super) use self::sniff::{is_json, starts_with_record};
use super::ambiguous_format::Ambiguity;
use super::decode::TextReader;
use super::exporter_dialect::{ExporterDialect, FieldRole};
use super::field_mapping::Rules;
use super::lines::LineReader;
use super::parsed_entry::{EntrySink, ParsedEntry, RecordParseError};
use super::record_builder::RecordBuilder;
use crate::transfer::records::Record;

/// The settings for parsing a JSON file.
///
/// The names of this struct and its fields are part of the `Debug` form of `DetectedFormat`, which
/// is stored in resume files that must keep working across releases. Do not rename them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::transfer) struct Json {
    /// Where the records are within the JSON document, or `None` for JSON Lines (one object per
    /// line).
    layout: Option<Layout>,
    rules: Rules,
}

type RecordResult = Result<Option<Record>, RecordParseError>;

impl Json {
    /// Returns the word that messages use for a position in the file: "line" or "record".
    pub(super) const fn position_unit(&self) -> &'static str {
        if self.layout.is_some() {
            "record"
        } else {
            "line"
        }
    }

    /// Returns the value of `--format` that selects this kind of JSON file: `jsonl`, `json` or
    /// `map`.
    pub(super) const fn format_name(&self) -> &'static str {
        match self.layout {
            None => "jsonl",
            Some(Layout::Values | Layout::Kvs | Layout::Under(_)) => "json",
            Some(Layout::Map) => "map",
        }
    }

    pub(super) const fn is_etcd(&self) -> bool {
        matches!(self.layout, Some(Layout::Kvs))
    }

    pub(super) fn options(&self) -> Vec<String> {
        self.rules.options()
    }

    pub(super) fn read(
        &self,
        lines: LineReader<TextReader>,
        sink: &mut EntrySink<'_>,
    ) -> io::Result<()> {
        match &self.layout {
            None => self.read_lines(lines, sink),
            Some(layout) => self.read_document(layout, lines.into_text(), sink),
        }
    }

    fn read_lines(
        &self,
        mut lines: LineReader<TextReader>,
        sink: &mut EntrySink<'_>,
    ) -> io::Result<()> {
        let (mut line, mut databases) = (Vec::new(), DatabaseFilter::default());
        while lines.read(&mut line)?.is_some() {
            // Concatenated files can have a byte order mark at the start of any line.
            let text = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line);
            // An array that was split into lines still has a comma after each element.
            let text = text.trim_ascii();
            let text = text.strip_suffix(b",").unwrap_or(text);
            let number = lines.number();
            if !text.is_empty() {
                let record = self.parse_line(text, &mut databases);
                if sink(ParsedEntry { number, record }).is_break() {
                    break;
                }
            }
            line.clear();
        }
        Ok(())
    }

    fn parse_line(&self, line: &[u8], databases: &mut DatabaseFilter) -> RecordResult {
        let Ok(text) = std::str::from_utf8(line) else {
            let message = "the line is not valid UTF-8; specify the file's encoding, for example --encoding windows-1252";
            return Err(RecordParseError::File(message.into()));
        };
        match JsonObject::parse(text) {
            Ok(object) => self
                .parse_object(&object, databases)
                .map_err(RecordParseError::File),
            Err(_) if serde_json::from_str::<IgnoredAny>(text).is_ok() => {
                Err(RecordParseError::File(NOT_AN_OBJECT.into()))
            }
            Err(error) => {
                let message = error.to_string();
                let message = message.split(" at line ").next().unwrap_or_default();
                let column = error.column();
                Err(RecordParseError::Record(format!(
                    "invalid JSON at column {column}: {message}"
                )))
            }
        }
    }

    fn read_document(
        &self,
        layout: &Layout,
        text: TextReader,
        sink: &mut EntrySink<'_>,
    ) -> io::Result<()> {
        let (mut number, mut databases) = (0, DatabaseFilter::default());
        let mut emit = |record: RecordResult| {
            number += 1;
            sink(ParsedEntry { number, record })
        };
        walk(text, layout, &mut |element| match (layout, element.name) {
            (Layout::Map | Layout::Under(_), Some(name)) => emit(self.parse_member(name, &element)),
            (Layout::Map, None) => self.parse_members(&element, &mut emit),
            (Layout::Values | Layout::Kvs | Layout::Under(_), None) => {
                emit(self.parse_element(&element, &mut databases))
            }
            (Layout::Values | Layout::Kvs, Some(name)) => {
                match self.check_etcd_field(name, &element) {
                    Ok(()) => ControlFlow::Continue(()),
                    Err(message) => emit(Err(RecordParseError::File(message))),
                }
            }
        })
    }

    fn parse_element(
        &self,
        element: &JsonElement<'_>,
        databases: &mut DatabaseFilter,
    ) -> RecordResult {
        let object = JsonObject::parse(element.value.get());
        let object = object.map_err(|_other| RecordParseError::File(NOT_AN_OBJECT.into()))?;
        self.parse_object(&object, databases)
            .map_err(RecordParseError::File)
    }

    fn parse_object(
        &self,
        object: &JsonObject<'_>,
        databases: &mut DatabaseFilter,
    ) -> Result<Option<Record>, Ambiguity> {
        if !databases.admits(object, &self.rules)? {
            return Ok(None);
        }
        // With `--json-values`, a value is stored as it is written, including DynamoDB's type wrappers.
        match dynamodb::plain_item(object).filter(|_| !self.rules.json_values) {
            Some(item) => JsonObject::parse(&item)
                .map_err(|error| error.to_string())?
                .to_record(&self.rules),
            None => object.to_record(&self.rules),
        }
    }

    /// Checks a top-level field of an etcd response other than the array of records. Fails if the
    /// field is unknown or indicates that the response is incomplete.
    fn check_etcd_field(&self, name: &str, element: &JsonElement<'_>) -> Result<(), Ambiguity> {
        let role = self.rules.role(name, ExporterDialect::Etcd);
        let role = role.filter(|role| matches!(role, FieldRole::Nothing | FieldRole::Zero));
        let role = role.ok_or_else(|| {
            let message = format!("the etcd output has an unknown top-level field {name}; use --ignore {name} to ignore this field");
            Ambiguity::new(message)
        })?;
        let added = RecordBuilder::new(&self.rules, ExporterDialect::Etcd).add(
            role,
            name,
            parse_content(element.value)?,
        );
        added.map_err(|_not_zero| {
            let message = format!(
                "the etcd output may be incomplete: its field {name} indicates that etcd did not return all matching keys; use \
                 --ignore {name} to import only the keys in the file"
            );
            Ambiguity::new(message)
        })
    }

    /// Parses a `"KEY": VALUE` member of a JSON object as a record.
    fn parse_member(&self, name: &str, element: &JsonElement<'_>) -> RecordResult {
        if self.rules.row.is_some() || self.rules.database.is_some() {
            let message = "--row and --database need a sequence of objects, but these records are the fields of one object; to store \
                nested values as JSON text, use --json-values";
            return Err(RecordParseError::File(message.into()));
        }
        let json = element.value.get();
        let redis_value = JsonObject::parse(json)
            .ok()
            .filter(JsonObject::is_redis_value);
        let record = match redis_value {
            Some(object) => object.to_record_with_key(Some(name), &self.rules),
            None => parse_content(element.value)
                .map_err(Ambiguity::new)
                .and_then(|value| {
                    let rules = self.rules.for_member();
                    let mut builder = RecordBuilder::new(&rules, ExporterDialect::Plain);
                    builder.add(FieldRole::Key, "key", name.into())?;
                    builder.add(FieldRole::Value, name, value)?;
                    builder.build()
                }),
        };
        record.map_err(|ambiguity| RecordParseError::File(ambiguity.at(format!("{name:?}"))))
    }

    /// Parses an array element of the form `{"KEY": VALUE, ...}` into one record per member, and
    /// passes each record to `emit`.
    fn parse_members(
        &self,
        element: &JsonElement<'_>,
        emit: &mut dyn FnMut(RecordResult) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let Ok(object) = JsonObject::parse(element.value.get()) else {
            return emit(Err(RecordParseError::File(NOT_AN_OBJECT.into())));
        };
        object.0.iter().try_for_each(|(name, value)| {
            let name = name.as_str();
            let member = JsonElement {
                name: Some(name),
                value,
            };
            emit(self.parse_member(name, &member))
        })
    }
}

const NOT_AN_OBJECT: &str =
    "the record is not a JSON object such as {\"key\":\"a\",\"value\":\"1\"}";
