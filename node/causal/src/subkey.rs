//! Subkeys: components of a key, such as map fields, that are stored as separate records.
//!
//! Each subkey has its own sibling set, under a reserved name that clients cannot use as a key.
//! Replication, anti-entropy, mirroring, the renaming of writer ids and garbage collection
//! therefore treat a subkey like any other key, and writing one subkey does not affect the others.
//!
//! ```text
//! name   ff ff "meridian/parts" ff, key length (u16 BE), key, kind
//! kind   00         the key's expiry
//!        00, id     a clear, which deletes many members at once
//!        01, name   a map field
//! ```
//!
//! The members of sets, sorted sets and lists are [fields with reserved names](crate::CollectionKind).
//!
//! Invariant: the subkeys of one key are adjacent in key order, with the expiry and the clears first. All subkeys
//! of a shard are also adjacent.

use az::SaturatingAs;
use bytes::Bytes;

/// The reserved prefix of the names of all subkeys (the separate records that store a map's fields
/// and expiry).
pub const SUBKEY_PREFIX: &[u8] = b"\xff\xffmeridian/parts\xff";

/// The exclusive upper bound of the names of all subkeys.
pub const SUBKEY_RANGE_END: &[u8] = b"\xff\xffmeridian/partt";

const EXPIRY: u8 = 0;
const FIELD: u8 = 1;

/// The number of bytes that the stored name of a map field needs in addition to the map's key and
/// the field's own name.
pub const SUBKEY_OVERHEAD_BYTES: usize = SUBKEY_PREFIX.len() + size_of::<u16>() + 1;

/// Identifies which separately stored component of a key a record holds: the key's expiry, or one
/// map field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubkeyKind<'a> {
    /// The expiry of the entire key.
    Expiry,
    /// A [`Clear`](crate::Clear), with an id that is not empty.
    Clear(&'a [u8]),
    /// A field of a map.
    Field(&'a [u8]),
}

/// A reference to one component of a key: its expiry or a map field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subkey<'a> {
    /// The key, as clients see it, that this component belongs to.
    pub key: &'a [u8],
    /// Which component of the key this is: its expiry, or a map field.
    pub kind: SubkeyKind<'a>,
}

impl<'a> Subkey<'a> {
    /// Parses a subkey name. Returns `None` if `name` is an ordinary key.
    pub fn parse(name: &'a [u8]) -> Option<Self> {
        let (length, rest) = name.strip_prefix(SUBKEY_PREFIX)?.split_first_chunk()?;
        let (key, kind) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
        let kind = match kind.split_first()? {
            (&EXPIRY, []) => SubkeyKind::Expiry,
            (&EXPIRY, id) => SubkeyKind::Clear(id),
            (&FIELD, field) => SubkeyKind::Field(field),
            _ => return None,
        };
        Some(Self { key, kind })
    }

    /// Returns the name under which the subkey is stored.
    pub fn name(self) -> Bytes {
        let mut name = subkey_prefix(self.key);
        match self.kind {
            SubkeyKind::Expiry => name.push(EXPIRY),
            SubkeyKind::Clear(id) => {
                name.push(EXPIRY);
                name.extend_from_slice(id);
            }
            SubkeyKind::Field(field) => {
                name.push(FIELD);
                name.extend_from_slice(field);
            }
        }
        name.into()
    }
}

/// Returns the prefix shared by the names of all records that store the map fields and the expiry
/// of `key`.
pub fn subkey_prefix(key: &[u8]) -> Vec<u8> {
    assert!(
        key.len() < usize::from(u16::MAX),
        "key length exceeds the limit"
    );
    let length = key.len().saturating_as::<u16>();
    [SUBKEY_PREFIX, &length.to_be_bytes(), key].concat()
}

/// Returns the key, as clients see it, that the record `name` belongs to. This is `name` itself
/// unless the record stores a map's field or expiry.
pub fn parent_key(name: &[u8]) -> &[u8] {
    Subkey::parse(name).map_or(name, |subkey| subkey.key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subkey_name_round_trips_for_arbitrary_bytes() {
        let kinds = [
            SubkeyKind::Expiry,
            SubkeyKind::Field(b""),
            SubkeyKind::Field(b"\x00\x01"),
        ];
        for key in [&b"k"[..], b"k\x00", b"\x01", SUBKEY_RANGE_END] {
            for kind in kinds {
                let name = Subkey { key, kind }.name();
                assert_eq!(Subkey::parse(&name), Some(Subkey { key, kind }));
                assert!((SUBKEY_PREFIX..SUBKEY_RANGE_END).contains(&&name[..]));
            }
        }
    }

    #[test]
    fn subkeys_of_a_longer_key_do_not_match_the_prefix_of_a_shorter_key() {
        let (key, kind) = (&b"k\x01"[..], SubkeyKind::Expiry);
        assert!(
            !Subkey { key, kind }
                .name()
                .starts_with(&subkey_prefix(b"k"))
        );
    }

    #[test]
    fn truncated_name_or_unknown_kind_is_not_a_subkey() {
        let prefix = subkey_prefix(b"k");
        let unknown = [&prefix[..], &[2]].concat();
        for name in [&b"k"[..], SUBKEY_PREFIX, &prefix, &unknown] {
            assert_eq!(parent_key(name), name);
        }
    }
}
