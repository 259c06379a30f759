//! Parts of a key: each has a sibling set of its own, under a name that no client may give to a key.
//!
//! So a part is replicated, compared, mirrored, renamed and collected as any key is, and whoever writes one touches no other.
//!
//! ```text
//! name     ff ff "meridian/parts" ff, length of the key u16 BE, the key, the label
//! label    00: when the key ends.  01, name: a field.  Members of sets, and what else has parts, take the next numbers
//! ```
//!
//! Invariant: the parts of one key are adjacent, its end first; all parts of a shard are, too.

use bytes::Bytes;

/// How the name of every part begins.
pub const PARTS_FROM: &[u8] = b"\xff\xffmeridian/parts\xff";

/// The first name behind them all.
pub const PARTS_TO: &[u8] = b"\xff\xffmeridian/partt";

const END: u8 = 0;
const FIELD: u8 = 1;

/// Bytes of a part's name beside its key and its field.
pub const PART_NAME_BYTES: usize = PARTS_FROM.len() + size_of::<u16>() + 1;

/// What a part is of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Label<'a> {
    /// When all of it ends.
    End,
    /// A field of a map.
    Field(&'a [u8]),
}

/// One part of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part<'a> {
    /// The key.
    pub key: &'a [u8],
    /// Which part.
    pub label: Label<'a>,
}

impl<'a> Part<'a> {
    /// The part of this name; none for a key.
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

    /// Its name.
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

/// How the names of all parts of a key begin.
pub fn parts_of(key: &[u8]) -> Vec<u8> {
    assert!(
        key.len() < usize::from(u16::MAX),
        "key length exceeds the limit"
    );
    let length = u16::try_from(key.len()).unwrap_or(u16::MAX);
    [PARTS_FROM, &length.to_be_bytes(), key].concat()
}

/// The key that a name is, or is of.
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
