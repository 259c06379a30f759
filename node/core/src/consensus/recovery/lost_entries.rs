//! Detects a follower that has lost entries which it had acknowledged, because its store is an old copy.
//!
//! Raft never lowers its record of a follower's log, so it would not send those entries again, and would
//! count the follower as up to date. Such a follower cannot accept the commit index of a heartbeat. The
//! leader sees that in the responses, and then finds the end of the follower's log again. A follower that
//! also needs a snapshot responds only with requests for one, which Raft would discard as outdated.
//!
//! Invariant: the leader only ever underestimates a follower's log, so a false alarm costs one probe.

use std::collections::BTreeMap;

use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use crate::consensus::Group;
use crate::ids::ReplicaId;
use crate::marks::Mark;

/// The followers whose commit index is behind the one that their heartbeats carry.
#[derive(Debug, Default)]
pub(in crate::consensus) struct StalledCommits(BTreeMap<ReplicaId, StalledCommit>);

#[derive(Clone, Copy, Debug)]
struct StalledCommit {
    index: u64,
    /// The ticks for which the follower has reported that index.
    ticks: usize,
}

impl StalledCommits {
    pub(in crate::consensus) fn tick(&mut self) {
        for stalled in self.0.values_mut() {
            stalled.ticks = stalled.ticks.saturating_add(1);
        }
    }

    /// Records that `follower` has reported the commit index `index` instead of `expected`. Returns the
    /// ticks for which it has been behind without progress.
    fn record(&mut self, follower: ReplicaId, index: u64, expected: u64) -> usize {
        if index >= expected {
            self.0.remove(&follower);
            return 0;
        }

        let first = StalledCommit { index, ticks: 0 };
        let stalled = self.0.entry(follower).or_insert(first);
        if stalled.index != index {
            *stalled = first;
        }
        stalled.ticks
    }
}

impl Group {
    /// Probes the log of the sender of a response to a heartbeat again, if its commit index has been stuck for
    /// an election timeout.
    pub(in crate::consensus) fn detect_lost_entries(&mut self, response: &Message) {
        let is_current = response.term == self.term() && self.is_leader();
        let Some(commit) = reported_commit(response).filter(|_| is_current) else {
            return;
        };

        let (follower, log) = (ReplicaId(response.from), &self.raft.raft.raft_log);
        let (committed, last) = (log.committed, log.last_index());
        let progress = self.raft.raft.mut_prs().get_mut(follower.0);
        let Some(progress) = progress.filter(|found| found.state != ProgressState::Snapshot) else {
            return;
        };
        let expected = progress.matched.min(committed);
        if self.stalled_commits.record(follower, commit, expected) < self.election_ticks {
            return;
        }

        (progress.matched, progress.committed_index) = (commit, commit);
        Mark::LostEntriesProbed.reach();
        progress.become_probe();
        progress.next_idx = last.saturating_add(1);
        self.fast_path.forget_copy(follower);
    }
}

/// Returns the commit index of a follower, if `message` is one of its responses to a heartbeat.
fn reported_commit(message: &Message) -> Option<u64> {
    let kind = message.get_msg_type();
    if kind == MessageType::MsgAppendResponse && message.request_snapshot != raft::INVALID_INDEX {
        return Some(message.index);
    }
    (kind == MessageType::MsgHeartbeatResponse).then_some(message.commit)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOLLOWER: ReplicaId = ReplicaId(2);

    #[test]
    fn only_a_commit_index_that_stays_behind_counts_as_stalled() {
        let mut stalled = StalledCommits::default();
        let mut after_tick = |index| {
            stalled.tick();
            stalled.record(FOLLOWER, index, 10)
        };

        assert_eq!(
            [5, 5, 5, 6, 6, 10, 6].map(&mut after_tick),
            [0, 1, 2, 0, 1, 0, 0]
        );
    }
}
