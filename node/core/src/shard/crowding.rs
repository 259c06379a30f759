//! Limits on the number and total size of a key's siblings.
//!
//! A client write that would grow a key beyond a limit is rejected, and the client must resolve the
//! conflict. Writes replicated from other zones are never rejected.

use meridian_causal::{CausalContext, Content, Sibling, SiblingSet};

use super::step::Step;
use crate::api::write::Crowding;
use crate::catalog::level::Level;
use crate::error::Error;
use crate::limits::{MAP_BYTES_MAX, MAP_FIELDS_MAX, SIBLINGS_BYTES_MAX, SIBLINGS_MAX};

impl From<Crowding> for Error {
    fn from(crowding: Crowding) -> Self {
        match crowding {
            Crowding::Number(siblings) => Self::TooManySiblings {
                siblings,
                limit: SIBLINGS_MAX,
            },
            Crowding::Bytes(bytes) => Self::SiblingsTooLarge {
                bytes,
                limit: SIBLINGS_BYTES_MAX,
            },
            Crowding::Fields(fields) => {
                Self::too_large("the number of fields in the map", fields, MAP_FIELDS_MAX)
            }
            Crowding::FieldBytes(bytes) => {
                Self::too_large("the size of the map in bytes", bytes, MAP_BYTES_MAX)
            }
        }
    }
}

impl Step<'_, '_, '_> {
    /// Returns the limit that a write of `content` would exceed, if any, when it replaces the
    /// siblings of `set` that `replaced` covers.
    pub(super) fn crowding(
        &self,
        set: &SiblingSet,
        replaced: &CausalContext,
        content: &Content,
    ) -> Option<Crowding> {
        let (gone, left): (Vec<&Sibling>, Vec<&Sibling>) = set
            .siblings()
            .iter()
            .partition(|sibling| replaced.covers(sibling.dot));
        if gone.is_empty() && left.len() >= SIBLINGS_MAX {
            return Some(Crowding::Number(left.len()));
        }
        let added = content.size_bytes();
        let bytes = bytes_of(&left).saturating_add(added);
        let grows = !left.is_empty() && added > bytes_of(&gone);
        let bounded = self.meta.level >= Level::SIBLING_BYTES;
        (bounded && grows && bytes > SIBLINGS_BYTES_MAX).then_some(Crowding::Bytes(bytes))
    }
}

fn bytes_of(siblings: &[&Sibling]) -> usize {
    let contents = siblings.iter().map(|sibling| &sibling.content);
    contents.map(Content::size_bytes).sum()
}
