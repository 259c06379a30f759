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
use meridian_core::salvage::has_complete_state;
use meridian_core::store::keys::{RecordKind, VersionKey};
use meridian_storage::{Engine, Read, StorageError};

use crate::cluster::Cluster;
use crate::cluster::client_events::Signal;
use crate::disk::ValueLocation;
use crate::node::SimNode;
use crate::rng::{MS, RandomDraws, SEC};
use crate::violation::{CheckerResult, Violation};
use crate::workloads::port::Port;
use crate::workloads::workload::Workload;

/// Maximum number of records whose values one fault damages.
const RECORDS_MAX: u64 = 16;

/// The state of the fault that flips bytes in the stored values of one node at a time.
#[derive(Debug, Default)]
pub(in crate::workloads) struct CorruptionFault {
    /// When the next fault starts, or the current one ends.
    due_ns: u64,
}

impl CorruptionFault {
    /// Injects or undoes the corruption of stored values if that is due, and polls a node's storage
    /// engine for damage as `kv-node` does.
    fn tick_corruption(&mut self, port: &mut Port<'_>, node: usize) -> CheckerResult {
        if !port.cluster.scenario.has_corruption && !port.cluster.scenario.has_rebuilds() {
            return Ok(());
        }
        let now = port.now();
        if now >= self.due_ns && !port.cluster.is_healing && !port.cluster.scenario.has_rebuilds() {
            if restore_value_files(port.cluster) {
                self.due_ns = now + port.cluster.damage.rng.between(100 * MS, 3 * SEC);
            } else {
                self.corrupt_value_files(port)
                    .map_err(|error| Violation::new("damage", now, error.to_string()))?;
            }
        }
        let records = port
            .cluster
            .nodes
            .get(node)
            .map(|machine| machine.disk.engine().damaged_records());
        let has_changed = if matches!(records, Some(Ok(records)) if !records.is_empty()) {
            port.cluster.nodes.reporting_damage.insert(node)
        } else {
            port.cluster.nodes.reporting_damage.remove(&node)
        };
        if has_changed {
            port.cluster.notify_condition(
                node,
                node,
                port.cluster.nodes.advertised_condition(node),
            )?;
        }
        Ok(())
    }

    fn corrupt_value_files(&mut self, port: &mut Port<'_>) -> Result<(), StorageError> {
        let now = port.now();
        self.due_ns = now + 100 * MS;
        let node = port.cluster.damage.rng.index(port.cluster.nodes.len());
        if flip_values(port.cluster, node)? {
            self.due_ns = now + port.cluster.damage.rng.between(SEC, 8 * SEC);
            port.cluster.damage.current = Some(node);
        }
        Ok(())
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

impl Workload for CorruptionFault {
    fn start(&mut self, port: &mut Port<'_>) {
        self.due_ns = port.cluster.damage.rng.between(2 * SEC, 6 * SEC);
    }

    fn on_signal(&mut self, port: &mut Port<'_>, signal: Signal) -> CheckerResult {
        if signal == Signal::Heal {
            restore_value_files(port.cluster);
        } else if let Signal::Tick(node) = signal {
            self.tick_corruption(port, node)?;
        }
        Ok(())
    }
}

/// Undoes the corruption that is currently injected into a node's value log files. Returns
/// false if there is none.
fn restore_value_files(cluster: &mut Cluster) -> bool {
    let Some(node) = cluster.damage.current.take() else {
        return false;
    };
    cluster
        .nodes
        .get(node)
        .inspect(|machine| machine.restore_value_files());
    cluster.note(format_args!("restore value files n{}", node + 1));
    true
}

/// Flips bytes in some of the values on `node`, and returns whether it found any to damage.
pub(super) fn flip_values(cluster: &mut Cluster, node: usize) -> Result<bool, StorageError> {
    let targets = find_targets(cluster, node)?;
    let Some((targets, machine)) = targets.zip(cluster.nodes.get(node)) else {
        return Ok(false);
    };

    let rng = &mut cluster.damage.rng;
    let mut damaged = 0;
    for _ in 0..rng.between(1, RECORDS_MAX) {
        if let Some(key) = rng.pick(&targets.records) {
            damaged += u64::from(machine.disk.corrupt_value(key, &targets.spared, rng)?);
        }
    }
    if damaged > 0 {
        cluster.damage.affected.insert(node);
        cluster.stats.values_damaged += damaged;
        cluster.note(format_args!("corrupt {damaged} values n{}", node + 1));
    }
    Ok(damaged > 0)
}

/// Returns the records that may be damaged on `node`, unless it is stopped or its salvage is unfinished.
fn find_targets(cluster: &Cluster, node: usize) -> Result<Option<CorruptionTargets>, StorageError> {
    let machine = cluster
        .nodes
        .get(node)
        .filter(|machine| !machine.has_failed());
    let Some((machine, catalog)) = machine.zip(machine.and_then(SimNode::catalog)) else {
        return Ok(None);
    };

    // A salvaged replica points into lost value files until a Raft snapshot replaces it.
    let mut groups = catalog.keyspaces.values().flat_map(|one| &one.groups);
    if cluster.losses.node_with_lost_tail == Some(node)
        && groups.any(|group| has_complete_state(&**machine.disk.engine(), group.id) == Ok(false))
    {
        return Ok(None);
    }

    let mut targets = CorruptionTargets::find(machine, &catalog)?;
    if cluster.scenario.has_rebuilds() {
        targets
            .records
            .retain(|key| !is_last_intact_copy(cluster, node, key));
    }
    Ok(Some(targets))
}

/// Returns whether the record `key` is damaged on another node, and no third node has the same
/// contents as `node`. Nothing could repair a value that is permanently damaged in every copy.
fn is_last_intact_copy(cluster: &Cluster, node: usize, key: &[u8]) -> bool {
    // A failed read would make the engine report the damage before the node has found it.
    let is_damaged = |other: &SimNode| other.disk.has_corrupted(key);
    let others = || {
        (0..)
            .zip(cluster.nodes.iter())
            .filter(|(index, _)| *index != node)
            .map(|(_, other)| other)
    };
    let read = |machine: &SimNode| machine.disk.engine().get(key).ok().flatten();
    others().any(is_damaged) && {
        let own = cluster.nodes.get(node).and_then(read);
        !others().any(|other| !is_damaged(other) && read(other) == own)
    }
}
