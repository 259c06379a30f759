//! Collects statistics about the rows and columns of a table, for one candidate delimiter.

use std::io;

use crate::transfer::source::escapes::Backslashes;
use crate::transfer::source::heading::{Heading, names_columns};
use crate::transfer::source::input::is_beyond;
use crate::transfer::source::opened::Opened;
use crate::transfer::source::rows::{Field, Row, Rows, Writing};

/// Number of leading rows that are kept and searched for a header.
const ROWS_KEPT: usize = 20;

#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) first: Vec<Row>,
    pub(super) rows: u64,
    /// The line number and field count of the first row whose field count differs from that of the
    /// first row.
    pub(super) uneven: Option<(u64, usize)>,
    /// The line number and error message of the first misplaced quote.
    pub(super) broken: Option<(u64, String)>,
    /// If blank lines appear to separate two tables: the number of the first blank line, and the
    /// number of the second table's first line.
    pub(super) second: Option<(u64, u64)>,
    /// Whether the first row looks like a header.
    is_named: bool,
    /// Whether a field starts with a quote that was parsed as a literal character.
    pub(super) has_quote: bool,
    pub(super) has_doubled: bool,
    pub(super) backslashes: Backslashes,
    pub(super) columns: Vec<Column>,
    pub(super) heading: Heading,
}

/// Statistics about one column, excluding the first row.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Column {
    pub(super) filled: u64,
    /// The number of non-blank fields that start with a space.
    padded: u64,
    /// The number of non-blank fields that are enclosed in quotes that CSV does not recognize.
    enclosed: u64,
}

/// The pairs of opening and closing quotes that word processors and databases put around text.
const QUOTES: [(&str, &str); 6] = [
    ("'", "'"),
    ("\u{2018}", "\u{2019}"),
    ("\u{201c}", "\u{201d}"),
    ("\u{201e}", "\u{201c}"),
    ("\u{ab}", "\u{bb}"),
    ("\u{bb}", "\u{ab}"),
];

fn is_enclosed(text: &[u8]) -> bool {
    let text = text.trim_ascii();
    let is_in = |(open, close): &(&str, &str)| {
        let inner = text.strip_prefix(open.as_bytes());
        inner.is_some_and(|inner| inner.ends_with(close.as_bytes()))
    };
    QUOTES.iter().any(is_in)
}

impl Column {
    fn add(&mut self, field: &Field) {
        self.filled += u64::from(!field.is_blank());
        self.padded += u64::from(field.is_padded && !field.is_blank());
        self.enclosed += u64::from(!field.is_quoted && is_enclosed(&field.text));
    }

    pub(super) const fn is_enclosed(&self) -> bool {
        self.filled > 0 && self.filled == self.enclosed
    }

    pub(super) const fn is_padded(&self) -> bool {
        self.filled > 0 && self.filled == self.padded
    }
}

impl Survey {
    /// Parses the available text with `syntax`, and collects the statistics. Stops at the first
    /// malformed row unless `continue_on_error` is true.
    pub(super) fn of(opened: &Opened, writing: Writing, is_patient: bool) -> io::Result<Self> {
        let mut survey = Self::default();
        let mut rows = Rows::new(opened.text()?, writing);
        while is_patient || !survey.is_over() {
            match rows.read() {
                Ok(Some(Ok(row))) => survey.add(row),
                Ok(Some(Err(broken))) => {
                    survey.broken.get_or_insert(broken);
                }
                Ok(None) => break,
                Err(error) if is_beyond(&error) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(survey)
    }

    const fn is_over(&self) -> bool {
        self.uneven.is_some() || self.broken.is_some()
    }

    /// Returns whether the text is a well-formed table with at least two columns.
    pub(super) const fn is_even(&self) -> bool {
        self.columns.len() >= 2 && !self.is_over()
    }

    /// Returns the field count of the first row or of the first row that differs from it, whichever
    /// is larger.
    pub(super) fn width(&self) -> usize {
        let uneven = self.uneven.map_or(0, |(_, fields)| fields);
        self.columns.len().max(uneven)
    }

    fn add(&mut self, row: Row) {
        self.rows += 1;
        if self.first.is_empty() {
            self.columns = vec![Column::default(); row.fields.len()];
        } else {
            self.compare(&row);
        }
        if let [key, value, ..] = row.fields.as_slice() {
            self.heading.add([&key.text, &value.text]);
            self.is_named |= self.rows == 1 && names_columns([&key.text, &value.text]);
        }
        for field in &row.fields {
            self.has_quote |= !field.is_quoted && field.text.starts_with(b"\"");
            self.backslashes = self.backslashes.max(Backslashes::of(&field.text));
        }
        self.has_doubled |= row.has_doubled;
        if self.first.len() < ROWS_KEPT {
            self.first.push(row);
        }
    }

    fn compare(&mut self, row: &Row) {
        let (width, found) = (self.columns.len(), row.fields.len());
        let mut more = row.fields.iter().skip(width);
        let is_uneven = found < width || more.any(|field| !field.is_blank());
        if is_uneven {
            self.uneven.get_or_insert((row.line, found));
        }
        let is_heading = || match row.fields.as_slice() {
            [key, value, ..] => self.is_named && names_columns([&key.text, &value.text]),
            _ => false,
        };
        let gap = row
            .gap
            .filter(|_| self.rows > 2 && (is_uneven || is_heading()));
        self.second = self.second.or(gap.map(|gap| (gap, row.line)));
        for (column, field) in self.columns.iter_mut().zip(&row.fields) {
            column.add(field);
        }
    }
}
