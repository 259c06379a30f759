//! Encodes byte strings for the console's page, and decodes the fields of its requests.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Value, json};
use tonic::Status;

/// Returns a JSON preview of at most `bytes_max` leading bytes: as text if they are valid UTF-8,
/// otherwise as base64. The preview also has the full length, and whether it is truncated.
pub(super) fn preview(bytes: &[u8], bytes_max: usize) -> Value {
    let mut end = bytes.len().min(bytes_max);
    while end < bytes.len()
        && end + 3 > bytes_max.max(3)
        && bytes.get(end).is_some_and(|byte| byte & 0xc0 == 0x80)
    {
        end -= 1;
    }
    let head = bytes.get(..end).unwrap_or_default();
    let text = std::str::from_utf8(head).ok();
    json!({
        "text": text,
        "base64": text.is_none().then(|| STANDARD.encode(head)),
        "bytes": bytes.len(),
        "cut": end < bytes.len(),
    })
}

/// Encodes all of `bytes` as base64, so that the page can send them back unchanged.
pub(super) fn to_base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

pub(super) fn bytes_field(params: &Value, name: &str) -> Result<Bytes, Status> {
    let text = params[name].as_str().unwrap_or_default();
    let decoded = STANDARD.decode(text);
    let invalid =
        |_| Status::invalid_argument(format!("the request field `{name}` is not valid base64"));
    decoded.map(Bytes::from).map_err(invalid)
}

pub(super) fn string_field(params: &Value, name: &str) -> String {
    params[name].as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preview_truncates_at_char_boundary_and_encodes_binary_as_base64() {
        let long = format!("x{}", "ä".repeat(64));
        let value = preview(long.as_bytes(), 64);
        assert_eq!(
            (&value["cut"], &value["bytes"]),
            (&true.into(), &long.len().into())
        );
        assert!(value["text"].as_str().unwrap().ends_with('ä'));
        let value = preview(&[0xff, 0], 64);
        assert_eq!(
            (&value["text"], &value["base64"]),
            (&Value::Null, &"/wA=".into())
        );
    }
}
