//! Checks invariant 3: no dot is used twice in a shard, and every receiver applies the dots of an
//! incarnation without gaps.
//!
//! A receiver is a group. Its replicas apply the same log, so the first replica that reports an
//! entry represents the group, and every other replica must report the same effects for that entry.
//! Anti-entropy advances a group's version vector, and with it the next expected sequence number.
//! Only then is a gap allowed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{Dot, Incarnation, OpId};
use meridian_core::ids::{GroupId, ShardId};

use crate::sim::violation::{Checked, Violation};

/// An effect that a replica has reported as applied.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Seen {
    /// The group that applied the effect.
    pub(super) group: GroupId,
    /// The index of the log entry that contains the effect.
    pub(super) index: u64,
    /// The dot of the write.
    pub(super) dot: Dot,
    /// The key that was written.
    pub(super) key: Bytes,
    /// The op id of the write, if it has one.
    pub(super) op_id: Option<OpId>,
}

/// A dot together with its shard. The groups of all keyspaces in a lineage share one space of dots,
/// and a run has only one lineage.
type ShardDot = (ShardId, Dot);

#[derive(Debug, Default)]
struct GroupLog {
    /// The dots of each log entry's effects, in order.
    entries: BTreeMap<u64, Vec<Dot>>,
    /// The last sequence number seen for each incarnation.
    last: BTreeMap<Incarnation, u64>,
    /// Whether the group has ever started anti-entropy.
    compared: bool,
    /// Whether anti-entropy is in progress according to the latest report. A leader may crash
    /// before it reports the end.
    compares: bool,
    /// Incarnations whose sequence number has jumped since the latest anti-entropy report.
    jumped: BTreeSet<Incarnation>,
}

/// Records every dot that was applied, and the progress of each group and replica.
#[derive(Debug, Default)]
pub(super) struct Dots {
    uses: BTreeMap<ShardDot, (Bytes, Option<OpId>)>,
    groups: BTreeMap<GroupId, GroupLog>,
    /// The position of each replica: its current log entry, and the number of that entry's effects
    /// that it has reported.
    replicas: BTreeMap<(usize, GroupId), (u64, usize)>,
}

impl Dots {
    /// Records that a node has restarted. The node reports entries again, starting from the state
    /// on its disk.
    pub(super) fn started(&mut self, node: usize) {
        self.replicas.retain(|(of, _), _| *of != node);
    }

    /// Records that anti-entropy has started or finished, so the group's version vector may jump
    /// from now on. After it has finished, each incarnation may jump only once.
    pub(super) fn compares(&mut self, group: GroupId, is_over: bool) {
        let log = self.groups.entry(group).or_default();
        (log.compared, log.compares) = (true, !is_over);
        log.jumped.clear();
    }

    /// Records and checks an effect. Returns `true` if no replica of the group has reported it
    /// before.
    pub(super) fn effect(
        &mut self,
        now: u64,
        node: usize,
        seen: &Seen,
    ) -> Result<bool, Box<Violation>> {
        self.check_use(now, seen)?;
        let place = self
            .replicas
            .entry((node, seen.group))
            .or_insert((seen.index, 0));
        if place.0 != seen.index {
            *place = (seen.index, 0);
        }
        let position = place.1;
        place.1 += 1;
        let log = self.groups.entry(seen.group).or_default();
        let effects = log.entries.entry(seen.index).or_default();
        match effects.get(position) {
            Some(dot) if *dot == seen.dot => Ok(false),
            Some(dot) => Err(Violation::new(
                "dots",
                now,
                format!(
                    "replicas diverged: the write in log entry {} of Raft group {} got id {} on n{}, but id {dot} on the replica that \
                     applied it first",
                    seen.index,
                    seen.group,
                    seen.dot,
                    node + 1
                ),
            )),
            None => {
                effects.push(seen.dot);
                log.check_gap(now, seen).map(|()| true)
            }
        }
    }

    fn check_use(&mut self, now: u64, seen: &Seen) -> Checked {
        let place = (seen.group.shard, seen.dot);
        let (key, op_id) = self
            .uses
            .entry(place)
            .or_insert_with(|| (seen.key.clone(), seen.op_id));
        if *key == seen.key && *op_id == seen.op_id {
            return Ok(());
        }
        Err(Violation::new(
            "dots",
            now,
            format!(
                "two writes in shard {1} got the same write id {0}: one to key {key:?} (op id {op_id:?}) and one to key \
                 {2:?} (op id {3:?})",
                seen.dot, seen.group.shard.0, seen.key, seen.op_id
            ),
        ))
    }
}

impl GroupLog {
    fn check_gap(&mut self, now: u64, seen: &Seen) -> Checked {
        let incarnation = seen.dot.incarnation;
        let last = self.last.insert(incarnation, seen.dot.counter).unwrap_or(0);
        let follows = seen.dot.counter == last + 1;
        let may_jump = self.compared && seen.dot.counter > last;
        if follows || (may_jump && (self.jumped.insert(incarnation) || self.compares)) {
            return Ok(());
        }
        Err(Violation::new(
            "dots",
            now,
            format!(
                "Raft group {} applied write {} out of order: the previous write had sequence number {last} (detected at log entry {})",
                seen.group, seen.dot, seen.index
            ),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_causal::ZoneId;
    use meridian_core::ids::KeyspaceId;

    fn seen(index: u64, counter: u64, key: &'static str) -> Seen {
        let incarnation = Incarnation::new(ZoneId(1), 5);
        Seen {
            group: GroupId {
                keyspace: KeyspaceId::DEFAULT,
                shard: ShardId(0),
                zone: ZoneId(2),
                epoch: 0,
            },
            index,
            dot: Dot::new(incarnation, counter),
            key: Bytes::from_static(key.as_bytes()),
            op_id: None,
        }
    }

    #[test]
    fn a_gapless_run_seen_by_two_replicas_passes() {
        let mut dots = Dots::default();
        assert_eq!(dots.effect(0, 0, &seen(5, 1, "a")), Ok(true));
        assert_eq!(dots.effect(0, 0, &seen(6, 2, "b")), Ok(true));
        assert_eq!(dots.effect(0, 1, &seen(5, 1, "a")), Ok(false));
    }

    #[test]
    fn a_gap_is_found() {
        let mut dots = Dots::default();
        assert_eq!(dots.effect(0, 0, &seen(5, 1, "a")), Ok(true));
        assert!(dots.effect(0, 0, &seen(6, 3, "b")).is_err());
    }

    #[test]
    fn a_jump_passes_once_after_anti_entropy() {
        let mut dots = Dots::default();
        assert_eq!(dots.effect(0, 0, &seen(5, 1, "a")), Ok(true));
        dots.compares(seen(0, 1, "a").group, true);
        assert_eq!(dots.effect(0, 0, &seen(6, 9, "b")), Ok(true));
        assert!(dots.effect(0, 0, &seen(7, 12, "c")).is_err());
    }

    #[test]
    fn a_dot_used_for_two_keys_is_found() {
        let mut dots = Dots::default();
        assert_eq!(dots.effect(0, 0, &seen(5, 1, "a")), Ok(true));
        assert!(dots.effect(0, 1, &seen(5, 1, "b")).is_err());
    }
}
