//! An object of a file as the fields of a map.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde_json::value::RawValue;

use super::doubt::Doubt;

/// Names and values; numbers are kept as they are spelled.
pub(super) fn fields(json: &str, is_base64: bool) -> Result<BTreeMap<Bytes, Bytes>, Doubt> {
    let members: Option<BTreeMap<String, &RawValue>> = serde_json::from_str(json).ok();
    let members = members.filter(|members| !members.is_empty());
    let members = members.ok_or("a map is an object with a field at least")?;
    let field = |(name, value): (String, &RawValue)| {
        let value = text(&name, value.get());
        let value = value.map_err(|why| Doubt::new(why).or(&["--json-values"]))?;
        Ok((bytes(name, is_base64)?, bytes(value, is_base64)?))
    };
    members.into_iter().map(field).collect()
}

fn text(name: &str, json: &str) -> Result<String, String> {
    match json.as_bytes().first() {
        Some(b'"') => {
            serde_json::from_str(json).map_err(|error| format!("a text in it is broken: {error}"))
        }
        Some(b'{' | b'[' | b'n') => Err(format!(
            "its field {name:?} is no text: --json-values stores the whole object as JSON"
        )),
        Some(_) | None => Ok(json.to_owned()),
    }
}

fn bytes(text: String, is_base64: bool) -> Result<Bytes, String> {
    if !is_base64 {
        return Ok(text.into());
    }
    let decoded = BASE64.decode(text).map(Bytes::from);
    decoded.map_err(|error| format!("a field of it is no base64 ({error})"))
}
