//! Records the state of every Raft group after each log entry, and the log index at which each
//! shard took each snapshot. Mirrors and backups are checked against this record.
//!
//! A snapshot is identified by a *view* id, and a shard *pins* the view when it takes its part of
//! the snapshot. The pinned states of all shards form a *cut*. The data for an entry comes from a
//! replica that could read its values, if there is one.
//!
//! Keys written by transactions are not checked here, because a view also returns writes that were
//! prepared when it was pinned and committed later.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{SiblingSet, ZoneId};
use meridian_core::api::inputs_outputs::Observation;
use meridian_core::api::live_versions::LiveVersions;
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};

use super::final_state::CutIndexes;
use crate::key_prefixes::{LEASED_PREFIX, TTL_COUNTER_PREFIX, TTL_PREFIX};
use crate::transact::program::is_transactional;

/// A key's live versions, by the index of the log entry that produced them.
type KeyHistory = BTreeMap<u64, Option<LiveVersions>>;

/// The past states of all Raft groups, and the log indexes at which they took snapshots for mirrors
/// and backups.
#[derive(Debug, Default)]
pub(super) struct CutHistory {
    stored: BTreeMap<GroupId, BTreeMap<Bytes, KeyHistory>>,
    /// For each snapshot (view id) and shard, the log indexes at which the shard took the snapshot.
    /// There are several if the shard took the same snapshot again.
    pins: BTreeMap<(u64, ShardId), BTreeSet<(GroupId, u64)>>,
    /// The states of each rolled-back group before its rollback, and the snapshots that had been taken by then.
    discarded: BTreeMap<GroupId, (BTreeMap<Bytes, KeyHistory>, BTreeSet<u64>)>,
    /// The rolled-back groups that have not yet shown at which log index they resume.
    resuming: BTreeSet<GroupId>,
}

impl CutHistory {
    /// Records that the groups of `zone` return to an earlier log index.
    pub(super) fn record_rollback(&mut self, zone: ZoneId) {
        let views: BTreeSet<u64> = self.pins.keys().map(|(view, _)| *view).collect();
        for (group, keys) in self.stored.iter().filter(|(group, _)| group.zone == zone) {
            self.discarded.insert(*group, (keys.clone(), views.clone()));
            self.resuming.insert(*group);
        }
    }

    pub(super) fn observe(&mut self, observation: &Observation) {
        if let Observation::Stored { group, index, .. } | Observation::Applied { group, index, .. } =
            observation
            && self.resuming.remove(group)
        {
            for history in self.stored.entry(*group).or_default().values_mut() {
                history.retain(|written, _| written < index);
            }
        }

        match observation {
            Observation::Stored {
                group,
                index,
                key,
                live,
            } => {
                let keys = self.stored.entry(*group).or_default();
                let history = keys.entry(key.clone()).or_default();
                let recorded = history.entry(*index).or_default();
                if live.as_ref().is_some_and(LiveVersions::has_values)
                    || !LiveVersions::are_equal(recorded.as_ref(), live.as_ref())
                {
                    recorded.clone_from(live);
                }
            }
            Observation::Pinned { view, group, index } => {
                let pins = self.pins.entry((*view, group.shard)).or_default();
                pins.insert((*group, *index));
            }
            Observation::Applied { .. }
            | Observation::Committed { .. }
            | Observation::VersionExpired { .. }
            | Observation::WriteChecked { .. }
            | Observation::WriteResult { .. }
            | Observation::Effect { .. }
            | Observation::Durable { .. }
            | Observation::WitnessDiscarded { .. }
            | Observation::SyncRead { .. }
            | Observation::BecameLeader { .. } => {}
        }
    }

    /// Returns the first and last log index at which each shard of `keyspace` took the snapshot
    /// with the id `view`.
    pub(super) fn cut(&self, keyspace: KeyspaceId, view: u64) -> CutIndexes {
        let mut cut = CutIndexes::new();
        let pins = self
            .pins
            .range((view, ShardId(0))..=(view, ShardId(u16::MAX)));
        for ((_, shard), pins) in pins {
            let keyspace_pins = pins.iter().filter(|(group, _)| group.keyspace == keyspace);
            for (_, index) in keyspace_pins {
                let (first, last) = cut.entry(*shard).or_insert((*index, *index));
                *first = (*first).min(*index);
                *last = (*last).max(*index);
            }
        }
        cut
    }

    /// Returns the versions of every key that is currently live in the groups of a shard.
    pub(super) fn live_keys(
        &self,
        keyspace: KeyspaceId,
        shard: ShardId,
    ) -> BTreeMap<&Bytes, &LiveVersions> {
        let groups = self.stored.iter();
        let shard_groups = groups.filter(|(id, _)| id.keyspace == keyspace && id.shard == shard);
        let keys = shard_groups.flat_map(|(_, keys)| keys);
        keys.filter_map(|(key, history)| Some((key, history.last_key_value()?.1.as_ref()?)))
            .collect()
    }

    /// Runs `check` on the state at `index` of the group from which `zone` had its copy of a shard:
    /// its own group if it had one, and otherwise the shard's only group.
    pub(super) fn mismatch_at_index(
        &self,
        (keyspace, zone): (KeyspaceId, ZoneId),
        shard: ShardId,
        index: u64,
        check: impl Fn(GroupStateAtIndex<'_>) -> Option<String>,
    ) -> Option<String> {
        let groups = self.stored.iter();
        let of_shard = groups.filter(|(id, _)| id.keyspace == keyspace && id.shard == shard);
        let source = of_shard.max_by_key(|(id, _)| (id.zone == zone, id.epoch));

        let no_keys = BTreeMap::new();
        let keys = source.map_or(&no_keys, |(_, keys)| keys);
        check(GroupStateAtIndex {
            keys,
            index,
            read_at_ms: 0,
            leased_prefix: None,
        })
    }

    /// Runs `check` on the shard's state at each log index at which the shard took the snapshot
    /// with the id `view`.
    ///
    /// Returns `None` if `check` finds no mismatch at one of them. Otherwise describes the first
    /// mismatch, or reports that the shard never took the snapshot.
    pub(super) fn mismatch_at_view(
        &self,
        keyspace: KeyspaceId,
        shard: ShardId,
        view: u64,
        check: impl Fn(GroupStateAtIndex<'_>) -> Option<String>,
    ) -> Option<String> {
        let no_keys = BTreeMap::new();
        let mut first = None;
        let pins = self.pins.get(&(view, shard)).into_iter().flatten();
        let keyspace_pins = pins.filter(|(group, _)| group.keyspace == keyspace);
        for (group, index) in keyspace_pins {
            let keys = match self.discarded.get(group) {
                Some((keys, views)) if views.contains(&view) => keys,
                Some(_) | None => self.stored.get(group).unwrap_or(&no_keys),
            };
            // A match at any one of the indexes is enough.
            let mismatch = check(GroupStateAtIndex {
                keys,
                index: *index,
                read_at_ms: 0,
                leased_prefix: None,
            })?;
            first.get_or_insert(mismatch);
        }
        Some(first.unwrap_or_else(|| {
            format!(
                "the data claims to come from a snapshot that shard {} never took",
                shard.0
            )
        }))
    }
}

/// The keys that a Raft group stored at one log index.
pub(super) struct GroupStateAtIndex<'p> {
    keys: &'p BTreeMap<Bytes, KeyHistory>,
    pub(super) index: u64,
    /// A read may omit the versions that are due at this time.
    read_at_ms: u64,
    /// For a backup, the prefix of the keys that are attached to leases, which it must omit.
    leased_prefix: Option<&'p str>,
}

impl<'p> GroupStateAtIndex<'p> {
    pub(super) const fn read_at(self, read_at_ms: u64) -> Self {
        Self { read_at_ms, ..self }
    }

    pub(super) const fn without_leased(self, prefix: &'p str) -> Self {
        Self {
            leased_prefix: Some(prefix),
            ..self
        }
    }

    /// Returns whether a read of `key` may return these versions.
    fn may_return(&self, key: &Bytes, returned: Option<&LiveVersions>) -> bool {
        // A key from before a forced promotion may or may not still be attached.
        if let Some(prefix) = self.leased_prefix
            && key.starts_with(LEASED_PREFIX.as_bytes())
            && (returned.is_none() || key.starts_with(prefix.as_bytes()))
        {
            return returned.is_none();
        }

        let stored = self.live_versions(key);
        LiveVersions::are_equal(stored, returned)
            || stored.is_some_and(|stored| stored.expires_to(returned, self.read_at_ms))
    }

    fn live_versions(&self, key: &Bytes) -> Option<&LiveVersions> {
        let (_, live) = self.keys.get(key)?.range(..=self.index).next_back()?;
        live.as_ref()
    }

    /// Describes a key that differs between this state and `other`, including a key that exists in
    /// only one of them.
    pub(super) fn state_mismatch(&self, other: &BTreeMap<&Bytes, &LiveVersions>) -> Option<String> {
        let is_checked = |key: &&Bytes| {
            !is_transactional(key)
                && !key.starts_with(TTL_PREFIX)
                && !key.starts_with(TTL_COUNTER_PREFIX)
        };
        let mut keys = self
            .keys
            .keys()
            .chain(other.keys().copied())
            .filter(is_checked);
        let differing = keys.find(|key| {
            !LiveVersions::are_equal(self.live_versions(key), other.get(key).copied())
        })?;
        let (in_source, in_copy) = (
            self.live_versions(differing).is_some(),
            other.contains_key(differing),
        );
        Some(format!(
            "key {differing:?} differs between the source shard at log index {} and the data copied from it (exists in the source: {in_source}, \
             in the copy: {in_copy})",
            self.index
        ))
    }

    pub(super) fn key_mismatch(&self, key: &Bytes, set: &SiblingSet) -> Option<String> {
        let returned = LiveVersions::new(key, set);
        let same = is_transactional(key) || self.may_return(key, returned.as_ref());
        (!same).then(|| {
            let actual = crate::history::format_set(set);
            format!(
                "key {key:?} is {actual} in the snapshot, but had a different value when the snapshot was taken (log index {})",
                self.index
            )
        })
    }

    pub(super) fn page_mismatch(
        &self,
        from: &Bytes,
        keys: &[(Bytes, SiblingSet)],
        more: bool,
    ) -> Option<String> {
        if let Some(mismatch) = keys
            .iter()
            .find_map(|(key, set)| self.key_mismatch(key, set))
        {
            return Some(mismatch);
        }
        let returned: BTreeSet<&Bytes> = keys.iter().map(|(key, _)| key).collect();
        let last = keys.last().map(|(key, _)| key).filter(|_| more);
        let mut in_range = self.keys.keys().filter(|key| {
            *key >= from && last.is_none_or(|last| *key <= last) && !is_transactional(key)
        });
        in_range
            .find(|key| !returned.contains(key) && !self.may_return(key, None))
            .map(|key| {
                format!(
                    "key {key:?} is missing from the snapshot, although it existed at the snapshot's log index {}",
                    self.index
                )
            })
    }
}
