//! Collects statistics about the rows and columns of a table, for one candidate delimiter.

use std::io;

use crate::transfer::source::csv::{Field, Row, RowReader, Writing};
use crate::transfer::source::escapes::BackslashUsage;
use crate::transfer::source::field_mapping::EmptyCells;
use crate::transfer::source::header_row::{HeaderDetector, is_header_like};
use crate::transfer::source::input::is_end_of_buffer;
use crate::transfer::source::rewindable_input::RewindableInput;

/// Number of leading rows that are kept and searched for a header.
const SAMPLE_ROWS: usize = 20;

#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
#[derive(Debug, Default)]
pub(super) struct TableStats {
    pub(super) first_rows: Vec<Row>,
    pub(super) rows: u64,
    /// The line number and field count of the earliest row that has a different number of fields
    /// than row 1.
    pub(super) width_mismatch: Option<(u64, usize)>,
    /// The line number and error message of the first misplaced quote.
    pub(super) quote_error: Option<(u64, String)>,
    /// If blank lines appear to separate two tables: the number of the first blank line, and the
    /// number of the second table's first line.
    pub(super) second_table: Option<(u64, u64)>,
    /// Whether the first row looks like a header.
    starts_with_header: bool,
    /// Whether any field starts with a double quote that was parsed as data and not as CSV quoting.
    pub(super) has_literal_quote: bool,
    pub(super) has_doubled_quote: bool,
    pub(super) backslashes: BackslashUsage,
    pub(super) mysql_backslashes: BackslashUsage,
    /// Whether any field is an unquoted `\N`.
    pub(super) has_null_marker: bool,
    pub(super) empty_cells: EmptyCells,
    /// Whether any field after the first of its row is an unquoted `NULL`.
    pub(super) has_null_word: bool,
    /// Whether any field ends with an unpaired backslash, as where MySQL has escaped a tab or a line break.
    pub(super) has_trailing_backslash: bool,
    pub(super) columns: Vec<ColumnStats>,
    pub(super) header: HeaderDetector,
}

/// Statistics about one column. The counts exclude the first row.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ColumnStats {
    pub(super) filled: u64,
    /// The number of non-blank fields that start with a space.
    padded: u64,
    /// The number of non-blank fields that are enclosed in single or typographic quotes, which CSV
    /// does not treat as quoting.
    enclosed: u64,
    /// Whether a field may contain the escapes of MySQL's CSV.
    pub(super) may_have_escapes: bool,
    /// Whether an unquoted field has double quotes, each after a backslash.
    pub(super) has_escaped_quotes: bool,
}

/// The pairs of opening and closing quotes that word processors and databases put around text.
const NON_CSV_QUOTES: [(&str, &str); 6] = [
    ("'", "'"),
    ("\u{2018}", "\u{2019}"),
    ("\u{201c}", "\u{201d}"),
    ("\u{201e}", "\u{201c}"),
    ("\u{ab}", "\u{bb}"),
    ("\u{bb}", "\u{ab}"),
];

fn is_enclosed(text: &[u8]) -> bool {
    let text = text.trim_ascii();
    let is_between = |(open, close): &(&str, &str)| {
        let inner = text.strip_prefix(open.as_bytes());
        inner.is_some_and(|inner| inner.ends_with(close.as_bytes()))
    };
    NON_CSV_QUOTES.iter().any(is_between)
}

/// Most fields have no backslash, and this search is much faster than classifying their bytes.
fn has_backslash(field: &Field) -> bool {
    memchr::memchr(b'\\', &field.text).is_some()
}

impl ColumnStats {
    fn add(&mut self, field: &Field) {
        self.filled += u64::from(!field.is_blank());
        self.padded += u64::from(field.is_padded && !field.is_blank());
        self.enclosed += u64::from(!field.is_quoted && is_enclosed(&field.text));
    }

    fn add_backslashes(&mut self, field: &Field) {
        let text = &field.text;
        self.may_have_escapes |=
            BackslashUsage::classify_mysql_csv(text) == BackslashUsage::Ambiguous;

        let mut before_quotes = text.split(|byte| *byte == b'"').rev().skip(1).peekable();
        self.has_escaped_quotes |= !field.is_quoted
            && before_quotes.peek().is_some()
            && before_quotes.all(|part| part.ends_with(b"\\"));
    }

    pub(super) const fn is_enclosed(&self) -> bool {
        self.filled > 0 && self.filled == self.enclosed
    }

    pub(super) const fn is_padded(&self) -> bool {
        self.filled > 0 && self.filled == self.padded
    }
}

impl TableStats {
    /// Parses the input as a table with the delimiter and quoting in `syntax`, and collects
    /// statistics about its rows. Stops at the first malformed row unless `continue_on_error` is
    /// true.
    pub(super) fn collect(
        input: &RewindableInput,
        syntax: Writing,
        continue_on_error: bool,
    ) -> io::Result<Self> {
        let mut stats = Self::default();
        let mut rows = RowReader::new(input.peek_lines()?, syntax);
        while continue_on_error || !stats.has_error() {
            match rows.read() {
                Ok(Some(Ok(row))) => stats.add(row),
                Ok(Some(Err(quote_error))) => {
                    stats.quote_error.get_or_insert(quote_error);
                }
                Ok(None) => break,
                Err(error) if is_end_of_buffer(&error) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(stats)
    }

    const fn has_error(&self) -> bool {
        self.width_mismatch.is_some() || self.quote_error.is_some()
    }

    /// Returns whether the text is a well-formed table with at least two columns.
    pub(super) const fn is_consistent(&self) -> bool {
        self.columns.len() >= 2 && !self.has_error()
    }

    /// Returns the number of fields in row 1, or in the earliest row with a different number of
    /// fields if that row has more.
    pub(super) fn width(&self) -> usize {
        let mismatched = self.width_mismatch.map_or(0, |(_, fields)| fields);
        self.columns.len().max(mismatched)
    }

    fn add(&mut self, row: Row) {
        self.rows += 1;
        if self.first_rows.is_empty() {
            self.columns = vec![ColumnStats::default(); row.fields.len()];
        } else {
            self.add_later_row(&row);
        }
        if let [key, value, ..] = row.fields.as_slice() {
            self.header.add([&key.text, &value.text]);
            self.starts_with_header |= self.rows == 1 && is_header_like([&key.text, &value.text]);
        }
        self.has_null_word |= row
            .fields
            .iter()
            .skip(1)
            .any(|field| !field.is_quoted && field.text == b"NULL");
        for field in &row.fields {
            if has_backslash(field) {
                self.add_backslashes(&field.text);
            }
            self.has_literal_quote |= !field.is_quoted && field.text.starts_with(b"\"");
            self.has_null_marker |= !field.is_quoted && field.text == b"\\N";
            self.empty_cells.has_quoted |= field.is_quoted && field.text.is_empty();
            self.empty_cells.has_unquoted |= !field.is_quoted && field.text.is_empty();
        }
        let columns = self.columns.iter_mut().zip(&row.fields);
        for (column, field) in columns.filter(|(_, field)| has_backslash(field)) {
            column.add_backslashes(field);
        }
        self.has_doubled_quote |= row.has_doubled_quote;
        if self.first_rows.len() < SAMPLE_ROWS {
            self.first_rows.push(row);
        }
    }

    fn add_backslashes(&mut self, text: &[u8]) {
        let trailing = text.iter().rev().take_while(|byte| **byte == b'\\');
        self.has_trailing_backslash |= trailing.count() % 2 == 1;
        self.backslashes = self.backslashes.max(BackslashUsage::classify(text));
        self.mysql_backslashes = self
            .mysql_backslashes
            .max(BackslashUsage::classify_mysql_csv(text));
    }

    fn add_later_row(&mut self, row: &Row) {
        let (width, found) = (self.columns.len(), row.fields.len());
        let mut extra = row.fields.iter().skip(width);
        let is_mismatch = found < width || extra.any(|field| !field.is_blank());
        if is_mismatch {
            self.width_mismatch.get_or_insert((row.line, found));
        }
        let is_header = || match row.fields.as_slice() {
            [key, value, ..] => self.starts_with_header && is_header_like([&key.text, &value.text]),
            _ => false,
        };
        let gap = row
            .gap_start
            .filter(|_| self.rows > 2 && (is_mismatch || is_header()));
        self.second_table = self.second_table.or(gap.map(|gap| (gap, row.line)));
        for (column, field) in self.columns.iter_mut().zip(&row.fields) {
            column.add(field);
        }
    }
}
