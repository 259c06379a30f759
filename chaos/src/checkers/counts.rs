//! Checks that, at the end of a run, every zone's counters equal the sum of the increments that no
//! reset has removed.
//!
//! The sum must include every such increment that was acknowledged, and may include only increments
//! that were sent. If it is uncertain whether a reset had seen an increment (see `visibility`),
//! both outcomes are accepted. Violations are reported under the name `counts`.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Dot, OpId, Version};

use super::dots::Seen;
use super::sight::Sight;
use super::state::FinalState;
use crate::sim::keys::COUNTED_FOR_A_TIME;
use crate::sim::violation::{Checked, Violation};

/// An increment or a reset that a client sent to a counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Act {
    /// The counter's key.
    pub key: Bytes,
    /// The amount to add, or `None` to reset the counter to 0.
    pub by: Option<i64>,
    /// Whether the update was acknowledged.
    pub acked: bool,
    /// Whether the update was sent more than once.
    pub repeated: bool,
}

/// Records all counter updates and checks the final values against them.
#[derive(Debug, Default)]
pub(super) struct Counts {
    acts: BTreeMap<u128, Act>,
    sight: Sight,
    /// The dots of each reset, with the era of the keyspace that issued them.
    resets: BTreeMap<u128, BTreeMap<Dot, usize>>,
}

impl Counts {
    pub(super) fn begins(&mut self, op_id: OpId, act: Act) {
        self.acts.insert(op_id.id, act);
    }

    pub(super) fn acknowledged(&mut self, op_id: OpId) {
        if let Some(act) = self.acts.get_mut(&op_id.id) {
            act.acked = true;
        }
    }

    pub(super) fn repeated(&mut self, op_id: OpId) {
        if let Some(act) = self.acts.get_mut(&op_id.id) {
            act.repeated = true;
        }
    }

    /// Records that a replica of a group has applied an effect. `era` is the number of promotions
    /// before the group's keyspace.
    pub(super) fn effect(&mut self, seen: &Seen, era: usize) {
        let Some(id) = seen.op_id.map(|op_id| op_id.id) else {
            return;
        };
        let Some(act) = self.acts.get(&id) else {
            return;
        };
        self.sight.effect(seen.group, id, act.by.is_none());
        if act.by.is_some() {
            return;
        }
        // A write that the old home zone executed after the promoted cut is executed again when it
        // is retried (`docs/internals/snapshot-mirroring.md`).
        let dots = self.resets.entry(id).or_default();
        if !dots.contains_key(&seen.dot) {
            if dots.values().any(|first| *first != era) {
                self.sight.rerun(id);
            }
            dots.insert(seen.dot, era);
        }
    }

    /// Returns the minimum and maximum that one increment can contribute to the final value.
    fn worth(&self, id: u128, act: &Act) -> (i64, i64) {
        let by = act.by.unwrap_or(0);
        let resets = self.acts.iter();
        let mut resets = resets.filter(|(_, reset)| reset.key == act.key && reset.by.is_none());
        let surely = resets
            .clone()
            .any(|(by, reset)| reset.acked && self.sight.has_surely_seen(*by, id));
        let perhaps = resets.any(|(by, _)| self.sight.may_have_seen(*by, id));
        match (surely, perhaps || !act.acked) {
            _ if !self.sight.took_effect(id) => (0, 0),
            (true, _) => (0, 0),
            (false, true) => (by.min(0), by.max(0)),
            (false, false) => (by, by),
        }
    }

    pub(super) fn check(&self, state: &FinalState) -> Checked {
        let acts = self.acts.iter();
        let lost = acts
            .clone()
            .find(|(id, act)| act.acked && !self.sight.took_effect(**id));
        if let Some((id, act)) = lost {
            let message =
                format!("counter update {act:?} (op id {id:x}) was acknowledged but never applied");
            return Err(Violation::new("counts", state.at_ns, message));
        }
        let promoted = state.lineage.promoted().is_some();
        let judged = acts.filter(|(_, act)| !act.key.starts_with(COUNTED_FOR_A_TIME));
        let mut bounds: BTreeMap<&Bytes, (i64, i64)> = BTreeMap::new();
        for (id, act) in judged {
            let (mut least, mut most) = self.worth(*id, act);
            if promoted && act.repeated {
                // A deposed home zone may also have applied the update, if the clocks do not reveal
                // that it was sent earlier. A reset in that zone removes only that copy.
                let by = act.by.unwrap_or(0);
                (least, most) = (least + by.min(0), most + by.max(0));
            }
            let bound = bounds.entry(&act.key).or_default();
            *bound = (bound.0 + least, bound.1 + most);
        }
        for replica in &state.replicas {
            for (key, (least, most)) in &bounds {
                let set = replica.sets.get(*key);
                let versions = set
                    .map(meridian_causal::SiblingSet::versions)
                    .unwrap_or_default();
                let live = versions.iter().filter(|version| version.is_live());
                let found = live.clone().find_map(Version::number).unwrap_or(0);
                if live.count() > 1 || found < *least || found > *most {
                    let node = replica.node + 1;
                    let message = format!(
                        "counter {key:?} is {found} on n{node}, expected a value from {least} to {most}; stored versions: {set:?}"
                    );
                    let acts = self.acts.iter().filter(|(_, act)| act.key == **key);
                    let told = acts.map(|(id, act)| {
                        let there = self.sight.took_effect(*id);
                        format!(
                            "counter update {act:?} (op id {id:x}, applied={there}) should change the counter by (min, max) = {:?}",
                            self.worth(*id, act)
                        )
                    });
                    let violation = Violation::new("counts", state.at_ns, message);
                    return Err(violation.with(told.collect()));
                }
            }
        }
        Ok(())
    }
}
