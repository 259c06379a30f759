//! Backslash escapes in TSV files.
//!
//! In files from `kv export`, `\t`, `\n`, `\r` and `\\` are escape sequences for single characters.
//! In files from other programs, they are literal text.

/// Classifies the backslashes in a text as possible escape sequences or literal characters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Backslashes {
    #[default]
    None,
    /// Every backslash starts a valid escape sequence, as in `CORP\nora`, so both interpretations
    /// are possible.
    Either,
    /// At least one backslash does not start a valid escape sequence, so all of them are literal.
    Letters,
    /// A field is `\N`, which databases write for null. Other backslashes in such a file may be
    /// escapes.
    Null,
}

impl Backslashes {
    pub(super) fn of(text: &[u8]) -> Self {
        if text == b"\\N" {
            return Self::Null;
        }
        let mut found = Self::None;
        let mut rest = text.iter();
        while rest.any(|byte| *byte == b'\\') {
            found = Self::Either;
            if rest.next().copied().and_then(character).is_none() {
                return Self::Letters;
            }
        }
        found
    }
}

/// Returns the character that a backslash followed by `letter` represents, or `None` if that is not
/// an escape sequence.
const fn character(letter: u8) -> Option<u8> {
    match letter {
        b't' => Some(b'\t'),
        b'n' => Some(b'\n'),
        b'r' => Some(b'\r'),
        b'\\' => Some(b'\\'),
        _ => None,
    }
}

/// Decodes the escape sequences in a TSV field, reversing the escaping of `kv export`. `\f` is
/// accepted only if `is_export` is true.
pub(super) fn unescape(field: &[u8], is_export: bool) -> Result<Vec<u8>, String> {
    let mut plain = Vec::with_capacity(field.len());
    let mut rest = field.iter().copied();
    while let Some(byte) = rest.next() {
        if byte != b'\\' {
            plain.push(byte);
            continue;
        }
        let escaped = rest.next().and_then(|letter| match letter {
            b'f' if is_export => Some(b'\x0c'),
            letter => character(letter),
        });
        plain.push(escaped.ok_or("a backslash is not followed by t, n, r or another backslash; use --escapes no to treat \
            backslashes as ordinary characters")?);
    }
    Ok(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backslashes_are_letters_once_one_begins_nothing() {
        for (text, found) in [
            ("plain", Backslashes::None),
            ("CORP\\nora", Backslashes::Either),
            ("\\\\nas\\team", Backslashes::Either),
            ("C:\\temp\\Users", Backslashes::Letters),
            ("tail\\", Backslashes::Letters),
            ("\\N", Backslashes::Null),
        ] {
            assert_eq!(Backslashes::of(text.as_bytes()), found, "{text}");
        }
    }

    #[test]
    fn escapes_stand_for_single_characters_and_nothing_else_is_one() {
        assert_eq!(unescape(b"1\\n2\\\\\\t", false).unwrap(), b"1\n2\\\t");
        assert_eq!(unescape(b"\\f", true).unwrap(), b"\x0c");
        for field in [b"v\\".as_slice(), b"v\\x", b"C:\\files"] {
            assert!(unescape(field, false).is_err());
        }
    }
}
