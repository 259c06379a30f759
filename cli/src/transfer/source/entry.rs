//! What a file is made of, whatever its form: records, and what is wrong with some.

use std::ops::ControlFlow;

use super::doubt::Doubt;
use crate::transfer::records::Record;

/// Longest record: a value of 1 MiB whose every byte is escaped as `\u00xx`, and its key.
pub(super) const RECORD_BYTES_MAX: usize = 8 << 20;

/// One record of a file, or what is wrong with it.
#[derive(Debug)]
pub(in crate::transfer) struct Entry {
    /// The line where it begins; of a document, its place in it. It grows from one to the next.
    pub(in crate::transfer) number: u64,
    /// Nothing of one that is to be passed over.
    pub(in crate::transfer) record: Result<Option<Record>, Fault>,
}

/// Why a record cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::transfer) enum Fault {
    /// It is broken, and those around it are whole.
    Record(String),
    /// The file is not what it was taken for, or not understood.
    File(Doubt),
}

impl Fault {
    pub(in crate::transfer) fn text(&self) -> &str {
        let (Self::Record(text) | Self::File(Doubt { why: text, .. })) = self;
        text
    }
}

/// Takes records, until it has enough.
pub(super) type Sink<'a> = dyn FnMut(Entry) -> ControlFlow<()> + 'a;
