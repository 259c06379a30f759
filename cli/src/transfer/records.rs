//! The `Record` type and its serialization in each export format. An import reads every exported
//! key and value back byte for byte.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_client::collections::{CollectionType, Member};
use serde_json::{Map, Value};

use crate::args::ExportFormat;
use crate::human_format;
use crate::json::{set_bytes, set_fields, set_members, time};

/// The limits of the nodes, which docs/reference/limits.md explains.
pub(super) const NAME_BYTES_MAX: usize = 4096;
pub(super) const VALUE_BYTES_MAX: usize = 1 << 20;
pub(super) const MEMBERS_MAX: usize = 1_000_000;

/// A key and one of its values, as read from an import file or written to an export file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    /// The map's fields, if the record is a map. In that case `value` may hold the map as text.
    pub(super) fields: Option<BTreeMap<Bytes, Bytes>>,
    /// The members, if the record is a set, a sorted set or a list. `value` then may hold them as text.
    pub(super) members: Option<RecordMembers>,
    /// For a large collection that is split into several records, the 1-based number of this one. Otherwise 0.
    pub(super) part: u32,
    /// The 1-based index of this record among the key's siblings, and the total number of siblings.
    pub(super) sibling: (u32, u32),
    /// The expiry time, in milliseconds since the Unix epoch.
    pub(super) expires_at_ms: Option<u64>,
}

/// The members of a collection, or of one part of a large one.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct RecordMembers {
    pub(super) collection: CollectionType,
    pub(super) members: Vec<Member>,
    /// In a list, the index of the first of these elements.
    pub(super) index: u32,
}

// A score is never NaN.
impl Eq for RecordMembers {}

impl Record {
    /// Returns the size of the value, the fields or the members.
    pub(super) fn content_bytes(&self) -> usize {
        match (&self.fields, &self.members) {
            (Some(fields), _) => fields
                .iter()
                .map(|(name, value)| name.len() + value.len())
                .sum(),
            (None, Some(part)) => part.members.iter().map(|member| member.value.len()).sum(),
            (None, None) => self.value.len(),
        }
    }

    /// Returns whether the record replaces what its key holds, instead of adding a sibling or a part.
    pub(super) const fn replaces_key(&self) -> bool {
        self.sibling.0 <= 1 && self.part <= 1
    }

    /// Creates a record without siblings or an expiry time. Fails if the key is empty.
    pub(super) fn new(key: Bytes, value: Bytes) -> Result<Self, String> {
        if key.is_empty() {
            return Err("the key is empty".to_owned());
        }
        Ok(Self {
            key,
            value,
            fields: None,
            members: None,
            part: 0,
            sibling: (1, 1),
            expires_at_ms: None,
        })
    }
}

/// Returns the bytes that precede the first record of a file.
pub(super) const fn file_header(format: ExportFormat) -> &'static [u8] {
    match format {
        ExportFormat::Jsonl | ExportFormat::Tsv => b"",
        ExportFormat::Json => b"[",
        ExportFormat::Csv => b"key,value\n",
    }
}

/// Returns the bytes that follow the last record of a file.
pub(super) const fn file_footer(format: ExportFormat) -> &'static [u8] {
    match format {
        ExportFormat::Jsonl | ExportFormat::Tsv | ExportFormat::Csv => b"",
        ExportFormat::Json => b"]\n",
    }
}

/// Appends a record and its line break to `into`. `is_first` must be true for the first record of
/// the file.
///
/// Fails if `format` cannot represent the record. The error names a format that can.
pub(super) fn write_record(
    format: ExportFormat,
    record: &Record,
    is_first: bool,
    into: &mut Vec<u8>,
) -> Result<(), String> {
    match format {
        ExportFormat::Jsonl | ExportFormat::Json => {
            if format == ExportFormat::Json && !is_first {
                into.push(b',');
            }
            into.extend_from_slice(record_to_json(record).to_string().as_bytes());
        }
        ExportFormat::Csv => {
            check_utf8(record)?;
            write_csv_field(&record.key, into);
            into.push(b',');
            write_csv_field(&record.value, into);
        }
        ExportFormat::Tsv => {
            write_tsv_field(&record.key, into);
            into.push(b'\t');
            write_tsv_field(&record.value, into);
        }
    }
    into.push(b'\n');
    Ok(())
}

fn record_to_json(record: &Record) -> Value {
    let mut object = Map::new();
    set_bytes(&mut object, "key", &record.key);
    match (&record.fields, &record.members) {
        (Some(fields), _) => set_fields(&mut object, fields),
        (None, Some(part)) => {
            set_members(&mut object, part.collection, &part.members);
            object.extend((part.index > 0).then(|| ("index".to_owned(), part.index.into())));
        }
        (None, None) => set_bytes(&mut object, "value", &record.value),
    }
    if record.part > 0 {
        object.insert("part".to_owned(), record.part.into());
    }
    if let (sibling, siblings @ 2..) = record.sibling {
        object.insert("sibling".to_owned(), sibling.into());
        object.insert("siblings".to_owned(), siblings.into());
    }
    if let Some(expires_at_ms) = record.expires_at_ms {
        match time(expires_at_ms) {
            // Times after the year 9999 have no RFC 3339 representation.
            text if text.is_empty() => {
                object.insert("expires_at_ms".to_owned(), expires_at_ms.into())
            }
            text => object.insert("expires_at".to_owned(), text.into()),
        };
    }
    Value::Object(object)
}

/// Checks that the key and the value are valid UTF-8, because programs that read CSV would
/// misinterpret other bytes as characters.
fn check_utf8(record: &Record) -> Result<(), String> {
    let is_text = |bytes: &[u8]| std::str::from_utf8(bytes).is_ok();
    if is_text(&record.key) && is_text(&record.value) {
        return Ok(());
    }
    let key = human_format::escaped(&record.key);
    Err(format!(
        "cannot export key {key} as CSV because its key or value is not valid UTF-8; use --format jsonl, which supports binary data"
    ))
}

/// Appends a CSV field. A field that contains a possible delimiter, whitespace or a quote is
/// enclosed in quotes, and quotes inside it are doubled.
fn write_csv_field(field: &[u8], into: &mut Vec<u8>) {
    let is_plain = |byte: &u8| !b",;\"\t\r\n\x0b\x0c ".contains(byte);
    // Quote the text `key`, so that the record cannot be mistaken for a header line, even in
    // concatenated files.
    let looks_like_header = field == b"key" || field.starts_with("\u{feff}".as_bytes());
    let is_null = field == b"\\N";
    if !field.is_empty() && !looks_like_header && !is_null && field.iter().all(is_plain) {
        into.extend_from_slice(field);
        return;
    }
    into.push(b'"');
    for byte in field {
        if *byte == b'"' {
            into.push(b'"');
        }
        into.push(*byte);
    }
    into.push(b'"');
}

fn write_tsv_field(bytes: &[u8], into: &mut Vec<u8>) {
    for byte in bytes {
        match byte {
            b'\t' => into.extend_from_slice(b"\\t"),
            b'\n' => into.extend_from_slice(b"\\n"),
            b'\r' => into.extend_from_slice(b"\\r"),
            b'\x0c' => into.extend_from_slice(b"\\f"),
            b'\\' => into.extend_from_slice(b"\\\\"),
            other => into.push(*other),
        }
    }
}
