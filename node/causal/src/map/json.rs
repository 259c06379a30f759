//! Formats a map as JSON text, for clients that support only plain values.
//!
//! A value that is not valid UTF-8 is written as `{"hex":"ff00"}`, which cannot be confused with
//! any other value. In a field name, an invalid byte is written as `\xff`.

use std::fmt::Write as _;

use bytes::Bytes;

use super::{FieldVersion, Map};

pub(super) fn to_json(map: &Map) -> Bytes {
    map.kind()
        .map_or_else(|| fields_to_json(map.fields()), |_| members_to_json(map))
}

/// Formats a set or a list as an array, and a sorted set as an array of pairs of member and score.
fn members_to_json(map: &Map) -> Bytes {
    let mut text = String::from("[");
    for (index, member) in map.members().iter().enumerate() {
        if index > 0 {
            text.push(',');
        }
        let Some(score) = member.score.as_ref().map(|state| state.score().get()) else {
            push_value(&member.value, &mut text);
            continue;
        };
        text.push('[');
        push_value(&member.value, &mut text);
        let quote = if score.is_finite() { "" } else { "\"" };
        // Writing to a `String` cannot fail.
        let _written = write!(text, ",{quote}{score}{quote}]");
    }
    text.push(']');
    text.into()
}

fn fields_to_json(fields: &[FieldVersion]) -> Bytes {
    let mut text = String::from("{");
    for (index, field) in fields.iter().enumerate() {
        if index > 0 {
            text.push(',');
        }
        push_string(&field.name, &mut text);
        text.push(':');
        push_value(&field.value, &mut text);
    }
    text.push('}');
    text.into()
}

fn push_value(bytes: &[u8], text: &mut String) {
    if std::str::from_utf8(bytes).is_ok() {
        return push_string(bytes, text);
    }
    text.push_str("{\"hex\":\"");
    for byte in bytes {
        push_hex("", *byte, text);
    }
    text.push_str("\"}");
}

fn push_string(bytes: &[u8], text: &mut String) {
    text.push('"');
    for chunk in bytes.utf8_chunks() {
        chunk.valid().chars().for_each(|ch| push_char(ch, text));
        let invalid = chunk.invalid().iter();
        invalid.for_each(|byte| push_hex("\\\\x", *byte, text));
    }
    text.push('"');
}

fn push_char(ch: char, text: &mut String) {
    match u8::try_from(ch) {
        Ok(b'"' | b'\\') => text.extend(['\\', ch]),
        Ok(b'\n') => text.push_str("\\n"),
        Ok(control @ ..b' ') => push_hex("\\u00", control, text),
        Ok(_) | Err(_) => text.push(ch),
    }
}

fn push_hex(prefix: &str, byte: u8, text: &mut String) {
    // Writing to a `String` cannot fail.
    let _written = write!(text, "{prefix}{byte:02x}");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Dot, Hlc, Incarnation};

    fn format_fields(fields: &[(&'static [u8], &'static [u8])]) -> Bytes {
        let field = |(name, value): &(&'static [u8], &'static [u8])| FieldVersion {
            name: Bytes::from_static(name),
            written_at: Hlc(1),
            dot: Dot::new(Incarnation::from_raw(1), 1),
            value: Bytes::from_static(value),
            is_counter: false,
        };
        fields_to_json(&fields.iter().map(field).collect::<Vec<_>>())
    }

    #[test]
    fn utf8_is_written_as_escaped_json_strings() {
        let text = format_fields(&[(b"", b"1"), ("é".as_bytes(), b"\"\\\n\x01")]);
        assert_eq!(text, r#"{"":"1","é":"\"\\\n\u0001"}"#);
    }

    #[test]
    fn invalid_utf8_is_written_in_hex() {
        let text = format_fields(&[(b"a\xff", b"\xac\xed\x00")]);
        assert_eq!(text, r#"{"a\\xff":{"hex":"aced00"}}"#);
    }
}
