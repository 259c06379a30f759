//! Checks invariant 8: an operation takes effect at most once within a zone, despite retries,
//! leader changes and restarts.
//!
//! Across alters, an operation takes effect in at most one keyspace of the lineage, regardless of
//! zone. Promotions are an exception: a keyspace created from a mirror may not know the operations
//! that its predecessor executed after the cut, so it executes them again.

use std::collections::BTreeMap;

use meridian_causal::{Dot, OpId, ZoneId};
use meridian_core::ids::KeyspaceId;

use super::dots::Seen;
use crate::sim::history::History;
use crate::sim::lineage::Lineage;
use crate::sim::violation::{Checked, Violation};

/// One execution of an operation: its dot, and the keyspace and zone of the group that assigned the
/// dot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Made {
    keyspace: KeyspaceId,
    zone: ZoneId,
    dot: Dot,
}

/// Records the dots assigned to each operation, and detects operations that took effect twice.
#[derive(Debug, Default)]
pub(super) struct OpIds {
    made: BTreeMap<OpId, Vec<Made>>,
    /// The keyspace in which each transaction committed last.
    commits: BTreeMap<OpId, KeyspaceId>,
}

impl OpIds {
    /// Checks that a transaction does not commit both before and after an alter. Every replica
    /// reports each commit.
    pub(super) fn committed(
        &mut self,
        now: u64,
        op_id: OpId,
        keyspace: KeyspaceId,
        lineage: &Lineage,
    ) -> Checked {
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

    /// Records an effect and checks that it does not duplicate an earlier execution. An effect that
    /// was replicated from another group is skipped, because it was checked when that group
    /// produced it.
    pub(super) fn effect(&mut self, now: u64, seen: &Seen, lineage: &Lineage) -> Checked {
        let Some(op_id) = seen.op_id else {
            return Ok(());
        };
        let all = self.made.entry(op_id).or_default();
        if all.iter().any(|one| one.dot == seen.dot) {
            return Ok(());
        }
        let made = Made {
            keyspace: seen.group.keyspace,
            zone: seen.dot.zone(),
            dot: seen.dot,
        };
        // Two zones of a keyspace need not know each other's operations. A successor, however,
        // knows from the start every operation that its predecessor knew when it was sealed.
        let era = lineage.era(made.keyspace);
        let twice = all
            .iter()
            .filter(|one| lineage.era(one.keyspace) == era)
            .find(|one| one.zone == made.zone || one.keyspace != made.keyspace);
        if let Some(first) = twice {
            return Err(Violation::new(
                "op-ids",
                now,
                format!(
                    "operation {op_id} on key {:?} was applied twice: as {} in keyspace {} and as {} in keyspace {}",
                    seen.key, first.dot, first.keyspace.0, made.dot, made.keyspace.0
                ),
            ));
        }
        all.push(made);
        Ok(())
    }
}

/// Checks that no two operations on a key were acknowledged with the same dot. Each operation gets
/// one response, and its receipt contains one dot.
pub(super) fn check_receipts(history: &History) -> Checked {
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
    use meridian_core::ids::{GroupId, KeyspaceId, ShardId};

    fn seen(group_zone: u16, dot_zone: u16, counter: u64) -> Seen {
        Seen {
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
    fn one_operation_in_two_zones_passes() {
        let (mut op_ids, lineage) = (OpIds::default(), Lineage::default());
        assert!(op_ids.effect(0, &seen(1, 1, 1), &lineage).is_ok());
        assert!(op_ids.effect(0, &seen(2, 2, 1), &lineage).is_ok());
        assert!(op_ids.effect(0, &seen(1, 2, 1), &lineage).is_ok());
    }

    #[test]
    fn a_transaction_that_commits_in_two_keyspaces_is_found() {
        let (mut op_ids, lineage) = (OpIds::default(), Lineage::default());
        let op_id = OpId { stamp_ms: 1, id: 2 };
        let mut commit = |keyspace| op_ids.committed(0, op_id, KeyspaceId(keyspace), &lineage);
        assert!(commit(1).is_ok() && commit(1).is_ok());
        assert_eq!(commit(2).unwrap_err().check, "op-ids");
    }

    #[test]
    fn one_operation_twice_in_a_zone_is_found() {
        let (mut op_ids, lineage) = (OpIds::default(), Lineage::default());
        assert!(op_ids.effect(0, &seen(1, 1, 1), &lineage).is_ok());
        assert_eq!(
            op_ids
                .effect(0, &seen(1, 1, 2), &lineage)
                .unwrap_err()
                .check,
            "op-ids"
        );
    }
}
