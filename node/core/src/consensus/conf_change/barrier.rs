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

use super::TargetMembers;
use crate::consensus::Group;

/// The position of the empty entry that the leader appends after the last membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::consensus) struct ConfChangeBarrier {
    /// The term in which this replica proposed the empty barrier entry.
    term: u64,
    index: u64,
}

impl Group {
    /// Returns whether the group has the `target` members, and will keep them after any failure.
    /// That requires a committed barrier (an empty entry after the last membership change), which
    /// this proposes if the current term has none yet. Called on each tick.
    pub(crate) fn confirm_members(&mut self, target: &TargetMembers) -> bool {
        if !self.has_committed_in_term() || !self.has_members(target) {
            self.conf_change_barrier = None;
            return false;
        }
        let term = self.term();
        if self
            .conf_change_barrier
            .is_some_and(|barrier| barrier.term == term)
        {
            return self.is_barrier_committed();
        }
        // Raft rejects proposals during a leadership transfer. The next tick retries.
        if self.raft.propose(Vec::new(), Vec::new()).is_ok() {
            let index = self.raft.raft.raft_log.last_index();
            self.conf_change_barrier = Some(ConfChangeBarrier { term, index });
        }
        false
    }

    /// Whether the group has the `target` members and the barrier is committed. Unlike
    /// `confirm_members`, this proposes nothing.
    pub(crate) fn has_confirmed_members(&self, target: &TargetMembers) -> bool {
        self.has_committed_in_term() && self.has_members(target) && self.is_barrier_committed()
    }

    fn is_barrier_committed(&self) -> bool {
        let committed = self.raft.raft.raft_log.committed;
        self.conf_change_barrier
            .is_some_and(|barrier| barrier.term == self.term() && committed >= barrier.index)
    }
}
