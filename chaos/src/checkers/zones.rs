//! Checks that when a write to a `sync` keyspace is acknowledged, it is durable in two zones and in
//! every zone that its receipt lists.
//!
//! The check runs at the moment when the leader acknowledges the write. It uses the entries that
//! each replica has written to its log by then, not the leader's view of its followers' progress.
//! Given this guarantee, the disks of any one zone can be lost permanently without losing an
//! acknowledged write (RPO 0). The nemesis wipes zones, and `durability` detects any write that is
//! missing at the end.
//!
//! A disk that was lost after it had stored the write still counts, because that is the one loss
//! that the write survives in the other zone.
//!
//! Receipts of retries are not checked, because a zone may have been wiped since the first
//! acknowledgment. Violations are reported under the name `zones`.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::{Dot, ZoneId};
use meridian_core::ids::GroupId;

use crate::sim::violation::{Checked, Violation};

/// The durable part of one replica's Raft log.
#[derive(Debug, Default)]
struct Log {
    /// The last index that a Raft snapshot covers.
    snapshot: u64,
    /// The term of each entry, by index.
    entries: BTreeMap<u64, u64>,
}

impl Log {
    /// Returns whether this log contains the entry that `leader` has at `index`.
    ///
    /// Two logs that agree on an entry also agree on all earlier entries (Raft's log matching
    /// property). So if a node crashed after writing an entry but before reporting it, its next
    /// append proves that it had the entry.
    fn holds(&self, index: u64, leader: &Self) -> bool {
        let same = |(at, term): (&u64, &u64)| leader.entries.get(at) == Some(term);
        index <= self.snapshot || self.entries.range(index..).any(same)
    }
}

/// Tracks the durable log of every replica and the log position of every write.
#[derive(Debug, Default)]
pub(super) struct Zones {
    logs: BTreeMap<(GroupId, usize, u32), Log>,
    /// The disk that each node currently uses, identified by the number of disks that the node lost
    /// before it.
    disks: BTreeMap<usize, u32>,
    effects: BTreeMap<Dot, (GroupId, u64)>,
    judged: BTreeSet<Dot>,
}

/// A node's acknowledgment of a write.
#[derive(Clone, Debug)]
pub struct Acked {
    /// The dot of the write.
    pub dot: Dot,
    /// The zones that the receipt lists as storing the write.
    pub zones: Vec<ZoneId>,
}

impl Zones {
    /// Records that an entry is durable in a replica's log. The entry replaces any entries at the
    /// same or a later index.
    pub(super) fn durable(&mut self, node: usize, group: GroupId, index: u64, term: u64) {
        let log = self.log(group, node);
        log.entries.split_off(&index);
        log.entries.insert(index, term);
    }

    /// Records that a replica has installed a Raft snapshot.
    pub(super) fn took_snapshot(&mut self, node: usize, group: GroupId, index: u64) {
        let log = self.log(group, node);
        log.snapshot = log.snapshot.max(index);
    }

    /// Records the log position of a write that took effect in a multi-zone group.
    pub(super) fn effect(&mut self, group: GroupId, index: u64, dot: Dot) {
        if group.spans_zones() {
            self.effects.entry(dot).or_insert((group, index));
        }
    }

    /// Records that a node has lost its disk.
    pub(super) fn wiped(&mut self, node: usize) {
        *self.disks.entry(node).or_default() += 1;
    }

    /// Records that a node now uses its disk from before the last loss (`is_old`), or its newest
    /// disk again.
    pub(super) fn put_back(&mut self, node: usize, is_old: bool) {
        let disk = self.disks.entry(node).or_default();
        *disk = if is_old {
            disk.saturating_sub(1)
        } else {
            *disk + 1
        };
    }

    fn log(&mut self, group: GroupId, node: usize) -> &mut Log {
        let disk = self.disk(node);
        self.logs.entry((group, node, disk)).or_default()
    }

    fn disk(&self, node: usize) -> u32 {
        self.disks.get(&node).copied().unwrap_or(0)
    }

    /// Checks that a write that `node` acknowledges is durable in two zones and in every zone that
    /// the receipt lists.
    pub(super) fn acknowledged(
        &mut self,
        now: u64,
        node: usize,
        acked: &Acked,
        zone_of: impl Fn(usize) -> ZoneId,
    ) -> Checked {
        let Some((group, index)) = self.effects.get(&acked.dot).copied() else {
            return Ok(());
        };
        if !self.judged.insert(acked.dot) {
            return Ok(());
        }
        let own = self.logs.get(&(group, node, self.disk(node)));
        let Some(own) = own.filter(|log| log.entries.contains_key(&index)) else {
            let message = format!(
                "n{} acknowledged write {} before appending it to its Raft log",
                node + 1,
                acked.dot
            );
            return Err(Violation::new("zones", now, message));
        };
        let logs = self.logs.iter().filter(|((of, ..), _)| *of == group);
        let holders: BTreeSet<ZoneId> = logs
            .filter(|(_, log)| log.holds(index, own))
            .map(|((_, node, _), _)| zone_of(*node))
            .collect();
        if holders.len() >= 2 && acked.zones.iter().all(|zone| holders.contains(zone)) {
            return Ok(());
        }
        Err(Violation::new(
            "zones",
            now,
            format!(
                "n{} acknowledged write {} as durable in zones {:?}, but it is durable only in {holders:?}",
                node + 1,
                acked.dot,
                acked.zones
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
    /// other nodes with the term that each has at that index, and `listed` contains the zones in
    /// the receipt.
    fn judge(others: &[(usize, u64)], named: &[u16]) -> Checked {
        let dot = Dot::new(Incarnation::new(ZoneId::GLOBAL, 7), 1);
        let mut zones = Zones::default();
        zones.effect(GROUP, 5, dot);
        zones.durable(0, GROUP, 5, 2);
        for (node, term) in others {
            zones.durable(*node, GROUP, 5, *term);
        }
        let acked = Acked {
            dot,
            zones: named.iter().map(|zone| ZoneId(*zone)).collect(),
        };
        zones.acknowledged(9, 0, &acked, zone)
    }

    #[test]
    fn a_write_in_two_zones_passes() {
        assert!(judge(&[(1, 2)], &[1, 2]).is_ok());
    }

    #[test]
    fn a_write_in_the_leaders_zone_alone_is_found() {
        assert!(judge(&[], &[1]).is_err());
        assert!(judge(&[(1, 1)], &[1]).is_err());
    }

    #[test]
    fn a_zone_that_is_named_and_lacks_the_write_is_found() {
        assert!(judge(&[(1, 2)], &[1, 2, 3]).is_err());
    }

    #[test]
    fn what_was_overwritten_does_not_count_and_what_a_lost_disk_held_does() {
        let dot = Dot::new(Incarnation::new(ZoneId::GLOBAL, 7), 1);
        let acked = Acked { dot, zones: vec![] };
        let mut zones = Zones::default();
        let judge = |zones: &mut Zones| {
            zones.judged.clear();
            zones.acknowledged(9, 0, &acked, zone)
        };
        zones.effect(GROUP, 5, dot);
        zones.durable(0, GROUP, 5, 2);
        zones.durable(1, GROUP, 5, 2);
        zones.durable(1, GROUP, 4, 3);
        assert!(judge(&mut zones).is_err());
        zones.took_snapshot(2, GROUP, 6);
        zones.wiped(2);
        assert!(judge(&mut zones).is_ok());
    }
}
