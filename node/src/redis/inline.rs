//! Parses inline commands, the form that a person types: one line of arguments that are separated
//! by whitespace and may be quoted.

use bytes::Bytes;

/// Splits a line into arguments. Returns `None` if a quote is not closed, or if a closing quote is
/// followed by anything other than whitespace.
pub(super) fn words(line: &[u8]) -> Option<Vec<Bytes>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while let Some((first, after)) = rest.split_first() {
        let (word, left) = match first {
            b'"' => quoted(after, b'"')?,
            b'\'' => quoted(after, b'\'')?,
            _ => plain(rest)?,
        };
        if left.first().is_some_and(|next| !next.is_ascii_whitespace()) {
            return None;
        }
        words.push(word.into());
        rest = left.trim_ascii_start();
    }
    Some(words)
}

fn plain(rest: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let end = rest.iter().position(u8::is_ascii_whitespace);
    let (word, left) = rest.split_at(end.unwrap_or(rest.len()));
    let has_quotes = word.iter().any(|byte| matches!(byte, b'"' | b'\''));
    (!has_quotes).then(|| (word.to_vec(), left))
}

fn quoted(mut rest: &[u8], quote: u8) -> Option<(Vec<u8>, &[u8])> {
    let mut word = Vec::new();
    loop {
        let (byte, after) = rest.split_first()?;
        rest = after;
        if *byte == quote {
            return Some((word, rest));
        }
        if *byte != b'\\' {
            word.push(*byte);
            continue;
        }
        let (escaped, after) = escape(rest, quote)?;
        word.push(escaped);
        rest = after;
    }
}

/// Decodes the escape sequence after a backslash, and returns its byte and the remaining input. In
/// single quotes, a backslash escapes only the quote.
fn escape(rest: &[u8], quote: u8) -> Option<(u8, &[u8])> {
    let (byte, after) = rest.split_first()?;
    if quote == b'\'' {
        return Some(match byte {
            b'\'' => (b'\'', after),
            _ => (b'\\', rest),
        });
    }
    if *byte == b'x'
        && let Some((digits, after)) = after.split_first_chunk::<2>()
        && let Some(byte) = hexadecimal(*digits)
    {
        return Some((byte, after));
    }
    let byte = match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        other => *other,
    };
    Some((byte, after))
}

fn hexadecimal(digits: [u8; 2]) -> Option<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    u8::try_from(digit(digits[0])? * 16 + digit(digits[1])?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_read_as_people_quote_them() {
        let line = br#" set  "a b\x41\n\"" 'it\'s \n' x\y "#;
        let expected: [&[u8]; 4] = [b"set", b"a bA\n\"", b"it's \\n", b"x\\y"];
        assert_eq!(words(line).unwrap(), expected);
        assert_eq!(words(b" \r").unwrap(), Vec::<Bytes>::new());
    }

    #[test]
    fn open_quotes_are_no_words() {
        for line in ["\"a", "'a", "\"a\"b", "a\"b\"", "\"a\\", "\"\\x4"] {
            assert_eq!(words(line.as_bytes()), None, "{line}");
        }
    }
}
