//! Checks that the siblings and parts of a key follow each other as an export wrote them. The first replaces the
//! key and the others add to it, so any other order would lose data.

use bytes::Bytes;

use super::ambiguous_format::Ambiguity;
use super::parsed_entry::{ParsedEntry, RecordParseError};
use crate::human_format;
use crate::transfer::records::Record;

#[derive(Debug, Default)]
pub(super) struct RecordOrder {
    /// The previous record, if it is one of several.
    previous: Option<Position>,
}

#[derive(Debug)]
struct Position {
    key: Bytes,
    sibling: u32,
    part: u32,
    expires_at_ms: Option<u64>,
}

impl RecordOrder {
    /// Replaces a record that is out of order by an error.
    pub(super) fn check(&mut self, mut entry: ParsedEntry) -> ParsedEntry {
        if let Ok(Some(record)) = &mut entry.record
            && let Err(message) = self.advance(record)
        {
            entry.record = Err(RecordParseError::File(Ambiguity::new(message)));
        }
        entry
    }

    fn advance(&mut self, record: &mut Record) -> Result<(), String> {
        let (sibling, part) = (record.sibling.0, record.part);
        let previous = self
            .previous
            .take()
            .filter(|previous| previous.key == record.key);
        if part > 1 {
            let previous = previous
                .filter(|previous| (previous.sibling, previous.part) == (sibling, part - 1));
            let previous = previous.ok_or_else(|| out_of_order(&record.key, "part", part))?;
            // A part without an expiry time keeps that of its collection, which may have passed.
            record.expires_at_ms = record.expires_at_ms.or(previous.expires_at_ms);
        } else if sibling > 1 && previous.is_none_or(|previous| previous.sibling >= sibling) {
            return Err(out_of_order(&record.key, "sibling", sibling));
        }

        self.previous = (part > 0 || record.sibling.1 > 1).then(|| Position {
            key: record.key.clone(),
            sibling,
            part,
            expires_at_ms: record.expires_at_ms,
        });
        Ok(())
    }
}

fn out_of_order(key: &[u8], unit: &str, number: u32) -> String {
    format!(
        "{unit} {number} of key {} does not follow {unit} {}, so the file was reordered or lacks a line; to restore the order of an \
         export, pass it through jq -sc 'sort_by(.key, .key_base64, .sibling, .part)[]'",
        human_format::escaped(key),
        number - 1
    )
}
