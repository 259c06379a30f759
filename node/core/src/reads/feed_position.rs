//! The position of a watcher in a keyspace, and the requests with which it continues in any of its groups.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Incarnation, VersionVector};

use super::watch::low_bits;
use crate::api::feed::FeedCursor;
use crate::api::feed_events::{EventsRequest, WatchCursor};
use crate::api::watch::{WatchPageLimits, WatchSelection};
use crate::catalog::feature_level::FeatureLevel;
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
    pub cursors: BTreeMap<ShardId, WatchCursor>,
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
    /// Makes a watcher that has just scanned the keyspace receive the states of the conflicting keys again, from each shard
    /// that has ever hidden losers. The scan has used the conflict policy in its node's catalog, which may be stale.
    pub fn correct_scan(&mut self) {
        for cursor in self.cursors.values_mut() {
            cursor.hides_losers = cursor.hides_losers.filter(|hides| *hides);
            cursor.pending.conflicts_from = Some(Bytes::new());
        }
    }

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
        wants_states: bool,
    ) -> Option<EventsRequest> {
        self.catalog_revision = self.catalog_revision.max(catalog.revision);
        let is_current = catalog.revision == self.catalog_revision;
        let after = self.cursors.get(&group.shard)?.clone();

        let FeedCursor {
            group: last,
            position,
            ..
        } = after.feed;
        let origin = catalog.group_of(last.keyspace, last.shard, last.zone);
        let is_rolled_back = origin.is_some_and(|origin| {
            origin.id == last && low_bits(origin.incarnation) != position.incarnation
        });
        if is_current && is_rolled_back && last != group {
            return None;
        }

        let seen = after.seen();
        let writers = seen.iter().map(|(writer, _)| writer);
        Some(EventsRequest {
            finished: writers
                .filter(|writer| is_current && is_finished(catalog, group, *writer))
                .collect(),
            after,
            selection,
            limits,
            wants_states,
            may_omit: catalog.level >= FeatureLevel::FEED_STATES,
        })
    }
}

/// Whether `writer` no longer exists, and the surviving zones have exchanged its writes.
fn is_finished(catalog: &Catalog, group: GroupId, writer: Incarnation) -> bool {
    let keyspace = catalog.keyspaces.get(&group.keyspace);
    // During an alter, a group has writes of its predecessor or of its successor.
    let mut relatives = catalog.keyspaces.values().filter(|other| {
        keyspace.is_some_and(|own| own.lineage == other.lineage && own.id != other.id)
    });
    let mut groups = keyspace
        .into_iter()
        .flat_map(|keyspace| keyspace.groups_of(group.shard));

    relatives.all(|other| other.groups.iter().all(|other| other.incarnation != writer))
        && !catalog.is_retiring(writer.zone())
        && groups.all(|other| other.incarnation != writer && !other.disk_lost)
}

impl FeedBugs {
    /// Corrupts a cursor with which a watcher is about to read `group`.
    pub fn corrupt(self, group: GroupId, cursor: &mut WatchCursor) {
        let after = &mut cursor.feed;
        if self.move_keeps_stale_state.is_on() {
            let reported = std::mem::take(&mut cursor.pending.reported);
            after
                .delivered
                .iter_mut()
                .for_each(|writes| writes.join(&reported));
        }
        if self.policy_keeps_stale_state.is_on() {
            cursor.hides_losers = None;
        }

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
