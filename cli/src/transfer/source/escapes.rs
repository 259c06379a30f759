//! Backslash escapes in TSV files.
//!
//! In files from `kv export`, `\t`, `\n`, `\r` and `\\` are escape sequences for single characters.
//! In files from other programs, they are literal text.

/// Classifies the backslashes in a text as possible escape sequences or literal characters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BackslashUsage {
    #[default]
    None,
    /// Every backslash starts a valid escape sequence, as in `CORP\nora`, so both interpretations
    /// are possible.
    Ambiguous,
    /// Like `Ambiguous`, but there is a `\0`, which only MySQL writes as an escape sequence.
    EscapedNul,
    /// At least one backslash does not start a valid escape sequence, so all of them are literal.
    Literal,
    /// A field is exactly `\N`, which database exports write for null. Other backslashes in such a
    /// file may start escape sequences.
    Null,
}

impl BackslashUsage {
    pub(super) fn classify(text: &[u8]) -> Self {
        if text == b"\\N" {
            return Self::Null;
        }
        let mut usage = Self::None;
        let mut rest = text.iter();
        while rest.any(|byte| *byte == b'\\') {
            usage = usage.max(match rest.next().copied().and_then(decode_escape) {
                Some(0) => Self::EscapedNul,
                Some(_) => Self::Ambiguous,
                None => return Self::Literal,
            });
        }
        usage
    }

    /// Classifies a CSV field by the escapes of `SELECT INTO OUTFILE`. An escaped delimiter ends the field.
    pub(super) fn classify_mysql_csv(text: &[u8]) -> Self {
        let (mut usage, mut rest) = (Self::None, text.iter());
        while text != b"\\N" && rest.any(|byte| *byte == b'\\') {
            if rest
                .next()
                .is_some_and(|byte| !b"\\\"0,;\r\n".contains(byte))
            {
                return Self::Literal;
            }
            usage = Self::Ambiguous;
        }
        usage
    }
}

/// Returns the character that a backslash followed by `letter` represents, or `None` if that is not
/// an escape sequence.
const fn decode_escape(letter: u8) -> Option<u8> {
    match letter {
        b't' => Some(b'\t'),
        b'n' => Some(b'\n'),
        b'r' => Some(b'\r'),
        b'0' => Some(0),
        b'\\' => Some(b'\\'),
        _ => None,
    }
}

/// Decodes the escape sequences in a TSV field, reversing the escaping of `kv export`. `\f` is
/// accepted only if `is_export` is true.
pub(super) fn unescape(field: &[u8], is_export: bool) -> Result<Vec<u8>, String> {
    let mut decoded = Vec::with_capacity(field.len());
    let mut rest = field.iter().copied();
    while let Some(byte) = rest.next() {
        if byte != b'\\' {
            decoded.push(byte);
            continue;
        }
        let escaped = rest.next().and_then(|letter| match letter {
            b'f' if is_export => Some(b'\x0c'),
            letter => decode_escape(letter),
        });
        decoded.push(escaped.ok_or("a backslash is not followed by t, n, r, 0 or another backslash; use --escapes no to treat \
            backslashes as ordinary characters")?);
    }
    Ok(decoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backslashes_are_literal_if_any_is_not_a_valid_escape() {
        for (text, usage) in [
            ("plain", BackslashUsage::None),
            ("CORP\\nora", BackslashUsage::Ambiguous),
            ("\\\\nas\\team", BackslashUsage::Ambiguous),
            ("C:\\temp\\Users", BackslashUsage::Literal),
            ("tail\\", BackslashUsage::Literal),
            ("\\N", BackslashUsage::Null),
        ] {
            assert_eq!(BackslashUsage::classify(text.as_bytes()), usage, "{text}");
        }
    }

    #[test]
    fn valid_escapes_are_decoded_and_others_are_rejected() {
        assert_eq!(unescape(b"1\\n2\\\\\\t", false).unwrap(), b"1\n2\\\t");
        assert_eq!(unescape(b"\\f", true).unwrap(), b"\x0c");
        for field in [b"v\\".as_slice(), b"v\\x", b"C:\\files"] {
            assert!(unescape(field, false).is_err());
        }
    }
}
