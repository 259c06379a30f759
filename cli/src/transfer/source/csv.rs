//! A parser for CSV (RFC 4180) and similar delimited formats, which splits lines into rows of
//! fields.
//!
//! A misplaced quote is reported as an error, because the text after it could belong to a different
//! field.

use std::io::{self, BufRead};

use super::lines::LineReader;
use super::parsed_entry::RECORD_BYTES_MAX;

/// The syntax of a delimited file: its delimiter and whether it uses quoting.
///
/// The names of this struct and its fields are part of the `Debug` form of `DetectedFormat`, which
/// is stored in resume files that must keep working across releases. Do not rename them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Writing {
    /// The byte that separates fields.
    pub(super) delimiter: u8,
    /// Whether fields may be enclosed in double quotes. A quoted field can contain any character.
    pub(super) quotes: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Field {
    pub(super) text: Vec<u8>,
    pub(super) is_quoted: bool,
    /// Whether a space precedes the field, after the delimiter.
    pub(super) is_padded: bool,
}

impl Field {
    pub(super) fn is_blank(&self) -> bool {
        !self.is_quoted && self.text.trim_ascii().is_empty()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Row {
    /// The number of the line on which the row starts.
    pub(super) line: u64,
    pub(super) fields: Vec<Field>,
    /// Whether a quoted field contains a doubled quote, which is strong evidence that a CSV writer
    /// produced the file.
    pub(super) has_doubled_quote: bool,
    /// The number of the first of the blank lines directly above this row, if there are any.
    pub(super) gap_start: Option<u64>,
}

impl Row {
    pub(super) fn is_blank(&self) -> bool {
        self.fields.iter().all(Field::is_blank)
    }
}

pub(super) struct RowReader<R> {
    lines: LineReader<R>,
    syntax: Writing,
    /// The buffer for the current line.
    line: Vec<u8>,
}

impl<R: BufRead> RowReader<R> {
    pub(super) const fn new(lines: LineReader<R>, syntax: Writing) -> Self {
        Self {
            lines,
            syntax,
            line: Vec::new(),
        }
    }

    /// Returns the next non-blank row, or `None` at the end of the input. For a malformed row,
    /// returns its line number and an error message.
    pub(super) fn read(&mut self) -> io::Result<Option<Result<Row, (u64, String)>>> {
        let mut gap_start = None;
        loop {
            let mut parser = RowParser::new(self.syntax);
            let line = &mut self.line;
            line.clear();
            let Some(mut terminator) = self.lines.read(line)? else {
                return Ok(None);
            };
            let first = self.lines.number();
            loop {
                if let Err(message) = parser.feed(line) {
                    return Ok(Some(Err((self.lines.number(), message.to_owned()))));
                }
                if parser.state != CsvParserState::Quoted {
                    break;
                }
                if parser.text.len() > RECORD_BYTES_MAX {
                    return Ok(Some(Err((first, UNCLOSED_QUOTE.to_owned()))));
                }
                line.clear();
                line.extend_from_slice(terminator);
                match self.lines.read(line)? {
                    Some(next) => terminator = next,
                    None => return Ok(Some(Err((first, UNCLOSED_QUOTE.to_owned())))),
                }
            }
            let row = parser.into_row(first);
            if !row.is_blank() {
                return Ok(Some(Ok(Row { gap_start, ..row })));
            }
            gap_start.get_or_insert(first);
        }
    }
}

pub(super) const UNCLOSED_QUOTE: &str = "a quoted field has no closing quote; add the quote, or use --quotes no to treat \
    quotes as ordinary characters";
const TEXT_AFTER_QUOTE: &str = "unexpected text after a closing quote; write a quote inside a quoted field as \"\", or use --quotes no to \
    treat quotes as ordinary characters";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CsvParserState {
    /// At the start of a field, with at most spaces read so far.
    FieldStart,
    Unquoted,
    Quoted,
    /// After a quote that either closes the field or is the first of a doubled quote.
    AfterQuote,
    /// In the spaces that follow a closing quote.
    Closed,
}

struct RowParser {
    syntax: Writing,
    state: CsvParserState,
    text: Vec<u8>,
    is_padded: bool,
    fields: Vec<Field>,
    has_doubled_quote: bool,
}

impl RowParser {
    const fn new(syntax: Writing) -> Self {
        Self {
            syntax,
            state: CsvParserState::FieldStart,
            text: Vec::new(),
            is_padded: false,
            fields: Vec::new(),
            has_doubled_quote: false,
        }
    }

    fn feed(&mut self, mut chunk: &[u8]) -> Result<(), &'static str> {
        while !chunk.is_empty() {
            let (text, rest) = chunk.split_at(self.text_length(chunk));
            self.text.extend_from_slice(text);
            if self.state == CsvParserState::FieldStart && !text.is_empty() {
                self.state = CsvParserState::Unquoted;
            }

            let Some((byte, rest)) = rest.split_first() else {
                break;
            };
            self.feed_byte(*byte)?;
            chunk = rest;
        }
        Ok(())
    }

    /// Returns the number of leading bytes that only extend the field's text, and can be copied together.
    fn text_length(&self, chunk: &[u8]) -> usize {
        let end = match self.state {
            CsvParserState::FieldStart if matches!(chunk, [b' ' | b'"', ..]) => return 0,
            CsvParserState::FieldStart | CsvParserState::Unquoted => self.syntax.delimiter,
            CsvParserState::Quoted => b'"',
            CsvParserState::AfterQuote | CsvParserState::Closed => return 0,
        };
        memchr::memchr(end, chunk).unwrap_or(chunk.len())
    }

    fn feed_byte(&mut self, byte: u8) -> Result<(), &'static str> {
        if byte == self.syntax.delimiter && self.state != CsvParserState::Quoted {
            self.end_field();
            return Ok(());
        }
        self.state = match (self.state, byte) {
            (CsvParserState::Quoted, b'"') => CsvParserState::AfterQuote,
            (CsvParserState::FieldStart, b'"') if self.syntax.quotes => {
                self.is_padded = !self.text.is_empty();
                self.text.clear();
                CsvParserState::Quoted
            }
            (CsvParserState::AfterQuote, b'"') => {
                self.has_doubled_quote = true;
                self.text.push(byte);
                CsvParserState::Quoted
            }
            (CsvParserState::AfterQuote | CsvParserState::Closed, b' ') => CsvParserState::Closed,
            (CsvParserState::AfterQuote | CsvParserState::Closed, _) => {
                return Err(TEXT_AFTER_QUOTE);
            }
            (state, _) => {
                self.text.push(byte);
                let starts_field = state == CsvParserState::FieldStart && byte != b' ';
                if starts_field {
                    CsvParserState::Unquoted
                } else {
                    state
                }
            }
        };
        Ok(())
    }

    fn end_field(&mut self) {
        let is_quoted = matches!(
            self.state,
            CsvParserState::AfterQuote | CsvParserState::Closed
        );
        self.fields.push(Field {
            is_padded: std::mem::take(&mut self.is_padded)
                || (!is_quoted && self.text.starts_with(b" ")),
            text: std::mem::take(&mut self.text),
            is_quoted,
        });
        self.state = CsvParserState::FieldStart;
    }

    fn into_row(mut self, line: u64) -> Row {
        self.end_field();
        Row {
            line,
            fields: self.fields,
            has_doubled_quote: self.has_doubled_quote,
            gap_start: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `text` and formats the result with `|` between fields and `/` between rows. A
    /// malformed row is formatted as its line number followed by `!`.
    fn read(text: &str, quotes: bool) -> String {
        let syntax = Writing {
            delimiter: b',',
            quotes,
        };
        let mut rows = RowReader::new(LineReader::new(text.as_bytes()), syntax);
        let mut found = Vec::new();
        while let Some(row) = rows.read().unwrap() {
            found.push(match row {
                Ok(row) => {
                    let fields = row.fields.iter();
                    let texts = fields.map(|field| String::from_utf8_lossy(&field.text));
                    let texts: Vec<_> = texts.collect();
                    format!("{}:{}", row.line, texts.join("|"))
                }
                Err((line, _)) => format!("{line}!"),
            });
        }
        found.join("/")
    }

    #[test]
    fn quoted_fields_may_contain_delimiters_line_breaks_and_quotes() {
        assert_eq!(read("a,\"b,c\"\r\n", true), "1:a|b,c");
        assert_eq!(
            read("a,\"1\r\n\"\"2\"\"\"\rb,2", true),
            "1:a|1\r\n\"2\"/3:b|2"
        );
        assert_eq!(read("a, \"b\" ,c", true), "1:a|b|c");
        assert_eq!(read("a,\"b\"\n", false), "1:a|\"b\"");
    }

    #[test]
    fn quote_inside_an_unquoted_field_is_literal() {
        assert_eq!(read("pipe,5\" wide\n", true), "1:pipe|5\" wide");
    }

    #[test]
    fn misplaced_quote_is_reported_with_its_line() {
        assert_eq!(read("a,1\nb,\"2\" x\nc,3", true), "1:a|1/2!/3:c|3");
        assert_eq!(read("a,1\nb,\"2\nc,3", true), "1:a|1/2!");
    }

    #[test]
    fn blank_rows_are_skipped_unless_quoted() {
        assert_eq!(read("\n , \na,1\n,,\n\" \",\"\"\n", true), "3:a|1/5: |");
    }
}
