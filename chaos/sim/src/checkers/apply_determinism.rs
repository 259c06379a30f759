//! Checks that applying a Raft log entry is deterministic, so every replica that applies the entry
//! makes the same writes (invariant 10).
//!
//! Also checks the Raft property that this depends on: a group has at most one leader per term.

use std::collections::BTreeMap;

use meridian_causal::ZoneId;
use meridian_core::ids::GroupId;

use crate::violation::{CheckerResult, Violation};

/// Identifies an entry in a group's Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogEntryId {
    /// The group whose log contains the entry.
    pub(super) group: GroupId,
    /// The entry's log index.
    pub(super) index: u64,
}

/// Records the writes of each applied entry and the leader of each term, and detects disagreements.
#[derive(Debug, Default)]
pub(super) struct ApplyChecker {
    /// For each entry, the hash of its writes and the node that applied it first.
    writes: BTreeMap<LogEntryId, (u64, usize)>,
    leaders: BTreeMap<(GroupId, u64), usize>,
}

impl ApplyChecker {
    /// Forgets the entries of the groups that have all their replicas in `zone`.
    pub(super) fn forget_logs(&mut self, zone: ZoneId) {
        self.writes.retain(|entry, _| entry.group.zone != zone);
    }

    pub(super) fn check_applied(
        &mut self,
        now: u64,
        node: usize,
        entry: LogEntryId,
        hash: u64,
    ) -> CheckerResult {
        let (first_hash, first_node) = *self.writes.entry(entry).or_insert((hash, node));
        if first_hash == hash {
            return Ok(());
        }
        Err(Violation::new(
            "apply",
            now,
            format!(
                "replicas diverged: applying log entry {} of group {} gave write hash {hash:016x} on n{} but {first_hash:016x} on n{}",
                entry.index,
                entry.group,
                node + 1,
                first_node + 1
            ),
        ))
    }

    pub(super) fn check_leader(
        &mut self,
        now: u64,
        node: usize,
        group: GroupId,
        term: u64,
    ) -> CheckerResult {
        let first_node = *self.leaders.entry((group, term)).or_insert(node);
        if first_node == node {
            return Ok(());
        }
        Err(Violation::new(
            "leaders",
            now,
            format!(
                "group {group} has two leaders in term {term}: n{} and n{}",
                first_node + 1,
                node + 1
            ),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: LogEntryId = LogEntryId {
        group: GroupId::CONTROL,
        index: 7,
    };

    #[test]
    fn replicas_with_identical_writes_pass() {
        let mut apply = ApplyChecker::default();
        assert!(apply.check_applied(0, 0, ENTRY, 1).is_ok());
        assert!(apply.check_applied(0, 1, ENTRY, 1).is_ok());
    }

    #[test]
    fn replica_with_different_writes_is_detected() {
        let mut apply = ApplyChecker::default();
        assert!(apply.check_applied(0, 0, ENTRY, 1).is_ok());
        assert_eq!(
            apply.check_applied(0, 1, ENTRY, 2).unwrap_err().check,
            "apply"
        );
    }

    #[test]
    fn two_leaders_in_one_term_are_detected() {
        let mut apply = ApplyChecker::default();
        assert!(apply.check_leader(0, 0, GroupId::CONTROL, 3).is_ok());
        assert!(apply.check_leader(0, 1, GroupId::CONTROL, 4).is_ok());
        assert_eq!(
            apply
                .check_leader(0, 1, GroupId::CONTROL, 3)
                .unwrap_err()
                .check,
            "leaders"
        );
    }
}
