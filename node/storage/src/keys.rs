//! Key conventions shared by all engines: the end of a prefix range, and the first byte that marks
//! short-lived keys, such as those of the Raft log.

/// Keys whose first byte is at least this value belong to the log column family. These keys, such
/// as those of the Raft log, are written once, rarely read and soon deleted.
pub const LOG_FAMILY_FIRST: u8 = 0x80;

/// The length of the all-`0xff` key that serves as the upper bound of an open-ended range. No
/// stored key begins with this many `0xff` bytes.
const OPEN_END_LEN: usize = 16;

/// A range of keys. The start is inclusive and the end is exclusive.
pub type KeyRange = (Vec<u8>, Vec<u8>);

/// Returns the exclusive upper bound of the keys that begin with `prefix`, so that
/// `[prefix, prefix_end(prefix))` contains exactly those keys.
///
/// A prefix that is empty or consists only of `0xff` bytes has no successor. The result is then
/// sixteen `0xff` bytes, which sorts after every key in use: a key begins with its kind, and no
/// kind is `0xff`.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            return end;
        }
    }
    vec![0xff; OPEN_END_LEN]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_is_the_next_prefix_of_equal_or_shorter_length() {
        assert_eq!(prefix_end(b"ab"), b"ac");
        assert_eq!(prefix_end(&[1, 0xff]), [2]);
        assert_eq!(prefix_end(&[0]), [1]);
    }

    #[test]
    fn prefix_without_successor_ends_above_every_key_in_use() {
        assert_eq!(prefix_end(&[]), [0xff; OPEN_END_LEN]);
        assert_eq!(prefix_end(&[0xff, 0xff]), [0xff; OPEN_END_LEN]);
    }
}
