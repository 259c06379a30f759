//! Parses delimited tables (CSV, TSV and similar), as saved by spreadsheets and other databases.

mod column_stats;
mod columns;
mod delimiter;
mod detect;
mod foreign_syntax;
mod messages;

use std::borrow::Cow;
use std::io;

use super::ambiguous_format::Ambiguity;
use super::byte_stats::END_OF_EXPORT;
use super::csv::{Field, Row, RowReader, Writing};
use super::decode::TextReader;
use super::escapes::unescape;
use super::exporter_dialect::{ExporterDialect, FieldRole};
use super::field_content::FieldContent;
use super::field_mapping::{EmptyCells, Rules};
use super::lines::LineReader;
use super::parsed_entry::{EntrySink, ParsedEntry, RecordParseError};
use super::record_builder::RecordBuilder;
use super::row_builder::build_row;
use crate::transfer::records::Record;

use columns::Column;
pub(super) use detect::detect;
pub(in crate::transfer) use messages::shell_quote;
use messages::{field_count_error, quoted_delimiter};

const NULL_MARKER: &[u8] = b"\\N";

/// The settings for parsing a delimited table.
///
/// The names of this struct and its fields, including those of `Writing`, `Column` and `Rules`, are
/// part of the `Debug` form of `DetectedFormat`. That form is stored in resume files that must keep
/// working across releases. Do not rename any of them.
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::transfer) struct Table {
    writing: Writing,
    /// Whether `\t`, `\n`, `\r` and `\\` are decoded as escape sequences.
    escapes: bool,
    /// Whether whitespace around unquoted fields is removed.
    trims: bool,
    /// Whether the value `\N` means null.
    has_nulls: bool,
    /// Whether a spreadsheet formula such as `="007"` is imported as its text, `007`. `None` if
    /// `--formulas` was not given.
    formulas: Option<bool>,
    /// Whether keys and values may contain arbitrary bytes instead of only UTF-8.
    takes_bytes: bool,
    /// Whether the first row contains the column names.
    has_header: bool,
    columns: Vec<Column>,
    /// The index of the column at which the value starts, if the value includes all following
    /// columns (as with `--value 2-`).
    rest: Option<usize>,
    rules: Rules,
}

impl Table {
    pub(super) const fn empty_cells(&self) -> EmptyCells {
        self.rules.empty_cells
    }

    pub(super) const fn format_name(&self) -> &'static str {
        if self.writing.delimiter == b'\t' && !self.writing.quotes {
            "tsv"
        } else {
            "csv"
        }
    }

    /// Returns the command-line options that explicitly select these settings.
    pub(super) fn options(&self) -> Vec<String> {
        let yes_no = |flag: bool| if flag { "yes" } else { "no" };
        let mut options = vec![
            format!("--delimiter {}", quoted_delimiter(self.writing.delimiter)),
            format!("--quotes {}", yes_no(self.writing.quotes)),
            format!("--header {}", yes_no(self.has_header)),
        ];
        for (role, option) in [(FieldRole::Key, "--key"), (FieldRole::Value, "--value")] {
            let column = self
                .columns
                .iter()
                .position(|column| column.role == role && self.rules.row.is_none());
            options.extend(column.map(|at| format!("{option} {}", self.column_argument(at))));
        }
        if self.rules.row.is_some() {
            options.extend(self.rules.options());
        }
        options.extend(self.rest.map(|from| format!("--value {}-", from + 1)));
        if self.writing.delimiter == b'\t' {
            options.push(format!("--escapes {}", yes_no(self.escapes)));
        }
        if self.rules.empty_is_null {
            options.push("--empty-is-null yes".to_owned());
        }
        if self.trims {
            options.push("--trim yes".to_owned());
        }
        options
    }

    /// Returns the argument of `--key` or `--value` that selects `column`: its name if it has a
    /// usable one, and otherwise its 1-based number.
    fn column_argument(&self, column: usize) -> String {
        let named = self.columns.get(column).filter(|_| self.has_header);
        let name = named.map(|column| column.name.as_str());
        let name = name.filter(|name| !name.is_empty() && name.parse::<usize>().is_err());
        name.map_or_else(|| (column + 1).to_string(), shell_quote)
    }

    pub(super) fn read(
        &self,
        lines: LineReader<TextReader>,
        sink: &mut EntrySink<'_>,
    ) -> io::Result<()> {
        let mut rows = RowReader::new(lines, self.writing);
        let mut skip_header = self.has_header;
        while let Some(row) = rows.read()? {
            if std::mem::take(&mut skip_header) {
                continue;
            }
            let (number, record) = match row {
                Ok(row) => (row.line, self.parse_row(&row)),
                Err((line, message)) => (line, Err(message.into())),
            };
            let record = record.map_err(RecordParseError::File);
            if sink(ParsedEntry { number, record }).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn parse_row(&self, row: &Row) -> Result<Option<Record>, Ambiguity> {
        self.check_row(row)?;
        if let Some(encoding) = self.rules.row {
            let stored = self
                .columns
                .iter()
                .zip(&row.fields)
                .filter(|(column, _)| column.role == FieldRole::Value);
            let fields = stored.map(|(column, field)| {
                Ok((
                    column.name.as_str(),
                    self.field_content(column.role, field)?,
                ))
            });
            return build_row(
                fields.collect::<Result<_, Ambiguity>>()?,
                encoding,
                &self.rules,
            );
        }
        let mut builder = RecordBuilder::new(&self.rules, ExporterDialect::Plain);
        for (column, field) in self.columns.iter().zip(&row.fields) {
            if column.role != FieldRole::Nothing {
                builder.add(
                    column.role,
                    &column.name,
                    self.field_content(column.role, field)?,
                )?;
            }
        }
        if let Some(from) = self.rest {
            let rest = row.fields.get(from..).unwrap_or_default();
            let texts: Vec<_> = rest.iter().map(|field| field.text.as_slice()).collect();
            let text = texts.join(&self.writing.delimiter);
            let text = self.decode_field(&text)?.into_owned();
            builder.add(FieldRole::Value, "value", FieldContent::Text(text.into()))?;
        }
        builder.build()
    }

    fn field_content<'f>(
        &self,
        role: FieldRole,
        field: &'f Field,
    ) -> Result<FieldContent<'f>, Ambiguity> {
        let is_trimmed = self.trims && !field.is_quoted;
        let text = if is_trimmed {
            field.text.trim_ascii()
        } else {
            &field.text
        };
        let is_value = matches!(role, FieldRole::Value | FieldRole::ValueBase64);
        let null_marker = if self.rules.empty_is_null {
            b""
        } else {
            NULL_MARKER
        };
        if (text == null_marker || (text == b"NULL" && self.rules.has_null_words))
            && !field.is_quoted
            && role != FieldRole::Key
        {
            let is_null = self.has_nulls || !is_value;
            return Ok(if is_null {
                FieldContent::Null
            } else {
                FieldContent::Text(text.into())
            });
        }
        if text.is_empty() && role == FieldRole::ExpiresAt {
            return Ok(FieldContent::Null);
        }
        Ok(FieldContent::Text(
            self.decode_field(self.strip_formula(text, field)?)?,
        ))
    }

    /// Removes the formula syntax (`="007"`) that stops a spreadsheet from converting text to a
    /// number, if `--formulas yes` was given. Without that option, an unquoted formula in a CSV
    /// file is ambiguous.
    fn strip_formula<'f>(&self, text: &'f [u8], field: &Field) -> Result<&'f [u8], Ambiguity> {
        let inner = text
            .strip_prefix(b"=\"")
            .and_then(|rest| rest.strip_suffix(b"\""));
        match (inner.filter(|inner| !inner.contains(&b'"')), self.formulas) {
            (Some(inner), Some(true)) => Ok(inner),
            // `kv export` would have quoted such a field, so this file is not an export.
            (Some(_), None) if self.writing.quotes && !field.is_quoted => {
                let message = "a field is written as a spreadsheet formula, such as =\"007\"; use --formulas yes to import only the \
                    quoted text (007), or --formulas no to import the field unchanged";
                Err(Ambiguity::new(message).or_each("--formulas", &["yes", "no"]))
            }
            _ => Ok(text),
        }
    }

    /// Checks that `row` belongs to this table: it has the expected number of fields, and is
    /// neither a repeated header nor the start of another export.
    fn check_row(&self, row: &Row) -> Result<(), Ambiguity> {
        let (width, found) = (self.columns.len(), row.fields.len());
        let min_fields = self.rest.map_or(width, |from| from + 1);
        let mut extra = row.fields.iter().skip(width);
        if found < min_fields || (self.rest.is_none() && extra.any(|field| !field.is_blank())) {
            return Err(field_count_error(found, width, self.writing.delimiter));
        }
        let first = row.fields.first().filter(|field| !field.is_quoted);
        if first.is_some_and(|first| first.text.starts_with(&[END_OF_EXPORT])) {
            return Err(
                "the file consists of several concatenated exports; import each export separately"
                    .into(),
            );
        }
        if self.has_header && self.is_repeated_header(row) {
            return Err("the line repeats the header; remove the line or, if it is real data, put its first field in double \
                quotes".into());
        }
        Ok(())
    }

    /// Returns whether `row` repeats the header, as happens when files are concatenated.
    fn is_repeated_header(&self, row: &Row) -> bool {
        let is_same = |(column, field): (&Column, &Field)| {
            let text = field.text.strip_prefix("\u{feff}".as_bytes());
            let text = text.unwrap_or(&field.text).trim_ascii();
            !field.is_quoted && text == column.name.as_bytes()
        };
        self.columns.iter().zip(&row.fields).all(is_same)
    }

    fn decode_field<'f>(&self, text: &'f [u8]) -> Result<Cow<'f, [u8]>, Ambiguity> {
        if !self.takes_bytes && std::str::from_utf8(text).is_err() {
            return Err("the line is not valid UTF-8; specify the file's encoding, for example --encoding windows-1252, or use \
                --encoding bytes to import the bytes unchanged".into());
        }
        Ok(if self.escapes {
            let to_ambiguity = |message| Ambiguity::new(message).or(&["--escapes", "no"]);
            Cow::Owned(unescape(text, false).map_err(to_ambiguity)?)
        } else {
            Cow::Borrowed(text)
        })
    }
}
