//! Records the state of every group after each log entry, and the log index at which each shard
//! pinned each view. Mirrors and backups are checked against this record.
//!
//! The data for an entry comes from the first replica that reports it.
//!
//! Keys written by transactions are not checked here, because a view also returns writes that were
//! prepared when it was pinned and committed later.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::SiblingSet;
use meridian_core::api::output::Observation;
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};

use super::state::Cut;
use crate::sim::keys::{COUNTED_FOR_A_TIME, EXPIRING};
use crate::sim::transact::program::is_transactional;

/// The digest of a key's live versions, by the index of the log entry that produced them.
type Past = BTreeMap<u64, Option<[u8; 16]>>;

/// The past states of all groups, and the log indexes at which views were pinned.
#[derive(Debug, Default)]
pub(super) struct Cuts {
    stored: BTreeMap<GroupId, BTreeMap<Bytes, Past>>,
    /// For each view and shard, the log indexes at which the view was pinned. There are several if
    /// the shard pinned the view again.
    pins: BTreeMap<(u64, ShardId), BTreeSet<(GroupId, u64)>>,
}

impl Cuts {
    pub(super) fn observe(&mut self, observation: &Observation) {
        match observation {
            Observation::Stored {
                group,
                index,
                key,
                live,
            } => {
                let keys = self.stored.entry(*group).or_default();
                keys.entry(key.clone()).or_default().insert(*index, *live);
            }
            Observation::Pinned { view, group, index } => {
                let pins = self.pins.entry((*view, group.shard)).or_default();
                pins.insert((*group, *index));
            }
            Observation::Applied { .. }
            | Observation::Committed { .. }
            | Observation::Ended { .. }
            | Observation::Judged { .. }
            | Observation::Effect { .. }
            | Observation::Stage { .. }
            | Observation::Durable { .. }
            | Observation::Leads { .. } => {}
        }
    }

    /// Returns the first and last log index at which each shard of `keyspace` pinned `view`.
    pub(super) fn cut(&self, keyspace: KeyspaceId, view: u64) -> Cut {
        let mut cut = Cut::new();
        let pins = self
            .pins
            .range((view, ShardId(0))..=(view, ShardId(u16::MAX)));
        for ((_, shard), pins) in pins {
            let of_keyspace = pins.iter().filter(|(group, _)| group.keyspace == keyspace);
            for (_, index) in of_keyspace {
                let (first, last) = cut.entry(*shard).or_insert((*index, *index));
                *first = (*first).min(*index);
                *last = (*last).max(*index);
            }
        }
        cut
    }

    /// Returns the digest of every key that is currently live in the groups of a shard.
    pub(super) fn newest(
        &self,
        keyspace: KeyspaceId,
        shard: ShardId,
    ) -> BTreeMap<&Bytes, [u8; 16]> {
        let groups = self.stored.iter();
        let own = groups.filter(|(id, _)| id.keyspace == keyspace && id.shard == shard);
        let keys = own.flat_map(|(_, keys)| keys);
        keys.filter_map(|(key, past)| Some((key, (*past.last_key_value()?.1)?)))
            .collect()
    }

    /// Runs `check` on the shard's state at each index at which the shard pinned `view`.
    ///
    /// Returns `None` if `check` finds no mismatch at one of them. Otherwise describes the first
    /// mismatch, or reports that the shard never pinned the view.
    pub(super) fn at_no_pin(
        &self,
        keyspace: KeyspaceId,
        shard: ShardId,
        view: u64,
        check: impl Fn(At<'_>) -> Option<String>,
    ) -> Option<String> {
        let nothing = BTreeMap::new();
        let mut first = None;
        let pins = self.pins.get(&(view, shard)).into_iter().flatten();
        let of_keyspace = pins.filter(|(group, _)| group.keyspace == keyspace);
        for (group, index) in of_keyspace {
            let keys = self.stored.get(group).unwrap_or(&nothing);
            // A match at any one of the indexes is enough.
            let wrong = check(At {
                keys,
                index: *index,
            })?;
            first.get_or_insert(wrong);
        }
        Some(first.unwrap_or_else(|| {
            format!(
                "the data claims to come from a snapshot that shard {} never took",
                shard.0
            )
        }))
    }
}

/// The state of a group at one log index.
pub(super) struct At<'p> {
    keys: &'p BTreeMap<Bytes, Past>,
    pub(super) index: u64,
}

impl At<'_> {
    fn live(&self, key: &Bytes) -> Option<[u8; 16]> {
        let (_, live) = self.keys.get(key)?.range(..=self.index).next_back()?;
        *live
    }

    /// Describes a key that differs between this state and `other`, including a key that exists in
    /// only one of them.
    pub(super) fn differs(&self, other: &BTreeMap<&Bytes, [u8; 16]>) -> Option<String> {
        let judged = |key: &&Bytes| {
            !is_transactional(key)
                && !key.starts_with(EXPIRING)
                && !key.starts_with(COUNTED_FOR_A_TIME)
        };
        let mut keys = self.keys.keys().chain(other.keys().copied()).filter(judged);
        let odd = keys.find(|key| self.live(key) != other.get(key).copied())?;
        let (here, there) = (self.live(odd).is_some(), other.contains_key(odd));
        Some(format!(
            "key {odd:?} differs between the source shard at log index {} and the data copied from it (exists in the source: {here}, \
             in the copy: {there})",
            self.index
        ))
    }

    pub(super) fn holds(&self, key: &Bytes, set: &SiblingSet) -> Option<String> {
        let same = is_transactional(key) || self.live(key) == set.digest(key);
        (!same).then(|| {
            let shown = crate::sim::history::show_set(set);
            format!(
                "key {key:?} is {shown} in the snapshot, but had a different value when the snapshot was taken (log index {})",
                self.index
            )
        })
    }

    pub(super) fn holds_page(
        &self,
        from: &Bytes,
        keys: &[(Bytes, SiblingSet)],
        more: bool,
    ) -> Option<String> {
        if let Some(wrong) = keys.iter().find_map(|(key, set)| self.holds(key, set)) {
            return Some(wrong);
        }
        let shown: BTreeSet<&Bytes> = keys.iter().map(|(key, _)| key).collect();
        let last = keys.last().map(|(key, _)| key).filter(|_| more);
        let mut within = self.keys.keys().filter(|key| {
            *key >= from && last.is_none_or(|last| *key <= last) && !is_transactional(key)
        });
        within
            .find(|key| self.live(key).is_some() && !shown.contains(key))
            .map(|key| {
                format!(
                    "key {key:?} is missing from the snapshot, although it existed at the snapshot's log index {}",
                    self.index
                )
            })
    }
}
