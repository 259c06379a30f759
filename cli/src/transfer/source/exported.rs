//! TSV as `kv export` writes it: a key, a tab, a value, and a line feed; `\t`, `\n`, `\r` and `\\` stand for single characters.
//!
//! Most of it can be read in one way only. Where `a\nb` might be a path, the first record a heading, or a byte a letter of another
//! encoding, the file ends with a form feed, and is then read exactly as it was written. To others that is a blank.

use std::io;

use super::entry::{Entry, Fault, Sink};
use super::escapes::unescape;
use super::facts::END_OF_EXPORT;
use super::heading::Heading;
use super::kind::written;
use super::lines::Lines;
use super::text::Text;
use crate::transfer::records::Record;

/// Hands on the records of a file that ends so.
pub(super) fn read(mut lines: Lines<Text>, sink: &mut Sink<'_>) -> io::Result<()> {
    let mut line = Vec::new();
    while lines.read(&mut line)?.is_some() {
        // Files that were joined have the end of one before the next.
        let row = line.strip_prefix(&[END_OF_EXPORT]).unwrap_or(&line);
        if !row.is_empty() {
            let record = record(row).map(Some).map_err(|why| Fault::File(why.into()));
            let number = lines.number();
            if sink(Entry { number, record }).is_break() {
                break;
            }
        }
        line.clear();
    }
    Ok(())
}

fn record(row: &[u8]) -> Result<Record, String> {
    let tab = row.iter().position(|byte| *byte == b'\t');
    let (key, value) =
        row.split_at(tab.ok_or("the line has no tab between the key and the value")?);
    let value = value.get(1..).unwrap_or_default();
    Record::new(unescape(key, true)?.into(), unescape(value, true)?.into())
}

/// What speaks against a TSV file being read as it is written.
#[derive(Debug, Default)]
pub(in crate::transfer) struct Doubts {
    heading: Heading,
    records: u64,
    /// How many records hold a comma, and a semicolon. Where all do, these might part the columns.
    delimiters: [u64; 2],
    has_doubtful: bool,
}

impl Doubts {
    /// `is_rest`: the beginning of the file is not known any more.
    pub(in crate::transfer) fn new(is_rest: bool) -> Self {
        Self {
            has_doubtful: is_rest,
            ..Self::default()
        }
    }

    pub(in crate::transfer) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.heading.add([key, value]);
        self.records += 1;
        for (count, delimiter) in self.delimiters.iter_mut().zip(b",;") {
            *count += u64::from(key.contains(delimiter) || value.contains(delimiter));
        }
        let names = |field: &[u8]| {
            field.eq_ignore_ascii_case(b"key") || field.eq_ignore_ascii_case(b"value")
        };
        let is_heading = names(key) && names(value);
        self.has_doubtful |= is_heading || !is_plain(key) || !is_plain(value);
    }

    pub(in crate::transfer) fn any(&self) -> bool {
        let is_csv = self.records > 0 && self.delimiters.contains(&self.records);
        self.has_doubtful || is_csv || self.heading.is_likely()
    }
}

/// Letters that stand for themselves in every reading.
fn is_plain(field: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(field) else {
        return false;
    };
    let is_special = |letter: char| letter.is_control() || "\\\"\u{feff}".contains(letter);
    let quotes = ['\'', '\u{2018}', '\u{201c}', '\u{201e}', '\u{ab}', '\u{bb}'];
    let begins_special = text.starts_with(quotes)
        || text.starts_with([' ', '{', '['])
        || text.starts_with("sep=")
        || written(field).is_some();
    !begins_special && !text.ends_with(' ') && !text.contains(is_special)
}
