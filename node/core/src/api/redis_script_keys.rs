//! The keys under which nodes below feature level 11 store Redis scripts. They are not user data,
//! so scans and watches omit them.

use meridian_storage::prefix_end;

/// The prefix of the keys that store Redis scripts. The SHA-1 of the script follows, in
/// hexadecimal.
pub const PREFIX: &[u8] = b"\0redis script ";

/// The length of a SHA-1 in hexadecimal.
const SHA1_HEX_LEN: usize = 40;

/// Returns whether a key stores a Redis script.
pub fn is_script_key(key: &[u8]) -> bool {
    key.strip_prefix(PREFIX)
        .is_some_and(|name| name.len() == SHA1_HEX_LEN)
}

/// Returns whether a scan of `[from, to)` omits `key`.
///
/// Only a scan of the script prefix itself returns scripts. A node uses such a scan to migrate
/// them.
pub(crate) fn is_hidden(key: &[u8], from: &[u8], to: Option<&[u8]>) -> bool {
    let is_prefix_scan = || from >= PREFIX && to.is_some_and(|to| *to <= *prefix_end(PREFIX));
    is_script_key(key) && !is_prefix_scan()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_scan_of_the_prefix_returns_scripts() {
        let key = [PREFIX, &[b'a'; SHA1_HEX_LEN]].concat();
        assert!(is_hidden(&key, b"", None) && is_hidden(&key, PREFIX, None));
        assert!(is_hidden(&key, b"\0", Some(b"\x01")));
        assert!(!is_hidden(&key, PREFIX, Some(&prefix_end(PREFIX))));
    }

    #[test]
    fn user_key_with_the_same_prefix_is_not_hidden() {
        assert!(!is_hidden(b"\0redis script mine", b"", None));
    }
}
