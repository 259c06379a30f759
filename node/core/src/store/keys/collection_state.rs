//! The part of a key's record with which a replica reads and deletes a collection without visiting all
//! of its members.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Clear, CollectionKind, Dot, Hlc, SiblingSet, VersionVector};
use serde::{Deserialize, Serialize};

/// The state of a collection that has a member index. Each zone derives it from the key's subkeys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionState {
    /// The latest write of each writer to any subkey. It is the collection's causal context.
    pub seen: VersionVector,
    /// The latest write of each writer that gave a member a value.
    pub added: VersionVector,
    /// The newest write that gave a member a value.
    pub newest: Option<(Hlc, Dot)>,
    /// The latest start time of any version of a member. A later cutoff hides all members.
    pub started_ms: u64,
    /// The clears that have arrived. They stay here after their subkeys are dropped.
    pub clears: Vec<Clear>,
    /// Whether the collection has ever been larger than a small map.
    pub has_been_large: bool,
    /// The highest id that a page of the index has had.
    pub last_page: u64,
    /// While the members are being counted again, the first name that the index and the totals of the
    /// summary do not cover yet.
    pub recount_from: Option<Bytes>,
    /// The clear whose versions are being removed, and the name at which that sweep continues.
    pub sweep: Option<(Clear, Bytes)>,
    /// The clear of the last finished sweep.
    pub swept: Option<Clear>,
    /// The number of visible members of each type that has any. The fields of a map are not counted.
    pub members: BTreeMap<CollectionKind, u64>,
    /// The type of the member that was counted last, which stands in for `members` during a recount.
    pub last_kind: Option<CollectionKind>,
}

impl CollectionState {
    /// Returns a member's sibling set as readers see it.
    pub fn visible(&self, set: SiblingSet) -> SiblingSet {
        set.without_cleared(&self.clears).unwrap_or(set)
    }

    /// Returns the type and the number of the visible members, or `None` if the key is a map or is empty.
    pub fn visible_members(&self) -> Option<(CollectionKind, u64)> {
        let counted = self
            .members
            .last_key_value()
            .map(|(kind, count)| (*kind, *count));
        counted.or_else(|| {
            self.recount_from
                .as_ref()
                .and(self.last_kind)
                .map(|kind| (kind, 1))
        })
    }

    /// Returns whether the index and the totals of the summary cover the member `name`.
    pub fn has_counted(&self, name: &[u8]) -> bool {
        self.recount_from.as_ref().is_none_or(|from| name < from)
    }
}
