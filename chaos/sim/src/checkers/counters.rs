//! Checks that, at the end of a run, every zone's counters equal the sum of the increments that no
//! reset has removed.
//!
//! The sum must include every such increment that was acknowledged, and may include only increments
//! that were sent. If it is uncertain whether a reset had seen an increment (see
//! `write_visibility`), both outcomes are accepted. Violations are reported under the name
//! `counts`.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Dot, GroupedVersion, OpId};

use super::dots::ObservedEffect;
use super::final_state::FinalClusterState;
use super::write_visibility::WriteVisibility;
use crate::key_prefixes::TTL_COUNTER_PREFIX;
use crate::violation::{CheckerResult, Violation};

/// An increment or a reset that a client sent to a counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CounterUpdate {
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
pub(super) struct CounterChecker {
    updates: BTreeMap<u128, CounterUpdate>,
    visibility: WriteVisibility,
    /// For each counter reset, by op id: the dots under which it was applied, each with the number
    /// of mirror promotions that preceded its keyspace.
    resets: BTreeMap<u128, BTreeMap<Dot, usize>>,
}

impl CounterChecker {
    pub(super) fn record_start(&mut self, op_id: OpId, update: CounterUpdate) {
        self.updates.insert(op_id.id, update);
    }

    pub(super) fn record_ack(&mut self, op_id: OpId) {
        if let Some(update) = self.updates.get_mut(&op_id.id) {
            update.acked = true;
        }
    }

    pub(super) fn record_retry(&mut self, op_id: OpId) {
        if let Some(update) = self.updates.get_mut(&op_id.id) {
            update.repeated = true;
        }
    }

    /// Records that a replica has applied a counter update. `era` is the number of mirror
    /// promotions that preceded the replica's keyspace.
    pub(super) fn record_effect(&mut self, effect: &ObservedEffect, era: usize) {
        let Some(id) = effect.op_id.map(|op_id| op_id.id) else {
            return;
        };
        let Some(update) = self.updates.get(&id) else {
            return;
        };
        self.visibility
            .record_effect(effect.group, id, update.by.is_none());
        if update.by.is_some() {
            return;
        }
        // A write that the old home zone executed after the promoted cut is executed again when it
        // is retried (`docs/internals/snapshot-mirroring.md`).
        let dots = self.resets.entry(id).or_default();
        if !dots.contains_key(&effect.dot) {
            if dots.values().any(|first| *first != era) {
                self.visibility.record_rerun(id);
            }
            dots.insert(effect.dot, era);
        }
    }

    /// Returns the minimum and maximum that one increment can contribute to the final value.
    fn contribution(&self, id: u128, update: &CounterUpdate) -> (i64, i64) {
        let by = update.by.unwrap_or(0);
        let resets = self.updates.iter();
        let mut resets = resets.filter(|(_, reset)| reset.key == update.key && reset.by.is_none());
        let is_reset = resets
            .clone()
            .any(|(by, reset)| reset.acked && self.visibility.has_certainly_seen(*by, id));
        let may_be_reset = resets.any(|(by, _)| self.visibility.may_have_seen(*by, id));
        match (is_reset, may_be_reset || !update.acked) {
            _ if !self.visibility.took_effect(id) => (0, 0),
            (true, _) => (0, 0),
            (false, true) => (by.min(0), by.max(0)),
            (false, false) => (by, by),
        }
    }

    pub(super) fn check(&self, state: &FinalClusterState) -> CheckerResult {
        let updates = self.updates.iter();
        let lost = updates
            .clone()
            .find(|(id, update)| update.acked && !self.visibility.took_effect(**id));
        if let Some((id, update)) = lost {
            let message = format!(
                "counter update {update:?} (op id {id:x}) was acknowledged but never applied"
            );
            return Err(Violation::new("counts", state.at_ns, message));
        }
        let promoted = state.lineage.first_promoted().is_some();
        let checked = updates.filter(|(_, update)| !update.key.starts_with(TTL_COUNTER_PREFIX));
        let mut bounds: BTreeMap<&Bytes, (i64, i64)> = BTreeMap::new();
        for (id, update) in checked {
            let (mut min, mut max) = self.contribution(*id, update);
            if promoted && update.repeated {
                // A deposed home zone may also have applied the update, if the clocks do not reveal
                // that it was sent earlier. A reset in that zone removes only that copy.
                let by = update.by.unwrap_or(0);
                (min, max) = (min + by.min(0), max + by.max(0));
            }
            let bound = bounds.entry(&update.key).or_default();
            *bound = (bound.0 + min, bound.1 + max);
        }
        for replica in &state.replicas {
            for (key, (min, max)) in &bounds {
                let set = replica.sets.get(*key);
                let versions = set
                    .map(meridian_causal::SiblingSet::versions)
                    .unwrap_or_default();
                let live = versions.iter().filter(|version| version.is_live());
                let found = live.clone().find_map(GroupedVersion::number).unwrap_or(0);
                if live.count() > 1 || found < *min || found > *max {
                    let node = replica.node + 1;
                    let message = format!(
                        "counter {key:?} is {found} on n{node}, expected a value from {min} to {max}; stored versions: {set:?}"
                    );
                    let updates = self
                        .updates
                        .iter()
                        .filter(|(_, update)| update.key == **key);
                    let details = updates.map(|(id, update)| {
                        let applied = self.visibility.took_effect(*id);
                        format!(
                            "counter update {update:?} (op id {id:x}, applied={applied}) should change the counter by (min, max) = {:?}",
                            self.contribution(*id, update)
                        )
                    });
                    let violation = Violation::new("counts", state.at_ns, message);
                    return Err(violation.with_details(details.collect()));
                }
            }
        }
        Ok(())
    }
}
