//! The keys under which nodes below feature level 11 store Redis scripts. They are not user data,
//! so scans and watches omit them.

use meridian_storage::prefix_end;

/// The prefix of these keys. The SHA-1 of the script follows, in hexadecimal.
pub const PREFIX: &[u8] = b"\0redis script ";

/// The length of a SHA-1 in hexadecimal.
const NAME_BYTES: usize = 40;

/// Returns whether a key stores a script.
pub fn is_script_key(key: &[u8]) -> bool {
    key.strip_prefix(PREFIX)
        .is_some_and(|name| name.len() == NAME_BYTES)
}

/// Returns whether a scan of `[from, to)` omits `key`.
///
/// Only a scan of the script prefix itself returns scripts. A node uses such a scan to migrate
/// them.
pub(crate) fn is_hidden(key: &[u8], from: &[u8], to: Option<&[u8]>) -> bool {
    let is_of_prefix = || from >= PREFIX && to.is_some_and(|to| *to <= *prefix_end(PREFIX));
    is_script_key(key) && !is_of_prefix()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_scan_of_the_prefix_returns_scripts() {
        let key = [PREFIX, &[b'a'; NAME_BYTES]].concat();
        assert!(is_hidden(&key, b"", None) && is_hidden(&key, PREFIX, None));
        assert!(is_hidden(&key, b"\0", Some(b"\x01")));
        assert!(!is_hidden(&key, PREFIX, Some(&prefix_end(PREFIX))));
    }

    #[test]
    fn a_user_key_with_the_same_prefix_is_not_hidden() {
        assert!(!is_hidden(b"\0redis script mine", b"", None));
    }
}
