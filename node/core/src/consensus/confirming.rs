//! Determines when a membership change is irreversible, so that the removed replicas may be erased.
//!
//! A change takes effect when it is applied, but no entry records that it is committed, so a voter
//! that restarts may not know. The leader therefore appends one more entry, the *barrier*, after it
//! has applied the last change. A replica that stores the barrier also stores, in the same batch, a
//! commit index that covers the change. Once the barrier is committed, no replica without it can be
//! elected.
//!
//! Without the barrier, this could happen: {A, B, C} becomes {A}, and B and C are erased. A loses
//! power before its commit index is on disk, and restarts as one of three voters. The group can
//! never elect a leader again.

use super::Group;
use super::members::Wanted;

/// The position of the empty entry that the leader appends after the last membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Confirming {
    /// The term in which this replica proposed the barrier.
    term: u64,
    index: u64,
}

impl Group {
    /// Returns whether the group has the `target` members, and will keep them after any failure.
    /// Proposes the barrier if this term has none yet. Called on each tick.
    pub(crate) fn has_settled(&mut self, wanted: &Wanted) -> bool {
        if !self.established() || !self.has_members(wanted) {
            self.confirming = None;
            return false;
        }
        let term = self.term();
        if self.confirming.is_some_and(|entry| entry.term == term) {
            return self.is_confirmed();
        }
        // Raft rejects proposals during a leadership transfer. The next tick retries.
        if self.raft.propose(Vec::new(), Vec::new()).is_ok() {
            let index = self.raft.raft.raft_log.last_index();
            self.confirming = Some(Confirming { term, index });
        }
        false
    }

    /// Whether the group has the `target` members and the barrier is committed. Unlike
    /// `confirm_members`, this proposes nothing.
    pub(crate) fn is_settled(&self, wanted: &Wanted) -> bool {
        self.established() && self.has_members(wanted) && self.is_confirmed()
    }

    fn is_confirmed(&self) -> bool {
        let committed = self.raft.raft.raft_log.committed;
        self.confirming
            .is_some_and(|entry| entry.term == self.term() && committed >= entry.index)
    }
}
