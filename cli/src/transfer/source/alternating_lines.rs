//! Parses `--format turns`, in which each key is on one line and its value on the next, as
//! `etcdctl get --prefix` prints them.

use std::io;

use super::decode::TextReader;
use super::lines::LineReader;
use super::parsed_entry::{EntrySink, ParsedEntry, RecordParseError};
use crate::transfer::records::Record;

const ODD_LINE_COUNT: &str = "the last key has no value: the file is read as alternating key and value lines (`--format turns`), but it has an \
    odd number of lines. If values contain line breaks, export the data again with `etcdctl get -w json`";

pub(super) fn read(mut lines: LineReader<TextReader>, sink: &mut EntrySink<'_>) -> io::Result<()> {
    loop {
        let (mut key, mut value) = (Vec::new(), Vec::new());
        if lines.read(&mut key)?.is_none() {
            return Ok(());
        }
        let number = lines.number();
        let record = match lines.read(&mut value)? {
            Some(_) => Record::new(key.into(), value.into()),
            None if key.is_empty() => return Ok(()),
            None => Err(ODD_LINE_COUNT.to_owned()),
        };
        let record = record
            .map(Some)
            .map_err(|message| RecordParseError::File(message.into()));
        if sink(ParsedEntry { number, record }).is_break() {
            return Ok(());
        }
    }
}
