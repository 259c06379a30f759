//! Checks that an operation takes effect at most once within a zone, despite retries, leader
//! changes and restarts (invariant 8). An operation is identified by its op id.
//!
//! When a mode change replaces a keyspace with a new one, an operation takes effect in at most one
//! of them, regardless of zone. Promoting a mirror is an exception: the new keyspace may not know
//! the operations that the old one executed after the mirror's snapshot, so it executes them again.
//!
//! A zone that has executed an operation also never reports that a retry of it has had no effect, even after
//! it has forgotten the op id. Errors that describe only the attempt make no such claim.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::{Dot, OpId, ZoneId};
use meridian_core::error::{EffectStatus, Error};
use meridian_core::ids::{GroupId, KeyspaceId};

use super::dots::ObservedEffect;
use crate::history::OperationHistory;
use crate::keyspace_history::KeyspaceLineage;
use crate::violation::{CheckerResult, Violation};

/// One execution of a client operation: the dot that it got, and the keyspace and zone that
/// assigned this id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct OpExecution {
    keyspace: KeyspaceId,
    zone: ZoneId,
    dot: Dot,
}

/// Records the dots assigned to each operation, and detects operations that took effect twice.
#[derive(Debug, Default)]
pub(super) struct OpIdChecker {
    executions: BTreeMap<OpId, Vec<OpExecution>>,
    /// The keyspace in which each transaction committed last.
    commits: BTreeMap<OpId, KeyspaceId>,
    /// The keyspace and the zone of the groups that have executed each write or transaction.
    executed: BTreeSet<(OpId, KeyspaceId, ZoneId)>,
    /// The requests without a response that repeat an executed operation, by request id.
    retries: BTreeMap<u64, OpId>,
}

impl OpIdChecker {
    pub(super) fn record_execution(&mut self, op_id: OpId, group: GroupId) {
        self.executed.insert((op_id, group.keyspace, group.zone));
    }

    /// Records that a node of `zone` has received request `id`, an attempt of the operation `op_id`.
    pub(super) fn record_attempt(
        &mut self,
        id: u64,
        op_id: OpId,
        keyspace: KeyspaceId,
        zone: ZoneId,
    ) {
        let has_executed = |zone| self.executed.contains(&(op_id, keyspace, zone));
        if has_executed(zone) || has_executed(ZoneId::GLOBAL) {
            self.retries.insert(id, op_id);
        }
    }

    /// Checks the response to request `id`.
    pub(super) fn check_response(
        &mut self,
        now: u64,
        id: u64,
        error: Option<&Error>,
    ) -> CheckerResult {
        let denial = error.filter(|error| {
            error.effect() == EffectStatus::None && !error.describes_only_attempt()
        });
        let Some((op_id, error)) = self.retries.remove(&id).zip(denial) else {
            return Ok(());
        };

        let message = format!(
            "a retry of the applied operation {op_id} was reported to have no effect: {error:?}"
        );
        Err(Violation::new("op-ids", now, message))
    }

    /// Checks that a transaction does not commit both before and after a change of the keyspace's
    /// replication mode. Every replica reports each commit.
    pub(super) fn check_commit(
        &mut self,
        now: u64,
        op_id: OpId,
        keyspace: KeyspaceId,
        lineage: &KeyspaceLineage,
    ) -> CheckerResult {
        let other = self.commits.insert(op_id, keyspace);
        match other
            .filter(|other| *other != keyspace && lineage.era(*other) == lineage.era(keyspace))
        {
            None => Ok(()),
            Some(other) => {
                let message = format!(
                    "transaction {op_id} committed twice: in keyspace {other} and in keyspace {keyspace}"
                );
                Err(Violation::new("op-ids", now, message))
            }
        }
    }

    /// Records an applied write and checks that its operation was not executed before. A write that
    /// was replicated from another Raft group is skipped, because it was checked when that group
    /// applied it.
    pub(super) fn check_effect(
        &mut self,
        now: u64,
        effect: &ObservedEffect,
        lineage: &KeyspaceLineage,
    ) -> CheckerResult {
        let Some(op_id) = effect.op_id else {
            return Ok(());
        };
        let executions = self.executions.entry(op_id).or_default();
        if executions.iter().any(|earlier| earlier.dot == effect.dot) {
            return Ok(());
        }
        let current = OpExecution {
            keyspace: effect.group.keyspace,
            zone: effect.dot.zone(),
            dot: effect.dot,
        };
        // Two zones of a keyspace need not know each other's operations. A successor, however,
        // knows from the start every operation that its predecessor knew when it was sealed.
        let era = lineage.era(current.keyspace);
        let duplicate = executions
            .iter()
            .filter(|earlier| lineage.era(earlier.keyspace) == era)
            .find(|earlier| earlier.zone == current.zone || earlier.keyspace != current.keyspace);
        if let Some(first) = duplicate {
            return Err(Violation::new(
                "op-ids",
                now,
                format!(
                    "operation {op_id} on key {:?} was applied twice: as {} in keyspace {} and as {} in keyspace {}",
                    effect.key, first.dot, first.keyspace.0, current.dot, current.keyspace.0
                ),
            ));
        }
        executions.push(current);
        Ok(())
    }
}

/// Checks that no two operations on a key were acknowledged with the same dot. Each operation gets
/// one response, which contains one dot.
pub(super) fn check_receipts(history: &OperationHistory) -> CheckerResult {
    let mut owners: BTreeMap<(&[u8], Dot), usize> = BTreeMap::new();
    for (number, operation) in history.operations.iter().enumerate() {
        let (Some(receipt), Some(key)) = (operation.receipt(), operation.key()) else {
            continue;
        };
        if let Some(first) = owners.insert((key.as_ref(), receipt.dot), number) {
            return Err(Violation::new(
                "op-ids",
                operation.return_ns.unwrap_or(0),
                format!(
                    "operations {first} and {number} on key {key:?} were both acknowledged with the same write id {}",
                    receipt.dot
                ),
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use meridian_causal::Incarnation;
    use meridian_core::ids::ShardId;

    fn observed(group_zone: u16, dot_zone: u16, counter: u64) -> ObservedEffect {
        ObservedEffect {
            original_shard: ShardId(0),
            group: GroupId {
                keyspace: KeyspaceId::DEFAULT,
                shard: ShardId(0),
                zone: ZoneId(group_zone),
                epoch: 0,
            },
            index: counter,
            dot: Dot::new(Incarnation::new(ZoneId(dot_zone), 5), counter),
            key: Bytes::from_static(b"k"),
            op_id: Some(OpId { stamp_ms: 1, id: 2 }),
        }
    }

    #[test]
    fn retry_may_be_reported_without_effect_only_by_another_zone_or_for_the_attempt() {
        let (mut op_ids, effect) = (OpIdChecker::default(), observed(1, 1, 1));
        let op_id = effect.op_id.unwrap();
        op_ids.record_execution(op_id, effect.group);
        let mut is_accepted = |zone, error| {
            op_ids.record_attempt(7, op_id, effect.group.keyspace, ZoneId(zone));
            op_ids.check_response(0, 7, Some(&error)).is_ok()
        };

        assert!(!is_accepted(1, Error::DiskFull));
        assert!(is_accepted(2, Error::DiskFull));
        assert!(is_accepted(1, Error::NoQuorum));
        assert!(is_accepted(1, Error::OutcomeUnknown { op_id }));
    }

    #[test]
    fn operation_applied_in_two_zones_passes() {
        let (mut op_ids, lineage) = (OpIdChecker::default(), KeyspaceLineage::default());
        assert!(op_ids.check_effect(0, &observed(1, 1, 1), &lineage).is_ok());
        assert!(op_ids.check_effect(0, &observed(2, 2, 1), &lineage).is_ok());
        assert!(op_ids.check_effect(0, &observed(1, 2, 1), &lineage).is_ok());
    }

    #[test]
    fn transaction_that_commits_in_two_keyspaces_is_detected() {
        let (mut op_ids, lineage) = (OpIdChecker::default(), KeyspaceLineage::default());
        let op_id = OpId { stamp_ms: 1, id: 2 };
        let mut commit = |keyspace| op_ids.check_commit(0, op_id, KeyspaceId(keyspace), &lineage);
        assert!(commit(1).is_ok() && commit(1).is_ok());
        assert_eq!(commit(2).unwrap_err().check, "op-ids");
    }

    #[test]
    fn operation_applied_twice_in_a_zone_is_detected() {
        let (mut op_ids, lineage) = (OpIdChecker::default(), KeyspaceLineage::default());
        assert!(op_ids.check_effect(0, &observed(1, 1, 1), &lineage).is_ok());
        assert_eq!(
            op_ids
                .check_effect(0, &observed(1, 1, 2), &lineage)
                .unwrap_err()
                .check,
            "op-ids"
        );
    }
}
