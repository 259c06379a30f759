//! Checks that dots are unique in a shard, and that every Raft group applies them without gaps
//! (invariant 3).
//!
//! A dot consists of an incarnation and a sequence number. A group's replicas apply the same log,
//! so the first replica that reports an entry represents the group, and every other replica must
//! report the same writes for that entry. Anti-entropy advances a group's version vector, and with
//! it the next expected sequence number of an incarnation. Only then is a gap allowed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{Dot, Incarnation, OpId, ZoneId};
use meridian_core::ids::{GroupId, ShardId};

use crate::violation::{CheckerResult, Violation};

/// A committed write that a replica has reported as applied.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ObservedEffect {
    /// The Raft group that applied the write.
    pub(super) group: GroupId,
    /// The shard from which the group descends. A shard and its children share one space of dots.
    pub(super) original_shard: ShardId,
    /// The index of the Raft log entry that contains the write.
    pub(super) index: u64,
    /// The unique id of the write.
    pub(super) dot: Dot,
    /// The key that was written.
    pub(super) key: Bytes,
    /// The op id that the client attached to the write, if there is one.
    pub(super) op_id: Option<OpId>,
}

impl ObservedEffect {
    /// Returns whether the write only stands for one that a split has assigned to another shard.
    pub(super) const fn is_placeholder(&self) -> bool {
        self.key.is_empty()
    }
}

/// A dot together with its original shard. The keyspace need not be included: a run has one
/// keyspace, and those that replace it in mode changes or failovers share its space of dots.
type ShardDot = (ShardId, Dot);

#[derive(Debug, Default)]
struct GroupDotLog {
    /// The ids of the writes in each log entry, in order, by log index.
    entries: BTreeMap<u64, Vec<Dot>>,
    /// The last sequence number that the group applied from each incarnation.
    last: BTreeMap<Incarnation, u64>,
    /// Whether the group has ever started anti-entropy.
    ran_anti_entropy: bool,
    /// Whether anti-entropy is in progress according to the latest report. A leader may crash
    /// before it reports the end.
    in_anti_entropy: bool,
    /// The incarnations whose sequence numbers have skipped ahead since anti-entropy was last
    /// reported to start or finish.
    jumped: BTreeSet<Incarnation>,
}

/// Detects dots that are reused or applied out of sequence. Records every applied dot, and the
/// progress of each Raft group and replica.
#[derive(Debug, Default)]
pub(super) struct DotChecker {
    uses: BTreeMap<ShardDot, (Bytes, Option<OpId>)>,
    groups: BTreeMap<GroupId, GroupDotLog>,
    /// The position of each replica: its current log entry, and the number of that entry's writes
    /// that it has reported.
    replicas: BTreeMap<(usize, GroupId), (u64, usize)>,
}

impl DotChecker {
    /// Forgets the progress of the groups that have all their replicas in `zone`. Their dots stay in use.
    pub(super) fn forget_logs(&mut self, zone: ZoneId) {
        for (_, log) in self
            .groups
            .iter_mut()
            .filter(|(group, _)| group.zone == zone)
        {
            // Each sequence resumes at an unknown number, as it does after anti-entropy.
            *log = GroupDotLog {
                ran_anti_entropy: true,
                ..GroupDotLog::default()
            };
        }
    }

    /// Records that a node has restarted. The node then reports applied log entries again, starting
    /// from the state on its disk.
    pub(super) fn record_restart(&mut self, node: usize) {
        self.replicas.retain(|(owner, _), _| *owner != node);
    }

    /// Records that anti-entropy has started or finished, so the group's version vector may jump
    /// from now on. After it has finished, the sequence number in each entry of the vector may jump
    /// only once.
    pub(super) fn record_anti_entropy(&mut self, group: GroupId, is_finished: bool) {
        let log = self.groups.entry(group).or_default();
        (log.ran_anti_entropy, log.in_anti_entropy) = (true, !is_finished);
        log.jumped.clear();
    }

    /// Records an applied write, and checks that its id is unique and in sequence. Returns `true`
    /// if no replica of the group has reported the write before.
    pub(super) fn check_effect(
        &mut self,
        now: u64,
        node: usize,
        effect: &ObservedEffect,
    ) -> Result<bool, Box<Violation>> {
        if !effect.is_placeholder() {
            self.check_unique(now, effect)?;
        }
        let cursor = self
            .replicas
            .entry((node, effect.group))
            .or_insert((effect.index, 0));
        if cursor.0 != effect.index {
            *cursor = (effect.index, 0);
        }
        let position = cursor.1;
        cursor.1 += 1;
        let log = self.groups.entry(effect.group).or_default();
        let effects = log.entries.entry(effect.index).or_default();
        match effects.get(position) {
            Some(dot) if *dot == effect.dot => Ok(false),
            Some(dot) => Err(Violation::new(
                "dots",
                now,
                format!(
                    "replicas diverged: the write in log entry {} of Raft group {} got id {} on n{}, but id {dot} on the replica that \
                     applied it first",
                    effect.index,
                    effect.group,
                    effect.dot,
                    node + 1
                ),
            )),
            None => {
                effects.push(effect.dot);
                log.check_gap(now, effect).map(|()| true)
            }
        }
    }

    /// Returns the key of the write that `placeholder` stands for, if a replica has reported it.
    pub(super) fn replaced_key(&self, placeholder: &ObservedEffect) -> Option<&Bytes> {
        let shard_dot = (placeholder.original_shard, placeholder.dot);
        self.uses.get(&shard_dot).map(|(key, _)| key)
    }

    /// Returns whether zones have applied one operation on `key` more than once, each under its own dot.
    pub(super) fn has_repeated_operation(&self, key: &Bytes) -> bool {
        let mut seen = BTreeSet::new();
        let uses = self.uses.values().filter(|(written, _)| written == key);
        uses.filter_map(|(_, op_id)| *op_id)
            .any(|op_id| !seen.insert(op_id))
    }

    fn check_unique(&mut self, now: u64, effect: &ObservedEffect) -> CheckerResult {
        let (key, op_id) = self
            .uses
            .entry((effect.original_shard, effect.dot))
            .or_insert_with(|| (effect.key.clone(), effect.op_id));
        if *key == effect.key && *op_id == effect.op_id {
            return Ok(());
        }
        Err(Violation::new(
            "dots",
            now,
            format!(
                "two writes in shard {1} got the same write id {0}: one to key {key:?} (op id {op_id:?}) and one to key \
                 {2:?} (op id {3:?})",
                effect.dot, effect.group.shard.0, effect.key, effect.op_id
            ),
        ))
    }
}

impl GroupDotLog {
    fn check_gap(&mut self, now: u64, effect: &ObservedEffect) -> CheckerResult {
        let incarnation = effect.dot.incarnation;
        let last = self
            .last
            .insert(incarnation, effect.dot.counter)
            .unwrap_or(0);
        let is_next = effect.dot.counter == last + 1;
        let may_jump = self.ran_anti_entropy && effect.dot.counter > last;
        if is_next || (may_jump && (self.jumped.insert(incarnation) || self.in_anti_entropy)) {
            return Ok(());
        }
        Err(Violation::new(
            "dots",
            now,
            format!(
                "Raft group {} applied write {} out of order: the previous write had sequence number {last} (detected at log entry {})",
                effect.group, effect.dot, effect.index
            ),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_core::ids::KeyspaceId;

    fn observed(index: u64, counter: u64, key: &'static str) -> ObservedEffect {
        let incarnation = Incarnation::new(ZoneId(1), 5);
        ObservedEffect {
            group: GroupId {
                keyspace: KeyspaceId::DEFAULT,
                shard: ShardId(0),

                zone: ZoneId(2),
                epoch: 0,
            },
            original_shard: ShardId(0),
            index,
            dot: Dot::new(incarnation, counter),
            key: Bytes::from_static(key.as_bytes()),
            op_id: None,
        }
    }

    #[test]
    fn gapless_dots_on_two_replicas_pass() {
        let mut dots = DotChecker::default();
        assert_eq!(dots.check_effect(0, 0, &observed(5, 1, "a")), Ok(true));
        assert_eq!(dots.check_effect(0, 0, &observed(6, 2, "b")), Ok(true));
        assert_eq!(dots.check_effect(0, 1, &observed(5, 1, "a")), Ok(false));
    }

    #[test]
    fn gap_is_detected() {
        let mut dots = DotChecker::default();
        assert_eq!(dots.check_effect(0, 0, &observed(5, 1, "a")), Ok(true));
        assert!(dots.check_effect(0, 0, &observed(6, 3, "b")).is_err());
    }

    #[test]
    fn one_jump_is_allowed_after_anti_entropy() {
        let mut dots = DotChecker::default();
        assert_eq!(dots.check_effect(0, 0, &observed(5, 1, "a")), Ok(true));
        dots.record_anti_entropy(observed(0, 1, "a").group, true);
        assert_eq!(dots.check_effect(0, 0, &observed(6, 9, "b")), Ok(true));
        assert!(dots.check_effect(0, 0, &observed(7, 12, "c")).is_err());
    }

    #[test]
    fn dot_used_for_two_keys_is_detected() {
        let mut dots = DotChecker::default();
        assert_eq!(dots.check_effect(0, 0, &observed(5, 1, "a")), Ok(true));
        assert!(dots.check_effect(0, 1, &observed(5, 1, "b")).is_err());
    }
}
