//! Flips bytes in the value log files (which store large values) of one node at a time, and
//! restores the files some seconds later.
//!
//! The checkers need no exemption for this: a damaged replica must apply the same writes as the
//! others and return no wrong value. A restored file makes every surviving value readable again, so
//! the final comparison of the disks also covers the records that were rewritten while they were
//! damaged.
//!
//! A shard's only voter is not damaged here, because no replica would report the digests of its
//! keys. Tests of the shard and of real processes cover that case.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use meridian_core::catalog::Catalog;
use meridian_core::store::keys::{RecordKind, VersionKey};
use meridian_storage::{Engine, Read, StorageError};
use rand::rngs::SmallRng;

use super::Cluster;
use crate::disk::ValueLocation;
use crate::node::SimNode;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::violation::{CheckerResult, Violation};

/// Maximum number of records whose values one fault damages.
const RECORDS_MAX: u64 = 16;

/// The state of the fault that flips bytes in the stored values of one node at a time.
#[derive(Debug)]
pub(crate) struct CorruptionFault {
    rng: SmallRng,
    /// When the next fault starts, or the current one ends.
    due_ns: u64,
    /// The node whose files are currently damaged.
    current: Option<usize>,
    /// The nodes whose files have been damaged at any time in the run.
    affected: BTreeSet<usize>,
}

impl CorruptionFault {
    pub(crate) fn new(streams: RngStreams) -> Self {
        let mut rng = streams.stream("corruption", 0);
        Self {
            due_ns: rng.between(2 * SEC, 6 * SEC),
            rng,
            current: None,
            affected: BTreeSet::new(),
        }
    }

    /// Returns whether the files of `node` have ever been damaged, so that it may legitimately
    /// report corruption.
    pub(crate) fn has_affected(&self, node: usize) -> bool {
        self.affected.contains(&node)
    }
}

impl Cluster {
    /// Injects or undoes the corruption of stored values if that is due, and polls a node's storage
    /// engine for damage as `kv-node` does.
    pub(crate) fn tick_corruption(&mut self, node: usize) -> CheckerResult {
        if !self.scenario.has_corruption && !self.scenario.has_rebuilds() {
            return Ok(());
        }
        let now = self.queue.now();
        if now >= self.corruption.due_ns && !self.is_healing && !self.scenario.has_rebuilds() {
            if self.restore_value_files() {
                self.corruption.due_ns = now + self.corruption.rng.between(100 * MS, 3 * SEC);
            } else {
                self.corrupt_value_files()
                    .map_err(|error| Violation::new("damage", now, error.to_string()))?;
            }
        }
        let records = self
            .nodes
            .get(node)
            .map(|machine| machine.disk.engine().damaged_records());
        let has_changed = if matches!(records, Some(Ok(records)) if !records.is_empty()) {
            self.nodes.reporting_damage.insert(node)
        } else {
            self.nodes.reporting_damage.remove(&node)
        };
        if has_changed {
            self.notify_condition(node, node, self.nodes.advertised_condition(node))?;
        }
        Ok(())
    }

    /// Undoes the corruption that is currently injected into a node's value log files. Returns
    /// false if there is none.
    pub(crate) fn restore_value_files(&mut self) -> bool {
        let Some(node) = self.corruption.current.take() else {
            return false;
        };
        self.nodes
            .get(node)
            .inspect(|machine| machine.restore_value_files());
        self.note(format_args!("restore value files n{}", node + 1));
        true
    }

    /// Returns whether corruption is currently injected into the value log files of `node`.
    pub(crate) fn has_damaged_files(&self, node: usize) -> bool {
        self.corruption.current == Some(node) || self.scrub.has_damaged(node)
    }

    fn corrupt_value_files(&mut self) -> Result<(), StorageError> {
        let now = self.queue.now();
        self.corruption.due_ns = now + 100 * MS;
        let node = self.corruption.rng.index(self.nodes.len());
        if self.flip_values(node)? {
            self.corruption.due_ns = now + self.corruption.rng.between(SEC, 8 * SEC);
            self.corruption.current = Some(node);
        }
        Ok(())
    }

    /// Flips bytes in some of the values on `node`, and returns whether it found any to damage.
    pub(crate) fn flip_values(&mut self, node: usize) -> Result<bool, StorageError> {
        let machine = self.nodes.get(node).filter(|machine| !machine.has_failed());
        let Some((machine, catalog)) = machine.zip(machine.and_then(SimNode::catalog)) else {
            return Ok(false);
        };
        let mut targets = CorruptionTargets::find(machine, &catalog)?;
        if self.scenario.has_rebuilds() {
            targets
                .records
                .retain(|key| !self.is_last_intact_copy(node, key));
        }
        let rng = &mut self.corruption.rng;
        let mut damaged = 0;
        for _ in 0..rng.between(1, RECORDS_MAX) {
            if let Some(key) = rng.pick(&targets.records) {
                damaged += u64::from(machine.disk.corrupt_value(key, &targets.spared, rng)?);
            }
        }
        if damaged > 0 {
            self.corruption.affected.insert(node);
            self.stats.values_damaged += damaged;
            self.note(format_args!("corrupt {damaged} values n{}", node + 1));
        }
        Ok(damaged > 0)
    }

    /// Returns whether the record `key` is damaged on another node, and no third node has the same
    /// contents as `node`. Nothing could repair a value that is permanently damaged in every copy.
    fn is_last_intact_copy(&self, node: usize, key: &[u8]) -> bool {
        // A failed read would make the engine report the damage before the node has found it.
        let is_damaged = |other: &SimNode| other.disk.has_corrupted(key);
        let others = || {
            (0..)
                .zip(self.nodes.iter())
                .filter(|(index, _)| *index != node)
                .map(|(_, other)| other)
        };
        let read = |machine: &SimNode| machine.disk.engine().get(key).ok().flatten();
        others().any(is_damaged) && {
            let own = self.nodes.get(node).and_then(read);
            !others().any(|other| !is_damaged(other) && read(other) == own)
        }
    }
}

/// The records of one node that a fault may damage.
#[derive(Debug, Default)]
struct CorruptionTargets {
    /// The storage keys of the records that may be damaged: the values in mirrors, and in Raft
    /// groups with several voters.
    records: Vec<Vec<u8>>,
    /// The values that must not be damaged, because they belong to Raft groups with a single voter.
    ///
    /// Equal values are stored once, so a target record may share one of these values. This happens
    /// between the old and the new groups during a change of the replication policy.
    spared: BTreeSet<ValueLocation>,
}

impl CorruptionTargets {
    fn find(machine: &SimNode, catalog: &Catalog) -> Result<Self, StorageError> {
        let voters = |stored: &[u8]| {
            let group = VersionKey::shard_prefix(stored).ok().and_then(|prefix| {
                catalog.serving_group(prefix.keyspace, prefix.shard, machine.zone)
            });
            group.map_or(0, |group| group.voters.len())
        };
        let (engine, mut targets) = (machine.disk.engine(), Self::default());
        let mut unreplicated = Vec::new();
        for kind in [
            RecordKind::Version,
            RecordKind::MirrorVersion,
            RecordKind::RaftEntry,
        ] {
            let (from, to) = ([kind.number()], [kind.number() + 1]);
            engine.scan(&from, &to, &mut |stored, _| {
                match (kind, voters(stored)) {
                    (RecordKind::MirrorVersion, _) | (RecordKind::Version, 2..) => {
                        targets.records.push(stored.to_vec());
                    }
                    (_, 1) => unreplicated.push(stored.to_vec()),
                    _ => {}
                }
                ControlFlow::Continue(())
            })?;
        }
        for stored in unreplicated {
            let locations = engine.value_locations(&stored)?.into_iter();
            let starts = locations.map(|(file, range)| (file, range.start));
            targets.spared.extend(starts);
        }
        Ok(targets)
    }
}
