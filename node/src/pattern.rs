//! Redis-style glob patterns: `*`, `?`, `[a-z]`, `[^a]`, and a backslash that escapes the next
//! byte.

/// Returns whether `text` matches `pattern`.
///
/// On a mismatch, only the most recent `*` backtracks, by consuming one more byte. Earlier stars
/// are never revisited, so the running time is at most proportional to the pattern's length times
/// the text's.
pub(crate) fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let (mut pattern, mut text) = (pattern, text);
    let mut after_star = None;
    loop {
        if let Some((b'*', rest)) = pattern.split_first() {
            pattern = rest;
            after_star = Some((rest, text));
            continue;
        }
        match (step(pattern, text.first().copied()), text.split_first()) {
            (Some(rest), Some((_, left))) => (pattern, text) = (rest, left),
            (None, None) if pattern.is_empty() => return true,
            (_, None) => return false,
            (None, Some(_)) => {
                let Some((begin, taken)) = after_star else {
                    return false;
                };
                let taken = taken.get(1..).unwrap_or_default();
                after_star = Some((begin, taken));
                (pattern, text) = (begin, taken);
            }
        }
    }
}

/// Returns the literal prefix that every text matching `pattern` starts with.
pub(crate) fn prefix(pattern: &[u8]) -> Vec<u8> {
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
fn step(pattern: &[u8], byte: Option<u8>) -> Option<&[u8]> {
    let byte = byte?;
    let (first, rest) = pattern.split_first()?;
    match (first, rest.split_first()) {
        (b'?', _) => Some(rest),
        (b'[', _) => {
            let (holds, rest) = class(rest, byte);
            holds.then_some(rest)
        }
        (b'\\', Some((escaped, rest))) => (*escaped == byte).then_some(rest),
        _ => (*first == byte).then_some(rest),
    }
}

/// Matches `byte` against a character class, and returns the result and the pattern after the
/// class. An unterminated class extends to the end of the pattern.
fn class(mut rest: &[u8], byte: u8) -> (bool, &[u8]) {
    let is_negated = rest.first() == Some(&b'^');
    if is_negated {
        rest = rest.get(1..).unwrap_or_default();
    }
    let mut holds = false;
    loop {
        rest = match rest {
            [] => break,
            [b']', after @ ..] => {
                rest = after;
                break;
            }
            [b'\\', escaped, after @ ..] => {
                holds |= *escaped == byte;
                after
            }
            [from, b'-', to, after @ ..] => {
                holds |= (*from.min(to)..=*from.max(to)).contains(&byte);
                after
            }
            [one, after @ ..] => {
                holds |= *one == byte;
                after
            }
        };
    }
    (holds != is_negated, rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_means_what_it_does_in_redis() {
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
    fn many_stars_take_no_longer_than_one() {
        let pattern = "*a".repeat(2_000);
        assert!(!matches(format!("{pattern}b").as_bytes(), &[b'a'; 4_000]));
    }

    #[test]
    fn a_prefix_is_what_all_texts_have() {
        assert_eq!(prefix(b"user:*"), b"user:");
        assert_eq!(prefix(b"a\\*b?c"), b"a*b");
        assert_eq!(prefix(b"plain"), b"plain");
    }
}
