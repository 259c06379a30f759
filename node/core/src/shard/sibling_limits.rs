//! Limits on the number and total size of a key's siblings.
//!
//! A client write that would grow a key beyond a limit is rejected, and the client must resolve the
//! conflict. Writes replicated from other zones are never rejected.

use meridian_causal::{CausalContext, Content, Sibling, SiblingSet};

use super::applier::Applier;
use crate::api::write::KeyLimitExceeded;
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::{
    MAP_FIELDS_MAX, SIBLINGS_BYTES_MAX, SIBLINGS_MAX, SMALL_MAP_BYTES_MAX, SMALL_MAP_FIELDS_MAX,
};

impl From<KeyLimitExceeded> for Error {
    fn from(overflow: KeyLimitExceeded) -> Self {
        match overflow {
            KeyLimitExceeded::SiblingCount(siblings) => Self::TooManySiblings {
                siblings,
                limit: SIBLINGS_MAX,
            },
            KeyLimitExceeded::SiblingBytes(bytes) => Self::SiblingsTooLarge {
                bytes,
                limit: SIBLINGS_BYTES_MAX,
            },
            KeyLimitExceeded::Fields(fields) if fields > MAP_FIELDS_MAX => {
                Self::too_large("the number of fields in the map", fields, MAP_FIELDS_MAX)
            }
            KeyLimitExceeded::Fields(fields) => Self::too_large(
                "until the upgrade is finished, the number of fields in the map",
                fields,
                SMALL_MAP_FIELDS_MAX,
            ),
            KeyLimitExceeded::FieldBytes(bytes) => Self::too_large(
                "until the upgrade is finished, the size of the map in bytes",
                bytes,
                SMALL_MAP_BYTES_MAX,
            ),
        }
    }
}

impl Applier<'_, '_, '_> {
    /// Returns the limit that a write of `content` would exceed, if any, when it replaces the
    /// siblings of `set` that `replaced` covers.
    pub(super) fn sibling_overflow(
        &self,
        set: &SiblingSet,
        replaced: &CausalContext,
        content: &Content,
    ) -> Option<KeyLimitExceeded> {
        let (removed, remaining): (Vec<&Sibling>, Vec<&Sibling>) = set
            .siblings()
            .iter()
            .partition(|sibling| replaced.covers(sibling.dot));
        if removed.is_empty() && remaining.len() >= SIBLINGS_MAX {
            return Some(KeyLimitExceeded::SiblingCount(remaining.len()));
        }
        let added = content.size_bytes();
        let bytes = total_bytes(&remaining).saturating_add(added);
        let grows = !remaining.is_empty() && added > total_bytes(&removed);
        let has_size_limit = self.meta.feature_level >= FeatureLevel::SIBLING_BYTES;
        (has_size_limit && grows && bytes > SIBLINGS_BYTES_MAX)
            .then_some(KeyLimitExceeded::SiblingBytes(bytes))
    }
}

fn total_bytes(siblings: &[&Sibling]) -> usize {
    let contents = siblings.iter().map(|sibling| &sibling.content);
    contents.map(Content::size_bytes).sum()
}
