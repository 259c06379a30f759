//! Parses inline commands, the form that a person types: one line of arguments that are separated
//! by whitespace and may be quoted.

use bytes::Bytes;

/// Splits a line into arguments. Returns `None` if a quote is not closed, or if a closing quote is
/// followed by anything other than whitespace.
pub(crate) fn split_args(line: &[u8]) -> Option<Vec<Bytes>> {
    let mut args = Vec::new();
    let mut rest = line.trim_ascii_start();
    while let Some((first, after)) = rest.split_first() {
        let (arg, remaining) = match first {
            b'"' => parse_quoted(after, b'"')?,
            b'\'' => parse_quoted(after, b'\'')?,
            _ => parse_unquoted(rest)?,
        };
        if remaining
            .first()
            .is_some_and(|next| !next.is_ascii_whitespace())
        {
            return None;
        }
        args.push(arg.into());
        rest = remaining.trim_ascii_start();
    }
    Some(args)
}

fn parse_unquoted(rest: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let end = rest.iter().position(u8::is_ascii_whitespace);
    let (arg, remaining) = rest.split_at(end.unwrap_or(rest.len()));
    let has_quotes = arg.iter().any(|byte| matches!(byte, b'"' | b'\''));
    (!has_quotes).then(|| (arg.to_vec(), remaining))
}

fn parse_quoted(mut rest: &[u8], quote: u8) -> Option<(Vec<u8>, &[u8])> {
    let mut arg = Vec::new();
    loop {
        let (byte, after) = rest.split_first()?;
        rest = after;
        if *byte == quote {
            return Some((arg, rest));
        }
        if *byte != b'\\' {
            arg.push(*byte);
            continue;
        }
        let (escaped, after) = parse_escape(rest, quote)?;
        arg.push(escaped);
        rest = after;
    }
}

/// Decodes the escape sequence after a backslash, and returns its byte and the remaining input. In
/// single quotes, a backslash escapes only the quote.
fn parse_escape(rest: &[u8], quote: u8) -> Option<(u8, &[u8])> {
    let (byte, after) = rest.split_first()?;
    if quote == b'\'' {
        return Some(match byte {
            b'\'' => (b'\'', after),
            _ => (b'\\', rest),
        });
    }
    if *byte == b'x'
        && let Some((digits, after)) = after.split_first_chunk::<2>()
        && let Some(byte) = parse_hex_byte(*digits)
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

fn parse_hex_byte(digits: [u8; 2]) -> Option<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    u8::try_from(digit(digits[0])? * 16 + digit(digits[1])?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_escapes_are_parsed() {
        let line = br#" set  "a b\x41\n\"" 'it\'s \n' x\y "#;
        let expected: [&[u8]; 4] = [b"set", b"a bA\n\"", b"it's \\n", b"x\\y"];
        assert_eq!(split_args(line).unwrap(), expected);
        assert_eq!(split_args(b" \r").unwrap(), Vec::<Bytes>::new());
    }

    #[test]
    fn unbalanced_quotes_are_rejected() {
        for line in ["\"a", "'a", "\"a\"b", "a\"b\"", "\"a\\", "\"\\x4"] {
            assert_eq!(split_args(line.as_bytes()), None, "{line}");
        }
    }
}
