//! Limits the work of one uninterruptible step of `string.find`, `match`, `gmatch` and `gsub`.
//!
//! Luau checks for an interrupt only between match attempts. Within one attempt, a repeated
//! character class is compared with each byte of the text, and a plain search compares the pattern
//! at each position.

use mlua::{Lua, LuaString};

use crate::limits::REDIS_SCRIPT_MATCH_WORK_MAX;

/// How many times faster a plain substring search compares bytes than a match against a character
/// class does. Used to estimate the cost of a search.
const PLAIN_SPEEDUP: usize = 16;

/// The bytes that make `string.find` treat its argument as a pattern.
const SPECIALS: &[u8] = b"^$*+?.([%-";

/// Rejects a Lua string search if a single match attempt, which the time limit cannot interrupt,
/// could take too long.
pub(super) fn check_match_cost(
    _: &Lua,
    (text, pattern, is_find, is_plain): (LuaString, LuaString, bool, bool),
) -> mlua::Result<()> {
    let pattern = pattern.as_bytes();
    let is_plain = is_plain || (is_find && !pattern.iter().any(|byte| SPECIALS.contains(byte)));
    let work_per_byte = if is_plain {
        pattern.len() / PLAIN_SPEEDUP
    } else {
        longest_class(&pattern)
    };
    if text.as_bytes().len().saturating_mul(work_per_byte) > REDIS_SCRIPT_MATCH_WORK_MAX {
        return Err(mlua::Error::runtime(
            "the string and pattern are too long: matching them would exceed the script's work limit",
        ));
    }
    Ok(())
}

/// Returns the length of the longest character class `[…]` in a pattern. Escaped bytes and the two
/// delimiters of `%b` do not open or close a class.
fn longest_class(pattern: &[u8]) -> usize {
    let (mut longest, mut at) = (0, 0);
    while let Some(byte) = pattern.get(at) {
        let rest = pattern.get(at + 1..).unwrap_or_default();
        at += match (byte, rest.first()) {
            (b'%', Some(b'b')) => 4,
            (b'%', _) => 2,
            (b'[', _) => {
                let length = class_length(rest);
                longest = longest.max(length);
                length + 1
            }
            _ => 1,
        };
    }
    longest
}

/// Returns the length of a character class, excluding its `[` and including its `]`. The first
/// member of the class may itself be a `]`.
fn class_length(class: &[u8]) -> usize {
    let mut at = usize::from(class.first() == Some(&b'^'));
    while let Some(byte) = class.get(at) {
        at += 1 + usize::from(*byte == b'%');
        if class.get(at) == Some(&b']') {
            break;
        }
    }
    at + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_class_follows_lua_pattern_syntax() {
        for (pattern, length) in [
            ("abc%[.*", 0),
            ("[a][abcd]+", 5),
            ("[]abc]", 5),
            ("[^]abc]", 6),
            ("[a%]bc]", 6),
            ("%b[][ab]", 3),
            ("%b%%[ab]", 3),
        ] {
            assert_eq!(longest_class(pattern.as_bytes()), length, "{pattern}");
        }
    }

    #[test]
    fn unclosed_class_extends_to_the_end() {
        assert!(longest_class(b"[abc%") >= 4);
    }
}
