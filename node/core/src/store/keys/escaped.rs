//! An encoding of user keys that keeps their order when more bytes follow them in a storage key.

/// The byte that follows `00` to encode a zero byte of the user key.
const ESCAPED_ZERO: u8 = 0xff;

/// The byte that follows `00` to terminate the user key.
const KEY_TERMINATOR: u8 = 0x01;

/// The size of the bytes that end an escaped key.
pub(super) const TERMINATOR_BYTES: usize = 2;

pub(crate) fn append(store_key: &mut Vec<u8>, user_key: &[u8]) {
    for byte in user_key {
        store_key.push(*byte);
        if *byte == 0 {
            store_key.push(ESCAPED_ZERO);
        }
    }
    store_key.extend_from_slice(&[0, KEY_TERMINATOR]);
}

/// Returns the user key at the start of `escaped` and the bytes after it, or `None` if it is malformed.
pub(super) fn split(escaped: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut user_key = Vec::with_capacity(escaped.len());
    let mut bytes = escaped.iter();
    loop {
        let byte = *bytes.next()?;
        match (byte, (byte == 0).then(|| bytes.next()).flatten()) {
            (0, Some(&ESCAPED_ZERO)) => user_key.push(0),
            (0, Some(&KEY_TERMINATOR)) => return Some((user_key, bytes.as_slice())),
            (0, _) => return None,
            (byte, _) => user_key.push(byte),
        }
    }
}

/// Returns the bytes after the escaped key at the start of `escaped`, or `None` if it has no end.
pub(crate) fn skip(escaped: &[u8]) -> Option<&[u8]> {
    let mut pairs = escaped.windows(TERMINATOR_BYTES);
    let end = pairs.position(|pair| pair == [0, KEY_TERMINATOR])?;
    escaped.get(end + TERMINATOR_BYTES..)
}
