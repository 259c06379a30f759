//! Converts a JSON object in an import file into a map value, which has named fields like a Redis
//! hash.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde_json::value::RawValue;

use super::ambiguous_format::Ambiguity;

/// Parses a JSON object into field names and values. Numbers are kept exactly as written.
pub(super) fn parse_fields(
    json: &str,
    is_base64: bool,
) -> Result<BTreeMap<Bytes, Bytes>, Ambiguity> {
    let members: Option<BTreeMap<String, &RawValue>> = serde_json::from_str(json).ok();
    let members = members.filter(|members| !members.is_empty());
    let members = members
        .ok_or("the record is a map, so its value must be a JSON object with at least one field")?;
    let field = |(name, value): (String, &RawValue)| {
        let value = field_text(&name, value.get())?;
        Ok((
            decode_bytes(name, is_base64)?,
            decode_bytes(value, is_base64)?,
        ))
    };
    members.into_iter().map(field).collect()
}

fn field_text(name: &str, json: &str) -> Result<String, String> {
    match json.as_bytes().first() {
        Some(b'"') => serde_json::from_str(json)
            .map_err(|error| format!("a map field contains an invalid JSON string: {error}")),
        Some(b'{' | b'[' | b'n') => Err(format!(
            "map field {name:?} is an object, an array or null, not a string; use --json-values to store the whole map as JSON text"
        )),
        Some(_) | None => Ok(json.to_owned()),
    }
}

fn decode_bytes(text: String, is_base64: bool) -> Result<Bytes, String> {
    if !is_base64 {
        return Ok(text.into());
    }
    let decoded = BASE64.decode(text).map(Bytes::from);
    decoded
        .map_err(|error| format!("the name or value of a map field is not valid base64 ({error})"))
}
