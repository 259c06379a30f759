//! Checks a recovery from the loss of most zones:
//!
//! * the survivors apply the same entries, and never have two leaders in one term (`apply`, `leaders`);
//! * the recovered cluster uses no catalog revision or keyspace id of the lost zones (`ids`).
//!
//! It also determines which committed writes were in a survivor's log. `crate::disaster` checks that
//! those are kept.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::Dot;
use meridian_core::api::inputs_outputs::Observation;
use meridian_core::catalog::Catalog;
use meridian_core::ids::{GroupId, KeyspaceId};

use super::apply_determinism::{ApplyChecker, LogEntryId};
use crate::violation::{CheckerResult, Violation};

/// Terms from this one on belong to the recovered cluster.
const RECOVERED_TERM_MIN: u64 = 1_000_000_000;

/// The logs and catalogs of the survivors and of the lost nodes.
#[derive(Debug, Default)]
pub struct QuorumRecoveryChecker {
    /// The nodes that survive and store data.
    survivors: BTreeSet<usize>,
    apply: ApplyChecker,
    /// The term of each durable entry from before the recovery, by group, node and index.
    logs: BTreeMap<(GroupId, usize), BTreeMap<u64, u64>>,
    /// The group, index and term of the entry that wrote each key.
    writes: BTreeMap<Bytes, (GroupId, u64, u64)>,
    /// The key and dot of each write that a survivor has applied.
    surviving_writes: BTreeSet<(Bytes, Dot)>,
    /// The keyspace ids and the last revision of the catalogs without a recovery.
    old_ids: BTreeSet<KeyspaceId>,
    old_revision: u64,
    /// The first recovered catalog's revision and keyspace ids, and the ids that were assigned later.
    inherited: Option<(u64, BTreeSet<KeyspaceId>)>,
    new_ids: BTreeSet<KeyspaceId>,
}

impl QuorumRecoveryChecker {
    /// Creates a checker for a run in which the data nodes `survivors` are not lost.
    pub fn new(survivors: BTreeSet<usize>) -> Self {
        Self {
            survivors,
            ..Self::default()
        }
    }

    /// Returns whether `node` stores data and survives.
    pub fn is_survivor(&self, node: usize) -> bool {
        self.survivors.contains(&node)
    }

    /// Records and checks an event that `node` has reported.
    pub fn observe(&mut self, now: u64, node: usize, observation: Observation) -> CheckerResult {
        let is_survivor = self.survivors.contains(&node);
        match observation {
            Observation::Applied {
                group,
                index,
                writes_hash,
            } if is_survivor => {
                return self.apply.check_applied(
                    now,
                    node,
                    LogEntryId { group, index },
                    writes_hash,
                );
            }
            Observation::BecameLeader { group, term } if is_survivor => {
                return self.apply.check_leader(now, node, group, term);
            }
            Observation::Durable { group, index, term } if term < RECOVERED_TERM_MIN => {
                let log = self.logs.entry((group, node)).or_default();
                log.split_off(&index);
                log.insert(index, term);
            }
            Observation::Effect {
                group,
                index,
                key,
                dot,
                ..
            } => {
                self.surviving_writes
                    .extend(is_survivor.then(|| (key.clone(), dot)));
                if let Some(term) = self
                    .logs
                    .get(&(group, node))
                    .and_then(|log| log.get(&index))
                {
                    self.writes.entry(key).or_insert((group, index, *term));
                }
            }
            Observation::Applied { .. }
            | Observation::BecameLeader { .. }
            | Observation::Durable { .. }
            | Observation::Committed { .. }
            | Observation::VersionExpired { .. }
            | Observation::WriteChecked { .. }
            | Observation::WriteResult { .. }
            | Observation::WitnessDiscarded { .. }
            | Observation::Stored { .. }
            | Observation::Pinned { .. }
            | Observation::SyncRead { .. } => {}
        }
        Ok(())
    }

    /// Returns the key and dot of each write that a survivor has applied.
    pub const fn surviving_writes(&self) -> &BTreeSet<(Bytes, Dot)> {
        &self.surviving_writes
    }

    /// Records a catalog that a node has published.
    pub fn observe_catalog(&mut self, catalog: &Catalog) {
        let ids = catalog.keyspaces.keys().copied();
        if catalog.recovery.last.is_none() {
            self.old_ids.extend(ids);
            self.old_revision = self.old_revision.max(catalog.revision);
            return;
        }
        let (_, inherited) = self
            .inherited
            .get_or_insert_with(|| (catalog.revision, ids.clone().collect()));
        self.new_ids
            .extend(ids.filter(|id| !inherited.contains(id)));
    }

    /// Returns whether the entry that wrote `key` to a `sync` keyspace was in a survivor's log.
    pub fn was_in_surviving_log(&self, key: &Bytes) -> bool {
        self.writes.get(key).is_some_and(|(group, index, term)| {
            let mut logs = self
                .survivors
                .iter()
                .filter_map(|node| self.logs.get(&(*group, *node)));
            logs.any(|log| log.get(index) == Some(term))
        })
    }

    /// Checks that the two histories have assigned different revisions and ids.
    pub fn check_ids(&self, now: u64) -> CheckerResult {
        let first_revision = self
            .inherited
            .as_ref()
            .map_or(u64::MAX, |(revision, _)| *revision);
        let message = if let Some(id) = self.new_ids.intersection(&self.old_ids).next() {
            format!(
                "both the lost zones and the recovered cluster have assigned the keyspace id {id}"
            )
        } else if first_revision <= self.old_revision {
            format!(
                "the recovered catalog has revision {first_revision}, but the lost zones have reached {}",
                self.old_revision
            )
        } else {
            return Ok(());
        };
        Err(Violation::new("ids", now, message))
    }
}
