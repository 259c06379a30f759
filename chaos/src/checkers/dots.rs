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

use crate::sim::violation::{CheckerResult, Violation};

/// An effect that a replica has reported as applied.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ObservedEffect {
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
    ran_anti_entropy: bool,
    /// Whether anti-entropy is in progress according to the latest report. A leader may crash
    /// before it reports the end.
    in_anti_entropy: bool,
    /// Incarnations whose sequence number has jumped since the latest anti-entropy report.
    jumped: BTreeSet<Incarnation>,
}

/// Records every dot that was applied, and the progress of each group and replica.
#[derive(Debug, Default)]
pub(super) struct DotChecker {
    uses: BTreeMap<ShardDot, (Bytes, Option<OpId>)>,
    groups: BTreeMap<GroupId, GroupLog>,
    /// The position of each replica: its current log entry, and the number of that entry's effects
    /// that it has reported.
    replicas: BTreeMap<(usize, GroupId), (u64, usize)>,
}

impl DotChecker {
    /// Records that a node has restarted. The node reports entries again, starting from the state
    /// on its disk.
    pub(super) fn record_restart(&mut self, node: usize) {
        self.replicas.retain(|(owner, _), _| *owner != node);
    }

    /// Records that anti-entropy has started or finished, so the group's version vector may jump
    /// from now on. After it has finished, each incarnation may jump only once.
    pub(super) fn record_anti_entropy(&mut self, group: GroupId, is_finished: bool) {
        let log = self.groups.entry(group).or_default();
        (log.ran_anti_entropy, log.in_anti_entropy) = (true, !is_finished);
        log.jumped.clear();
    }

    /// Records and checks an effect. Returns `true` if no replica of the group has reported it
    /// before.
    pub(super) fn check_effect(
        &mut self,
        now: u64,
        node: usize,
        effect: &ObservedEffect,
    ) -> Result<bool, Box<Violation>> {
        self.check_unique(now, effect)?;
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

    fn check_unique(&mut self, now: u64, effect: &ObservedEffect) -> CheckerResult {
        let shard_dot = (effect.group.shard, effect.dot);
        let (key, op_id) = self
            .uses
            .entry(shard_dot)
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

impl GroupLog {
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
    use meridian_causal::ZoneId;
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
