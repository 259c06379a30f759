//! The position of a watcher in a keyspace, and the requests with which it continues in any of its groups.

use std::collections::BTreeMap;

use meridian_causal::{Incarnation, VersionVector};

use super::watch::low_bits;
use crate::api::feed::{FeedCursor, FeedRequest};
use crate::api::watch::{WatchPageLimits, WatchSelection};
use crate::catalog::{Catalog, Keyspace};
use crate::config::FeedBugs;
use crate::ids::{GroupId, KeyspaceId, ShardId};

/// The changes that a watcher has passed. A revision encodes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedPosition {
    /// The keyspace whose shards `cursors` names.
    pub keyspace: KeyspaceId,
    /// Its number of shards.
    pub shards: u16,
    /// The newest revision of a catalog by which the watcher has read. An older one may lack its writers.
    pub catalog_revision: u64,
    /// The cursor in each watched shard.
    pub cursors: BTreeMap<ShardId, FeedCursor>,
}

/// The reason why a position cannot continue in a keyspace of its lineage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PositionMismatch {
    /// The position is from a successor, which this catalog has not opened yet.
    Newer,
    /// It lacks a watched shard.
    OtherKeys,
}

impl FeedPosition {
    /// Returns the position in the `watched` shards of `keyspace`. The children of a split start at their
    /// parent's cursor.
    pub fn continue_in(
        &self,
        keyspace: &Keyspace,
        watched: impl IntoIterator<Item = ShardId>,
    ) -> Result<Self, PositionMismatch> {
        if self.keyspace > keyspace.id {
            return Err(PositionMismatch::Newer);
        }

        let inherit = |shard: ShardId| {
            let parent = ShardId(shard.0.checked_rem(self.shards)?);
            Some((shard, self.cursors.get(&parent)?.clone()))
        };
        let cursors: Option<_> = watched.into_iter().map(inherit).collect();
        Ok(Self {
            keyspace: keyspace.id,
            shards: keyspace.shards,
            catalog_revision: self.catalog_revision,
            cursors: cursors.ok_or(PositionMismatch::OtherKeys)?,
        })
    }

    /// Returns the request for the next page of `group`. Returns `None` if the group that served the last page
    /// was rolled back since, because other writes may then have the dots that the watcher has seen.
    pub fn request(
        &mut self,
        catalog: &Catalog,
        group: GroupId,
        selection: WatchSelection,
        limits: WatchPageLimits,
    ) -> Option<FeedRequest> {
        self.catalog_revision = self.catalog_revision.max(catalog.revision);
        let is_current = catalog.revision == self.catalog_revision;
        let after = self.cursors.get(&group.shard)?.clone();

        let origin = catalog.group_of(after.group.keyspace, after.group.shard, after.group.zone);
        let is_rolled_back = origin.is_some_and(|origin| {
            origin.id == after.group && low_bits(origin.incarnation) != after.position.incarnation
        });
        if is_current && is_rolled_back && after.group != group {
            return None;
        }

        let writers = after
            .delivered
            .iter()
            .flat_map(VersionVector::iter)
            .map(|(writer, _)| writer);
        Some(FeedRequest {
            finished: writers
                .filter(|writer| is_current && is_finished(catalog, group, *writer))
                .collect(),
            after,
            selection,
            limits,
        })
    }
}

/// Whether `writer` no longer exists, and the surviving zones have exchanged its writes.
fn is_finished(catalog: &Catalog, group: GroupId, writer: Incarnation) -> bool {
    let keyspace = catalog.keyspaces.get(&group.keyspace);
    let predecessor = keyspace.and_then(|keyspace| catalog.keyspaces.get(&keyspace.predecessor?));
    let mut groups = keyspace
        .into_iter()
        .flat_map(|keyspace| keyspace.groups_of(group.shard));

    predecessor.is_none_or(|old| old.groups.iter().all(|old| old.incarnation != writer))
        && !catalog.is_retiring(writer.zone())
        && groups.all(|other| other.incarnation != writer && !other.disk_lost)
}

impl FeedBugs {
    /// Corrupts a cursor with which a watcher is about to read `group`.
    pub fn corrupt(self, group: GroupId, after: &mut FeedCursor) {
        let (is_split, left) = (after.group.keyspace != group.keyspace, after.group.zone);
        let is_move = !is_split && left != group.zone;
        let shift = |(writer, counter): (Incarnation, u64)| {
            let has_left = is_move && writer.zone() == left;
            let skipped = u64::from(has_left && self.move_skips_write.is_on());
            let repeats = (has_left && self.move_repeats_write.is_on())
                || (is_split && self.split_repeats_write.is_on());
            (writer, counter + skipped - u64::from(repeats))
        };
        let shifted = |writes: &VersionVector| {
            writes
                .iter()
                .map(shift)
                .filter(|(_, counter)| *counter > 0)
                .collect()
        };
        after.delivered = after.delivered.as_ref().map(shifted);
    }
}
