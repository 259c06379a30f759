//! Parses `--format env`: `NAME=VALUE` lines, with the comments, quotes and `export` prefixes of a `.env` file.
//!
//! Variables are never expanded. A value that refers to one is rejected, because its meaning depends on the reader.

use std::io::{self, BufRead};

use super::lines::LineReader;
use super::parsed_entry::{EntrySink, ParsedEntry, RECORD_BYTES_MAX, RecordParseError};
use crate::transfer::records::Record;

const UNCLOSED_QUOTE: &str = "the value has no closing quote";

/// Returns whether the first lines of `sample` are assignments or comments, with at least one assignment.
pub(super) fn is_env_file(sample: &[u8]) -> bool {
    let text = String::from_utf8_lossy(sample);
    let mut lines = text
        .split(['\r', '\n'])
        .filter(|line| !is_ignored(line))
        .take(2)
        .peekable();
    lines.peek().is_some() && lines.all(|line| split_assignment(line).is_some())
}

/// Returns whether a parsed value has a backslash that python-dotenv, a shell or Java would have decoded.
pub(super) fn has_foreign_escape(value: &[u8]) -> bool {
    let is_escape = |pair: &[u8]| matches!(pair, [b'\\', next] if b"\\'\" :=#$u".contains(next));
    value.ends_with(b"\\") || value.windows(2).any(is_escape)
}

pub(super) fn read(
    mut lines: LineReader<impl BufRead>,
    sink: &mut EntrySink<'_>,
) -> io::Result<()> {
    loop {
        let mut line = Vec::new();
        if lines.read(&mut line)?.is_none() {
            return Ok(());
        }
        let number = lines.number();
        let mut record = parse_line(&line);
        while record
            .as_ref()
            .is_err_and(|message| message == UNCLOSED_QUOTE)
            && line.len() < RECORD_BYTES_MAX
        {
            line.push(b'\n');
            let length = line.len();
            if lines.read(&mut line)?.is_none() {
                break;
            }
            if line.iter().skip(length).any(|byte| b"\"'".contains(byte)) {
                record = parse_line(&line);
            }
        }
        let record = record.map_err(|message| RecordParseError::File(message.into()));
        if !matches!(record, Ok(None)) && sink(ParsedEntry { number, record }).is_break() {
            return Ok(());
        }
    }
}

fn is_ignored(line: &str) -> bool {
    line.trim().is_empty() || line.trim_start().starts_with('#')
}

fn split_assignment(line: &str) -> Option<(&str, &str)> {
    let line = line.trim_start();
    let (name, value) = line
        .strip_prefix("export ")
        .unwrap_or(line)
        .split_once('=')?;
    let is_name = !name.trim().is_empty()
        && name
            .trim()
            .chars()
            .all(|ch| ch.is_alphanumeric() || "_.-".contains(ch));
    is_name.then(|| (name.trim(), value))
}

/// Returns the record of an assignment, or `None` for a blank line or a comment.
fn parse_line(line: &[u8]) -> Result<Option<Record>, String> {
    let line = str::from_utf8(line)
        .map_err(|_binary| "the line is not valid UTF-8; specify the file's --encoding")?;
    if is_ignored(line) {
        return Ok(None);
    }
    let (name, text) = split_assignment(line).ok_or("the line is not of the form NAME=VALUE")?;
    let value = match text.trim_start().split_at_checked(1) {
        Some(("'", rest)) => parse_quoted(rest, '\'')?,
        Some(("\"", rest)) => parse_quoted(rest, '"')?,
        Some(_) | None => {
            let comment = [" #", "\t#"]
                .iter()
                .filter_map(|mark| text.find(mark))
                .min();
            comment
                .and_then(|at| text.get(..at))
                .unwrap_or(text)
                .trim()
                .to_owned()
        }
    };
    if value.contains("${") && !text.trim_start().starts_with('\'') {
        return Err("the value refers to a variable; replace it with its value, or use single quotes to import it as text".to_owned());
    }
    Record::new(name.to_owned().into(), value.into()).map(Some)
}

/// Parses the text after an opening `quote`. Only double quotes have escape sequences.
fn parse_quoted(text: &str, quote: char) -> Result<String, String> {
    let (mut value, mut rest) = (String::new(), text.chars());
    loop {
        match rest.next().ok_or(UNCLOSED_QUOTE)? {
            ch if ch == quote && is_ignored(rest.as_str()) => return Ok(value),
            ch if ch == quote => return Err("the line has text after the closing quote; to escape a quote, enclose the value in double quotes".to_owned()),
            '\\' if quote == '"' => match rest.next().ok_or(UNCLOSED_QUOTE)? {
                'n' => value.push('\n'),
                'r' => value.push('\r'),
                't' => value.push('\t'),
                ch @ ('"' | '\\' | '$') => value.push(ch),
                ch => value.extend(['\\', ch]),
            },
            ch => value.push(ch),
        }
    }
}
