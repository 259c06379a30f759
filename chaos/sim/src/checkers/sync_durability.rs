//! Checks that when a write to a `sync` keyspace is acknowledged, it is durable in two zones and in
//! every zone that the acknowledgment lists.
//!
//! The check runs at the moment when the leader acknowledges the write. It uses the entries that
//! each replica has written to its log by then, not the leader's view of its followers' progress.
//! Given this guarantee, the disks of any one zone can be lost permanently without losing an
//! acknowledged write (RPO 0). The simulator wipes the disks of entire zones, and `durability`
//! detects any write that is missing at the end.
//!
//! A disk that was lost after it had stored the write still counts, because that is the one loss
//! that the write survives in the other zone.
//!
//! A witness counts only for the entries that it has stored, and may discard only those that both
//! data zones have.
//!
//! Acknowledgments of retries are not checked, because a zone may have been wiped since the first
//! acknowledgment. Violations are reported under the name `zones`.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::{Dot, ZoneId};
use meridian_core::api::fast_path::LogPosition;
use meridian_core::ids::GroupId;

use crate::violation::{CheckerResult, Violation};

/// The durable part of one replica's Raft log.
#[derive(Debug, Default)]
struct DurableLog {
    /// The last index that a Raft snapshot covers.
    snapshot: u64,
    /// The last index that a witness has discarded or skipped.
    discarded: u64,
    /// The term of each entry, by index.
    entries: BTreeMap<u64, u64>,
}

impl DurableLog {
    /// Returns whether this log contains the entry that `leader` has at `index`.
    ///
    /// Two logs that agree on an entry also agree on all earlier entries (Raft's log matching
    /// property). So if a node crashed after writing an entry but before reporting it, its next
    /// append proves that it had the entry.
    fn has_entry(&self, index: u64, leader: &Self) -> bool {
        let same = |(at, term): (&u64, &u64)| leader.entries.get(at) == Some(term);
        let last = if index <= self.discarded {
            index
        } else {
            u64::MAX
        };
        index <= self.snapshot || self.entries.range(index..=last).any(same)
    }
}

/// Tracks the durable log of every replica and the log position of every write.
#[derive(Debug, Default)]
pub(super) struct SyncDurabilityChecker {
    logs: BTreeMap<(GroupId, usize, u32), DurableLog>,
    /// The disk that each node currently uses, identified by the number of disks that the node lost
    /// before it.
    disks: BTreeMap<usize, u32>,
    effects: BTreeMap<Dot, (GroupId, u64)>,
    checked: BTreeSet<Dot>,
}

/// A node's acknowledgment of a write.
#[derive(Clone, Debug)]
pub struct WriteAck {
    /// The unique id of the write.
    pub dot: Dot,
    /// The zones that the acknowledgment lists as storing the write.
    pub zones: Vec<ZoneId>,
}

impl SyncDurabilityChecker {
    /// Records that an entry is durable in a replica's log. The entry replaces any entries at the
    /// same or a later index.
    pub(super) fn record_durable(&mut self, node: usize, group: GroupId, index: u64, term: u64) {
        let log = self.log(group, node);
        log.entries.split_off(&index);
        log.entries.insert(index, term);
    }

    /// Records that a replica has installed a Raft snapshot.
    pub(super) fn record_snapshot(&mut self, node: usize, group: GroupId, index: u64) {
        let log = self.log(group, node);
        log.snapshot = log.snapshot.max(index);
    }

    /// Records that a witness no longer has, or has skipped, the entries through `index`.
    pub(super) fn record_discard(&mut self, node: usize, group: GroupId, index: u64) {
        let log = self.log(group, node);
        log.discarded = log.discarded.max(index);
    }

    /// Checks that two other zones have the committed `entry`, which a witness has discarded.
    pub(super) fn check_discard(
        &self,
        now: u64,
        (witness, group): (usize, GroupId),
        entry: LogPosition,
        zone_of: impl Fn(usize) -> ZoneId,
    ) -> CheckerResult {
        let has_entry = |log: &DurableLog| {
            entry.index <= log.snapshot
                || log
                    .entries
                    .range(entry.index..)
                    .any(|(_, term)| *term >= entry.term)
        };
        let logs = self
            .logs
            .iter()
            .filter(|((log_group, ..), log)| *log_group == group && has_entry(log));
        let mut holders: BTreeSet<ZoneId> = logs.map(|((_, node, _), _)| zone_of(*node)).collect();
        holders.remove(&zone_of(witness));
        if holders.len() >= 2 {
            return Ok(());
        }
        let message = format!(
            "the witness n{} discarded entry {} of group {group}, which only the zones {holders:?} have",
            witness + 1,
            entry.index
        );
        Err(Violation::new("zones", now, message))
    }

    /// Records the log position of a write that took effect in a multi-zone group.
    pub(super) fn record_effect(&mut self, group: GroupId, index: u64, dot: Dot) {
        if group.spans_zones() {
            self.effects.entry(dot).or_insert((group, index));
        }
    }

    /// Records that a node has lost its disk.
    pub(super) fn record_disk_loss(&mut self, node: usize) {
        *self.disks.entry(node).or_default() += 1;
    }

    /// Records that a node whose disk was replaced now runs on its previous disk (`is_old`), or on
    /// its newest one again.
    pub(super) fn record_disk_swap(&mut self, node: usize, is_old: bool) {
        let disk = self.disks.entry(node).or_default();
        *disk = if is_old {
            disk.saturating_sub(1)
        } else {
            *disk + 1
        };
    }

    fn log(&mut self, group: GroupId, node: usize) -> &mut DurableLog {
        let disk = self.disk(node);
        self.logs.entry((group, node, disk)).or_default()
    }

    fn disk(&self, node: usize) -> u32 {
        self.disks.get(&node).copied().unwrap_or(0)
    }

    /// Checks that a write that `node` acknowledges is durable in two zones and in every zone that
    /// the acknowledgment lists.
    pub(super) fn check_ack(
        &mut self,
        now: u64,
        node: usize,
        ack: &WriteAck,
        zone_of: impl Fn(usize) -> ZoneId,
    ) -> CheckerResult {
        let Some((group, index)) = self.effects.get(&ack.dot).copied() else {
            return Ok(());
        };
        if !self.checked.insert(ack.dot) {
            return Ok(());
        }
        let leader_log = self.logs.get(&(group, node, self.disk(node)));
        let Some(leader_log) = leader_log.filter(|log| log.entries.contains_key(&index)) else {
            let message = format!(
                "n{} acknowledged write {} before appending it to its Raft log",
                node + 1,
                ack.dot
            );
            return Err(Violation::new("zones", now, message));
        };
        let logs = self
            .logs
            .iter()
            .filter(|((log_group, ..), _)| *log_group == group);
        let holders: BTreeSet<ZoneId> = logs
            .filter(|(_, log)| log.has_entry(index, leader_log))
            .map(|((_, node, _), _)| zone_of(*node))
            .collect();
        if holders.len() >= 2 && ack.zones.iter().all(|zone| holders.contains(zone)) {
            return Ok(());
        }
        Err(Violation::new(
            "zones",
            now,
            format!(
                "n{} acknowledged write {} as durable in zones {:?}, but it is durable only in {holders:?}",
                node + 1,
                ack.dot,
                ack.zones
            ),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_causal::Incarnation;
    use meridian_core::ids::KeyspaceId;

    const GROUP: GroupId = GroupId {
        keyspace: KeyspaceId::DEFAULT,
        ..GroupId::CONTROL
    };

    fn zone(node: usize) -> ZoneId {
        ZoneId(u16::try_from(node).unwrap() + 1)
    }

    /// Checks an acknowledgment by node 0, which has applied entry 5 of term 2. `others` lists
    /// other nodes with the term that each has at that index, and `listed` contains the zones that
    /// the acknowledgment claims have the write.
    fn check_with_logs(others: &[(usize, u64)], listed: &[u16]) -> CheckerResult {
        let dot = Dot::new(Incarnation::new(ZoneId::GLOBAL, 7), 1);
        let mut zones = SyncDurabilityChecker::default();
        zones.record_effect(GROUP, 5, dot);
        zones.record_durable(0, GROUP, 5, 2);
        for (node, term) in others {
            zones.record_durable(*node, GROUP, 5, *term);
        }
        let ack = WriteAck {
            dot,
            zones: listed.iter().map(|zone| ZoneId(*zone)).collect(),
        };
        zones.check_ack(9, 0, &ack, zone)
    }

    #[test]
    fn write_durable_in_two_zones_passes() {
        assert!(check_with_logs(&[(1, 2)], &[1, 2]).is_ok());
    }

    #[test]
    fn write_durable_only_in_the_leaders_zone_is_detected() {
        assert!(check_with_logs(&[], &[1]).is_err());
        assert!(check_with_logs(&[(1, 1)], &[1]).is_err());
    }

    #[test]
    fn listed_zone_without_the_write_is_detected() {
        assert!(check_with_logs(&[(1, 2)], &[1, 2, 3]).is_err());
    }

    #[test]
    fn truncated_entry_does_not_count_but_an_entry_on_a_lost_disk_does() {
        let dot = Dot::new(Incarnation::new(ZoneId::GLOBAL, 7), 1);
        let ack = WriteAck { dot, zones: vec![] };
        let mut zones = SyncDurabilityChecker::default();
        let check = |zones: &mut SyncDurabilityChecker| {
            zones.checked.clear();
            zones.check_ack(9, 0, &ack, zone)
        };
        zones.record_effect(GROUP, 5, dot);
        zones.record_durable(0, GROUP, 5, 2);
        zones.record_durable(1, GROUP, 5, 2);
        zones.record_durable(1, GROUP, 4, 3);
        assert!(check(&mut zones).is_err());
        zones.record_snapshot(2, GROUP, 6);
        zones.record_disk_loss(2);
        assert!(check(&mut zones).is_ok());
    }
}
