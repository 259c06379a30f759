//! Inspects the first line of a text to determine whether the text is JSON.

use serde::de::IgnoredAny;

use super::object::JsonObject;
use crate::transfer::source::exporter_dialect::{FieldRole, common_role};
use crate::transfer::source::field_mapping::Rules;

/// Returns the first non-blank line of `sample`, trimmed.
pub(super) fn first_line(sample: &[u8]) -> &[u8] {
    let text = sample.trim_ascii_start();
    let line = text.split(|byte| b"\r\n".contains(byte)).next();
    line.unwrap_or_default().trim_ascii()
}

/// Returns whether the text is JSON, that is, whether its first line is a JSON object or array, or
/// the start of one.
///
/// A first line that starts like JSON but is malformed also counts, unless `is_table` indicates
/// that the file has a CSV or TSV extension.
pub(in crate::transfer::source) fn is_json(sample: &[u8], is_table: bool) -> bool {
    let line = first_line(sample);
    if !line.starts_with(b"{") && !line.starts_with(b"[") {
        return false;
    }
    match serde_json::from_slice::<IgnoredAny>(line) {
        Ok(_) => true,
        Err(error) if error.is_eof() => true,
        Err(_) => !is_table && (line.starts_with(b"{\"") || line.starts_with(b"[{")),
    }
}

/// Returns whether the first line of `sample` is a complete JSON object that can be imported as a
/// record. If so, the import of a stream can start before the stream ends.
pub(in crate::transfer::source) fn starts_with_record(sample: &[u8], rules: &Rules) -> bool {
    let line = std::str::from_utf8(first_line(sample)).unwrap_or_default();
    JsonObject::parse(line).is_ok_and(|object| has_key(object.names(), rules))
}

pub(super) fn has_key<'a>(mut names: impl Iterator<Item = &'a str>, rules: &Rules) -> bool {
    let is_key = |name: &str| {
        matches!(
            common_role(name),
            Some(FieldRole::Key | FieldRole::KeyBase64)
        )
    };
    rules.has_selection() || names.any(is_key)
}
