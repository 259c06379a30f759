//! Redis-style glob patterns: `*`, `?`, `[a-z]`, `[^a]`, and a backslash that escapes the next
//! byte.

/// Returns whether `text` matches `pattern`.
///
/// On a mismatch, only the most recent `*` backtracks, by consuming one more byte. Earlier stars
/// are never revisited, so the running time is at most proportional to the pattern's length times
/// the text's.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let (mut pattern, mut text) = (pattern, text);
    let mut after_star = None;
    loop {
        if let Some((b'*', rest)) = pattern.split_first() {
            pattern = rest;
            after_star = Some((rest, text));
            continue;
        }
        match (
            match_element(pattern, text.first().copied()),
            text.split_first(),
        ) {
            (Some(rest), Some((_, text_rest))) => (pattern, text) = (rest, text_rest),
            (None, None) if pattern.is_empty() => return true,
            (_, None) => return false,
            (None, Some(_)) => {
                let Some((retry_pattern, retry_text)) = after_star else {
                    return false;
                };
                let retry_text = retry_text.get(1..).unwrap_or_default();
                after_star = Some((retry_pattern, retry_text));
                (pattern, text) = (retry_pattern, retry_text);
            }
        }
    }
}

/// Returns the literal prefix that every text matching `pattern` starts with.
pub fn literal_prefix(pattern: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::new();
    let mut rest = pattern;
    while let Some((byte, after)) = rest.split_first() {
        rest = match (byte, after.split_first()) {
            (b'*' | b'?' | b'[', _) => return prefix,
            (b'\\', Some((byte, after))) => {
                prefix.push(*byte);
                after
            }
            _ => {
                prefix.push(*byte);
                after
            }
        };
    }
    prefix
}

/// Matches `byte` against the first element of `pattern`, and returns the rest of the pattern on
/// success.
fn match_element(pattern: &[u8], byte: Option<u8>) -> Option<&[u8]> {
    let byte = byte?;
    let (first, rest) = pattern.split_first()?;
    match (first, rest.split_first()) {
        (b'?', _) => Some(rest),
        (b'[', _) => {
            let (is_match, rest) = match_class(rest, byte);
            is_match.then_some(rest)
        }
        (b'\\', Some((escaped, rest))) => (*escaped == byte).then_some(rest),
        _ => (*first == byte).then_some(rest),
    }
}

/// Matches `byte` against a character class, and returns the result and the pattern after the
/// class. An unterminated class extends to the end of the pattern.
fn match_class(mut rest: &[u8], byte: u8) -> (bool, &[u8]) {
    let is_negated = rest.first() == Some(&b'^');
    if is_negated {
        rest = rest.get(1..).unwrap_or_default();
    }
    let mut is_match = false;
    loop {
        rest = match rest {
            [] => break,
            [b']', after @ ..] => {
                rest = after;
                break;
            }
            [b'\\', escaped, after @ ..] => {
                is_match |= *escaped == byte;
                after
            }
            [from, b'-', to, after @ ..] => {
                is_match |= (*from.min(to)..=*from.max(to)).contains(&byte);
                after
            }
            [literal, after @ ..] => {
                is_match |= *literal == byte;
                after
            }
        };
    }
    (is_match != is_negated, rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_redis() {
        let cases = [
            ("*", "", true),
            ("", "", true),
            ("", "a", false),
            ("a*c", "abbc", true),
            ("a*c", "abcb", false),
            ("*ab*ab", "aabab", true),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h[ae]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            ("h[\\-]llo", "h-llo", true),
            ("a\\*", "a*", true),
            ("a\\*", "ab", false),
            ("a[b", "ab", true),
            ("a\\", "a\\", true),
        ];
        for (pattern, text, expected) in cases {
            let found = matches(pattern.as_bytes(), text.as_bytes());
            assert_eq!(found, expected, "{pattern} {text}");
        }
    }

    #[test]
    fn many_stars_do_not_cause_exponential_backtracking() {
        let pattern = "*a".repeat(2_000);
        assert!(!matches(format!("{pattern}b").as_bytes(), &[b'a'; 4_000]));
    }

    #[test]
    fn literal_prefix_ends_at_the_first_unescaped_wildcard() {
        assert_eq!(literal_prefix(b"user:*"), b"user:");
        assert_eq!(literal_prefix(b"a\\*b?c"), b"a*b");
        assert_eq!(literal_prefix(b"plain"), b"plain");
    }
}
