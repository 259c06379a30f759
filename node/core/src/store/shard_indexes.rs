//! The secondary indexes of a shard, which are part of its metadata.

use serde::{Deserialize, Serialize};

use crate::api::index_query::IndexSize;
use crate::catalog::Catalog;
use crate::catalog::indexes::{Index, IndexId, NamedIndexes};
use crate::ids::KeyspaceId;

/// The indexes that a shard maintains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardIndexes {
    /// The revision of the catalog that they come from.
    pub revision: u64,
    /// The indexes, in the order of their names.
    pub all: Vec<ShardIndex>,
}

/// One index of a shard.
///
/// Invariant: every key below `cursor` has an entry for each of its terms. Other entries exist only if
/// `has_obsolete_entries` is set. That flag and `size` depend on damage, so replicas may differ in them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardIndex {
    /// The id and the definition.
    pub index: Index,
    /// The first key that the build has not reached, or `None` once it is complete.
    pub cursor: Option<Vec<u8>>,
    /// The size of the entries.
    pub size: IndexSize,
    /// Whether a key has changed while one of its values was unreadable.
    pub has_obsolete_entries: bool,
}

impl ShardIndexes {
    /// Returns the index with this id.
    pub fn get(&self, id: IndexId) -> Option<&ShardIndex> {
        self.all.iter().find(|state| state.index.id == id)
    }

    /// Returns the first index whose build is not complete.
    pub(crate) fn unfinished(&self) -> Option<&ShardIndex> {
        self.all.iter().find(|state| state.cursor.is_some())
    }

    /// Returns the indexes that `catalog` has for the keyspace, if they differ from these.
    pub(crate) fn difference<'c>(
        &self,
        catalog: &'c Catalog,
        keyspace: KeyspaceId,
    ) -> Option<&'c NamedIndexes> {
        let defined = catalog.indexes_of(catalog.keyspaces.get(&keyspace)?);
        let own = self.all.iter().map(|state| state.index.id);
        own.ne(defined.values().map(|index| index.id))
            .then_some(defined)
    }

    /// Returns whether the shard has built all indexes of `catalog`, or of a later revision.
    pub(crate) fn is_complete(&self, catalog: &Catalog, keyspace: KeyspaceId) -> bool {
        let is_current =
            self.revision >= catalog.revision || self.difference(catalog, keyspace).is_none();
        is_current && self.unfinished().is_none()
    }
}

impl ShardIndex {
    /// Returns whether the build has passed `key`, so that writes must maintain its entries.
    pub(crate) fn has_reached(&self, key: &[u8]) -> bool {
        self.cursor.as_deref().is_none_or(|cursor| key < cursor)
    }
}
