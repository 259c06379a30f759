//! The TSV format that `kv export` writes: a key, a tab, a value and a line feed. `\t`, `\n`, `\r`
//! and `\\` are escape sequences for single characters.
//!
//! Most such files are unambiguous. Some are not: `a\nb` could be a Windows path, the first record
//! could be a header, or a byte could be a character in another encoding. An export ends such a
//! file with a form feed, and an import then reads it exactly as it was written. Other programs
//! treat the form feed as whitespace.

use std::io;

use super::byte_stats::END_OF_EXPORT;
use super::decode::TextReader;
use super::escapes::unescape;
use super::header_row::HeaderDetector;
use super::lines::LineReader;
use super::magic_bytes::describe_unsupported_text;
use super::parsed_entry::{EntrySink, ParsedEntry, RecordParseError};
use crate::transfer::records::Record;

/// Parses a TSV file from `kv export` that ends with its end marker (`END_OF_EXPORT`), and passes
/// the records to `sink`.
pub(super) fn read(mut lines: LineReader<TextReader>, sink: &mut EntrySink<'_>) -> io::Result<()> {
    let mut line = Vec::new();
    while lines.read(&mut line)?.is_some() {
        // In concatenated exports, the end marker of one file precedes the first line of the next.
        let row = line.strip_prefix(&[END_OF_EXPORT]).unwrap_or(&line);
        if !row.is_empty() {
            let record = parse_record(row)
                .map(Some)
                .map_err(|message| RecordParseError::File(message.into()));
            let number = lines.number();
            if sink(ParsedEntry { number, record }).is_break() {
                break;
            }
        }
        line.clear();
    }
    Ok(())
}

fn parse_record(row: &[u8]) -> Result<Record, String> {
    let tab = row.iter().position(|byte| *byte == b'\t');
    let (key, value) =
        row.split_at(tab.ok_or("the line has no tab between the key and the value")?);
    let value = value.get(1..).unwrap_or_default();
    Record::new(unescape(key, true)?.into(), unescape(value, true)?.into())
}

/// Inspects the records of a TSV export to determine whether an import could misinterpret the file.
/// If so, the export must append the `END_OF_EXPORT` marker, which identifies the format.
#[derive(Debug, Default)]
pub(in crate::transfer) struct AmbiguityDetector {
    header: HeaderDetector,
    records: u64,
    /// The number of records that contain a comma, and the number that contain a semicolon. A
    /// character that occurs in every record could be mistaken for the delimiter.
    delimiter_counts: [u64; 2],
    has_ambiguous_record: bool,
}

impl AmbiguityDetector {
    /// Creates a detector for one export. `is_resumed` means that the export continues an
    /// interrupted one. The records already in the file are then unknown, so the file is assumed to
    /// be ambiguous.
    pub(in crate::transfer) fn new(is_resumed: bool) -> Self {
        Self {
            has_ambiguous_record: is_resumed,
            ..Self::default()
        }
    }

    pub(in crate::transfer) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.header.add([key, value]);
        self.records += 1;
        for (count, delimiter) in self.delimiter_counts.iter_mut().zip(b",;") {
            *count += u64::from(key.contains(delimiter) || value.contains(delimiter));
        }
        let is_column_name = |field: &[u8]| {
            field.eq_ignore_ascii_case(b"key") || field.eq_ignore_ascii_case(b"value")
        };
        let is_header = is_column_name(key) && is_column_name(value);
        self.has_ambiguous_record |= is_header || !is_unambiguous(key) || !is_unambiguous(value);
    }

    pub(in crate::transfer) fn is_ambiguous(&self) -> bool {
        let is_csv = self.records > 0 && self.delimiter_counts.contains(&self.records);
        self.has_ambiguous_record || is_csv || self.header.is_likely()
    }
}

/// Returns whether an import would store the exported key or value `field` unchanged, whichever
/// format and parse options it detects.
fn is_unambiguous(field: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(field) else {
        return false;
    };
    let is_special = |ch: char| ch.is_control() || "\\\"\u{feff}".contains(ch);
    let quotes = ['\'', '\u{2018}', '\u{201c}', '\u{201e}', '\u{ab}', '\u{bb}'];
    let has_special_prefix = text.starts_with(quotes)
        || text.starts_with([' ', '{', '['])
        || text.starts_with("sep=")
        || describe_unsupported_text(field).is_some();
    !has_special_prefix && !text.ends_with(' ') && !text.contains(is_special)
}
