//! The output of the parsers for all import formats: a sequence of entries, each a record or a
//! parse error.

use std::ops::ControlFlow;

use super::ambiguous_format::Ambiguity;
use crate::transfer::records::Record;

/// Maximum size of a record in a file. It fits a key and a 1 MiB value in which every byte is
/// escaped as `\u00xx`.
pub(super) const RECORD_BYTES_MAX: usize = 8 << 20;

/// One record of an import file, or the error from parsing it.
#[derive(Debug)]
pub(in crate::transfer) struct ParsedEntry {
    /// The number of the line on which the record starts or, in a JSON document, the record's
    /// ordinal number. It increases with each entry.
    pub(in crate::transfer) number: u64,
    /// The parsed record, or `Ok(None)` if the import options skip it, as `--nulls skip` does for a
    /// null value.
    pub(in crate::transfer) record: Result<Option<Record>, RecordParseError>,
}

/// The reason why a record cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::transfer) enum RecordParseError {
    /// This record is malformed, but the surrounding records are unaffected.
    Record(String),
    /// The file does not have the detected format, or its meaning is ambiguous.
    File(Ambiguity),
}

impl RecordParseError {
    pub(in crate::transfer) fn message(&self) -> &str {
        let (Self::Record(text) | Self::File(Ambiguity { message: text, .. })) = self;
        text
    }
}

/// A callback to which a parser passes each parsed record or parse error. Parsing stops when it
/// returns `Break`.
pub(in crate::transfer) type EntrySink<'a> = dyn FnMut(ParsedEntry) -> ControlFlow<()> + 'a;
