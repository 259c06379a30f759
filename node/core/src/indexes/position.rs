//! The positions of an index, by which its entries and the pages of its queries are sorted.
//!
//! ```text
//! position  the escaped hash tag if the index has tags, the term, the key
//! ```

use super::terms::{INVALID, VALID};
use crate::api::redis_script_keys::is_script_key;
use crate::catalog::indexes::IndexDefinition;
use crate::error::Error;
use crate::store::keys::escaped;

/// The parts of a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position<'a> {
    /// The escaped hash tag. It is empty in an index without tags.
    pub tag: &'a [u8],
    /// The term.
    pub term: &'a [u8],
    /// The key.
    pub key: &'a [u8],
}

impl<'a> Position<'a> {
    /// Splits a position of the index with this definition.
    pub fn parse(definition: &IndexDefinition, position: &'a [u8]) -> Result<Self, Error> {
        Self::split(definition, position).ok_or_else(|| Error::Corruption {
            detail: "an index has a malformed entry; drop the index, and create it again"
                .to_owned(),
        })
    }

    fn split(definition: &IndexDefinition, position: &'a [u8]) -> Option<Self> {
        let untagged = if definition.has_tags() {
            escaped::skip(position)?
        } else {
            position
        };
        let key = match untagged.split_first()? {
            (&INVALID, key) => key,
            (&VALID, values) => definition
                .fields()
                .iter()
                .try_fold(values, |rest, _| escaped::skip(rest))?,
            _ => return None,
        };

        let (tag, term) = (
            position.strip_suffix(untagged)?,
            untagged.strip_suffix(key)?,
        );
        Some(Self { tag, term, key })
    }
}

/// Returns whether the index has entries for the terms of `key`.
pub fn is_indexed(definition: &IndexDefinition, key: &[u8]) -> bool {
    definition.tag_of(key).is_some() && !is_script_key(key)
}

/// Returns the position of a term of `key`, which must be indexed.
pub fn encode(definition: &IndexDefinition, term: &[u8], key: &[u8]) -> Vec<u8> {
    let tag = definition.tag_of(key).filter(|_| definition.has_tags());
    [&encode_tag(tag), term, key].concat()
}

/// Returns the bytes with which the positions of a hash tag begin.
pub fn encode_tag(tag: Option<&[u8]>) -> Vec<u8> {
    let mut encoded = Vec::new();
    if let Some(tag) = tag {
        escaped::append(&mut encoded, tag);
    }
    encoded
}
