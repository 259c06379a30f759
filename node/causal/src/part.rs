//! Subkeys: components of a key, such as map fields, that are stored as separate records.
//!
//! Each subkey has its own sibling set, under a reserved name that clients cannot use as a key.
//! Replication, anti-entropy, mirroring, actor renaming and garbage collection therefore treat a
//! subkey like any other key, and writing one subkey does not affect the others.
//!
//! ```text
//! name   ff ff "meridian/parts" ff, key length (u16 BE), key, kind
//! kind   00         the key's expiry
//!        01, name   a map field
//! ```
//!
//! Set members and other types with subkeys would take the next kind numbers.
//!
//! Invariant: the subkeys of one key are adjacent in key order, with the expiry first. All subkeys
//! of a shard are also adjacent.

use bytes::Bytes;

/// The prefix of every subkey name.
pub const PARTS_FROM: &[u8] = b"\xff\xffmeridian/parts\xff";

/// The exclusive upper bound of all subkey names.
pub const PARTS_TO: &[u8] = b"\xff\xffmeridian/partt";

const END: u8 = 0;
const FIELD: u8 = 1;

/// The number of bytes in a subkey name in addition to its key and field name.
pub const PART_NAME_BYTES: usize = PARTS_FROM.len() + size_of::<u16>() + 1;

/// The component of a key that a subkey stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Label<'a> {
    /// The expiry of the entire key.
    End,
    /// A field of a map.
    Field(&'a [u8]),
}

/// A reference to one component of a key: its expiry or a map field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part<'a> {
    /// The parent key.
    pub key: &'a [u8],
    /// The component of the parent key.
    pub label: Label<'a>,
}

impl<'a> Part<'a> {
    /// Parses a subkey name. Returns `None` if `name` is an ordinary key.
    pub fn named(name: &'a [u8]) -> Option<Self> {
        let (length, rest) = name.strip_prefix(PARTS_FROM)?.split_first_chunk()?;
        let (key, label) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
        let label = match label.split_first()? {
            (&END, []) => Label::End,
            (&FIELD, field) => Label::Field(field),
            _ => return None,
        };
        Some(Self { key, label })
    }

    /// Returns the name under which the subkey is stored.
    pub fn name(self) -> Bytes {
        let mut name = parts_of(self.key);
        match self.label {
            Label::End => name.push(END),
            Label::Field(field) => {
                name.push(FIELD);
                name.extend_from_slice(field);
            }
        }
        name.into()
    }
}

/// Returns the prefix shared by the names of all subkeys of `key`.
pub fn parts_of(key: &[u8]) -> Vec<u8> {
    assert!(
        key.len() < usize::from(u16::MAX),
        "key length exceeds the limit"
    );
    let length = u16::try_from(key.len()).unwrap_or(u16::MAX);
    [PARTS_FROM, &length.to_be_bytes(), key].concat()
}

/// Returns the parent key if `name` is a subkey name, and `name` itself otherwise.
pub fn key_of(name: &[u8]) -> &[u8] {
    Part::named(name).map_or(name, |part| part.key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_tells_its_key_and_label_whatever_bytes_they_have() {
        let labels = [Label::End, Label::Field(b""), Label::Field(b"\x00\x01")];
        for key in [&b"k"[..], b"k\x00", b"\x01", PARTS_TO] {
            for label in labels {
                let name = Part { key, label }.name();
                assert_eq!(Part::named(&name), Some(Part { key, label }));
                assert!((PARTS_FROM..PARTS_TO).contains(&&name[..]));
            }
        }
    }

    #[test]
    fn parts_of_a_longer_key_are_not_among_those_of_a_shorter_one() {
        let (key, label) = (&b"k\x01"[..], Label::End);
        assert!(!Part { key, label }.name().starts_with(&parts_of(b"k")));
    }

    #[test]
    fn what_is_cut_short_or_of_an_unknown_kind_is_no_part() {
        let begun = parts_of(b"k");
        let unknown = [&begun[..], &[2]].concat();
        for name in [&b"k"[..], PARTS_FROM, &begun, &unknown] {
            assert_eq!(key_of(name), name);
        }
    }
}
