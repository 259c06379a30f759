//! Decides how much of its history a shard keeps for watchers: the newest `watch_bytes`, or the changes of the
//! keyspace's `--history` as far as they fit into that size or into its share of the disk budget.

use meridian_causal::{Dot, VersionVector};
use meridian_storage::Read;

use super::ReplicationContext;
use crate::catalog::Catalog;
use crate::config::CoreConfig;
use crate::consensus::Group;
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, ReplicaId};
use crate::shard::replication::outbox;
use crate::store::keys::{HistoryHeadKey, RawOutboxRecord};
use crate::store::meta::ShardMeta;

/// Histories may use `catch_up_bytes` divided by this.
const BUDGET_DIVISOR: u64 = 2;

/// The time limit advances in steps of the history's length divided by this, because each trim is a log entry.
const STEP_DIVISOR: u64 = 16;

/// An inherited history may be this many times the size of a shard's own, which it reaches after several alters.
const INHERITED_FACTOR: u64 = 2;

/// Returns the disk space that each shard of `keyspace` may use for its `--history`. All shards with that setting
/// have equal shares, so that the history of one keyspace does not depend on the writes to another.
pub(crate) fn share_bytes(catalog: &Catalog, config: &CoreConfig, keyspace: KeyspaceId) -> u64 {
    if length_ms(catalog, keyspace).is_none() {
        return 0;
    }

    let with_history = catalog
        .open_keyspaces()
        .filter(|one| catalog.settings(one).history_ms.is_some());
    let shards: u64 = with_history.map(|one| u64::from(one.shards)).sum();
    let node_bytes = config
        .bounds
        .catch_up_bytes
        .saturating_mul(config.core_count.into());
    node_bytes / BUDGET_DIVISOR / shards.max(1)
}

fn length_ms(catalog: &Catalog, keyspace: KeyspaceId) -> Option<u64> {
    catalog
        .settings(catalog.keyspaces.get(&keyspace)?)
        .history_ms
}

/// The limits of one shard's history, at one time.
#[derive(Clone, Copy, Debug)]
pub(super) struct HistoryRetention {
    group: GroupId,
    watch_bytes: u64,
    /// The shard's share, or 0 if a replica is short of space.
    pub(super) share_bytes: u64,
    /// The time from which changes are kept, or 0 if their age is not limited.
    since_ms: u64,
}

impl HistoryRetention {
    pub(super) fn of(group: &Group, context: &ReplicationContext<'_>) -> Self {
        let mut nodes = group.voters().map(ReplicaId::node);
        let has_space = !nodes.any(|node| context.short_of_space.contains(&node));
        let length_ms = length_ms(context.catalog, group.id.keyspace).unwrap_or(u64::MAX);
        let step_ms = (length_ms / STEP_DIVISOR).max(1);

        // A clock that is not agreed may be far ahead.
        let now_ms = if context.is_clock_certain {
            context.now.wall_ms
        } else {
            0
        };
        Self {
            group: group.id,
            watch_bytes: context.config.bounds.watch_bytes,
            share_bytes: u64::from(has_space)
                * share_bytes(context.catalog, context.config, group.id.keyspace),
            since_ms: now_ms.saturating_sub(length_ms) / step_ms * step_ms,
        }
    }

    /// Returns the writes that watchers no longer need.
    pub(super) fn trim_limit(
        self,
        read: &dyn Read,
        meta: &ShardMeta,
    ) -> Result<VersionVector, Error> {
        // An outbox grows by an eighth between two trims.
        let bytes = self.watch_bytes.max(self.share_bytes / 9 * 8);
        let mut limit = outbox::watch_trim_limit(read, meta, self.group, bytes)?;
        if self.since_ms > 0 {
            limit.join(&self.outdated_writes(read, meta)?);
        }
        Ok(limit)
    }

    /// Returns the last write of each incarnation that was logged before `since_ms`, if it is still kept.
    fn outdated_writes(self, read: &dyn Read, meta: &ShardMeta) -> Result<VersionVector, Error> {
        let is_outdated = |record: &RawOutboxRecord<'_>| record.logged_ms < self.since_ms;
        let search = |writer, range| {
            outbox::find_last_matching(read, self.group.into(), writer, range, is_outdated)
        };

        let mut outdated = VersionVector::new();
        for (writer, _) in meta.received.iter() {
            let (floor, received) = meta.outbox_range(writer);
            let first = Dot::new(writer, floor + 1);
            if first.counter <= received
                && search(writer, (first.counter - 1, first.counter))? == first.counter
            {
                outdated.advance(writer, search(writer, (first.counter, received))?);
            }
        }
        Ok(outdated)
    }

    /// Returns whether the shard has inherited more history than it may keep.
    pub(super) fn exceeds_inherited(
        self,
        read: &dyn Read,
        meta: &ShardMeta,
    ) -> Result<bool, Error> {
        if meta.changes_floor == 0 {
            return Ok(false);
        }

        let head = HistoryHeadKey::load(read, self.group.into())?.unwrap_or_default();
        let bytes_max = if head.floor_ms < self.since_ms {
            0
        } else {
            let own_bytes = self.share_bytes.max(self.watch_bytes);
            own_bytes.saturating_mul(INHERITED_FACTOR)
        };
        Ok(head
            .inherited
            .is_some_and(|inherited| inherited.bytes > bytes_max))
    }
}
