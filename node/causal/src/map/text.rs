//! Formats a map as JSON text, for clients that support only plain values.
//!
//! A value that is not valid UTF-8 is written as `{"hex":"ff00"}`, which cannot be confused with
//! any other value. In a field name, an invalid byte is written as `\xff`.

use std::fmt::Write as _;

use bytes::Bytes;

use super::Field;

pub(super) fn json(fields: &[Field]) -> Bytes {
    let mut text = String::from("{");
    for (place, field) in fields.iter().enumerate() {
        if place > 0 {
            text.push(',');
        }
        string(&field.name, &mut text);
        text.push(':');
        value(&field.value, &mut text);
    }
    text.push('}');
    text.into()
}

fn value(bytes: &[u8], text: &mut String) {
    if std::str::from_utf8(bytes).is_ok() {
        return string(bytes, text);
    }
    text.push_str("{\"hex\":\"");
    for byte in bytes {
        hex("", *byte, text);
    }
    text.push_str("\"}");
}

fn string(bytes: &[u8], text: &mut String) {
    text.push('"');
    for chunk in bytes.utf8_chunks() {
        chunk.valid().chars().for_each(|one| character(one, text));
        let invalid = chunk.invalid().iter();
        invalid.for_each(|byte| hex("\\\\x", *byte, text));
    }
    text.push('"');
}

fn character(one: char, text: &mut String) {
    match u8::try_from(one) {
        Ok(b'"' | b'\\') => text.extend(['\\', one]),
        Ok(b'\n') => text.push_str("\\n"),
        Ok(control @ ..b' ') => hex("\\u00", control, text),
        Ok(_) | Err(_) => text.push(one),
    }
}

fn hex(before: &str, byte: u8, text: &mut String) {
    // Writing to a `String` cannot fail.
    let _written = write!(text, "{before}{byte:02x}");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Dot, Hlc, Incarnation};

    fn text_of(fields: &[(&'static [u8], &'static [u8])]) -> Bytes {
        let field = |(name, value): &(&'static [u8], &'static [u8])| Field {
            name: Bytes::from_static(name),
            written_at: Hlc(1),
            dot: Dot::new(Incarnation::from_raw(1), 1),
            value: Bytes::from_static(value),
            is_count: false,
        };
        json(&fields.iter().map(field).collect::<Vec<_>>())
    }

    #[test]
    fn texts_are_strings_with_what_json_escapes() {
        let text = text_of(&[(b"", b"1"), ("é".as_bytes(), b"\"\\\n\x01")]);
        assert_eq!(text, r#"{"":"1","é":"\"\\\n\u0001"}"#);
    }

    #[test]
    fn bytes_that_are_no_text_are_shown_in_hex() {
        let text = text_of(&[(b"a\xff", b"\xac\xed\x00")]);
        assert_eq!(text, r#"{"a\\xff":{"hex":"aced00"}}"#);
    }
}
