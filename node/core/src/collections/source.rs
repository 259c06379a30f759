//! The stored members on which operations are evaluated.

use std::collections::BTreeMap;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{CollectionKind, Map, StoredMember};

use crate::error::Error;

/// The visible members of one collection, ordered by their [sort keys](StoredMember::sort_key).
pub trait MemberSource {
    /// Returns the type and the number of the members, or `None` if the collection does not exist.
    fn extent(&self) -> Option<(CollectionKind, u64)>;

    /// Returns the number of members whose sort key is less than `key`.
    fn rank(&self, key: &[u8]) -> Result<u64, Error>;

    /// Returns the sort keys of up to `count` members, from the rank `first` on.
    fn sort_keys(&self, first: u64, count: u64) -> Result<Vec<Bytes>, Error>;

    /// Returns the member with this suffix.
    fn load(&self, suffix: &[u8]) -> Result<Option<StoredMember>, Error>;
}

/// The members of a collection that was read as a whole. By default there are none.
#[derive(Debug, Default)]
pub struct MemoryMembers {
    kind: Option<CollectionKind>,
    sort_keys: Vec<Bytes>,
    by_suffix: BTreeMap<Bytes, StoredMember>,
}

impl MemoryMembers {
    pub(super) fn of(map: &Map) -> Self {
        let members = map.members();
        Self {
            kind: map.kind(),
            sort_keys: members.iter().map(StoredMember::sort_key).collect(),
            by_suffix: members
                .into_iter()
                .map(|member| (member.suffix.clone(), member))
                .collect(),
        }
    }
}

impl MemberSource for MemoryMembers {
    fn extent(&self) -> Option<(CollectionKind, u64)> {
        Some((self.kind?, self.sort_keys.len() as u64))
    }

    fn rank(&self, key: &[u8]) -> Result<u64, Error> {
        Ok(self.sort_keys.partition_point(|other| other < key) as u64)
    }

    fn sort_keys(&self, first: u64, count: u64) -> Result<Vec<Bytes>, Error> {
        let [first, count] = [first, count].map(SaturatingAs::saturating_as::<usize>);
        Ok(self
            .sort_keys
            .iter()
            .skip(first)
            .take(count)
            .cloned()
            .collect())
    }

    fn load(&self, suffix: &[u8]) -> Result<Option<StoredMember>, Error> {
        Ok(self.by_suffix.get(suffix).cloned())
    }
}
