//! Checks invariant 10: `apply` is a function of (state, entry), so every replica that applies an
//! entry makes the same writes.
//!
//! Also checks the Raft property that this depends on: a group has at most one leader per term.

use std::collections::BTreeMap;

use meridian_core::ids::GroupId;

use crate::sim::violation::{Checked, Violation};

/// Identifies an entry in a group's Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    /// The group whose log contains the entry.
    pub(super) group: GroupId,
    /// The entry's log index.
    pub(super) index: u64,
}

/// Records the writes of each applied entry and the leader of each term, and detects disagreements.
#[derive(Debug, Default)]
pub(super) struct Apply {
    /// For each entry, the hash of its writes and the node that applied it first.
    writes: BTreeMap<Entry, (u64, usize)>,
    leaders: BTreeMap<(GroupId, u64), usize>,
}

impl Apply {
    pub(super) fn applied(&mut self, now: u64, node: usize, entry: Entry, hash: u64) -> Checked {
        let (first_hash, first) = *self.writes.entry(entry).or_insert((hash, node));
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
                first + 1
            ),
        ))
    }

    pub(super) fn leads(&mut self, now: u64, node: usize, group: GroupId, term: u64) -> Checked {
        let first = *self.leaders.entry((group, term)).or_insert(node);
        if first == node {
            return Ok(());
        }
        Err(Violation::new(
            "leaders",
            now,
            format!(
                "group {group} has two leaders in term {term}: n{} and n{}",
                first + 1,
                node + 1
            ),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: Entry = Entry {
        group: GroupId::CONTROL,
        index: 7,
    };

    #[test]
    fn replicas_that_write_the_same_pass() {
        let mut apply = Apply::default();
        assert!(apply.applied(0, 0, ENTRY, 1).is_ok());
        assert!(apply.applied(0, 1, ENTRY, 1).is_ok());
    }

    #[test]
    fn a_replica_that_writes_something_else_is_found() {
        let mut apply = Apply::default();
        assert!(apply.applied(0, 0, ENTRY, 1).is_ok());
        assert_eq!(apply.applied(0, 1, ENTRY, 2).unwrap_err().check, "apply");
    }

    #[test]
    fn two_leaders_of_one_term_are_found() {
        let mut apply = Apply::default();
        assert!(apply.leads(0, 0, GroupId::CONTROL, 3).is_ok());
        assert!(apply.leads(0, 1, GroupId::CONTROL, 4).is_ok());
        assert_eq!(
            apply.leads(0, 1, GroupId::CONTROL, 3).unwrap_err().check,
            "leaders"
        );
    }
}
