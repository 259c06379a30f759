//! Decides when a leader sends entries to the witness.
//!
//! An empty snapshot at a committed index never discards a needed copy. If the witness has that
//! entry, Raft keeps its log. If it does not, the entry was committed by the two data zones, which
//! therefore have all earlier entries too. This does not hold for a witness that is joining, because
//! the entry may have been committed with the witness that it replaces.

use raft::eraftpb::{Message, MessageType};
use raft::{Progress, ProgressState};

use super::lag_detector::LagDetector;
use crate::consensus::Group;
use crate::ids::ReplicaId;

/// The pending snapshot index of a parked witness. Raft sends only heartbeats to a follower until it
/// has reached that index.
const PARKED: u64 = u64::MAX;

fn is_parked(progress: &Progress) -> bool {
    progress.state == ProgressState::Snapshot && progress.pending_snapshot == PARKED
}

impl Group {
    /// Whether `replica` is a witness to which this leader sends only heartbeats.
    pub(in crate::consensus) fn is_parked(&self, replica: ReplicaId) -> bool {
        self.raft.raft.prs().get(replica.0).is_some_and(is_parked)
    }

    /// Restarts the detection of lag after a change of leadership. Must be called while the times of
    /// the peers' last messages are still known.
    pub(in crate::consensus) fn reset_witness_feed(&mut self) {
        if let Some(witness) = &mut self.witness {
            (witness.lag, witness.backlog_bytes) = (LagDetector::default(), 0);
            self.tick_witness_feed();
        }
    }

    /// Parks or resumes the witness, if this replica is the leader.
    pub(super) fn tick_witness_feed(&mut self) {
        if !self.is_leader() {
            return;
        }
        let silent_ticks = self.election_ticks / 2;
        let is_heard = |voter: ReplicaId| {
            voter == self.replica || self.activity.is_active_within(voter, silent_ticks)
        };
        let is_silent = !self.data_voters().all(is_heard);
        let (stored, last) = (
            self.stored_in_both_zones(),
            self.raft.raft.raft_log.last_index(),
        );
        let Some(witness) = &mut self.witness else {
            return;
        };
        witness
            .lag
            .tick(stored, last, is_silent, self.election_ticks);
        let is_needed = witness.lag.is_lagging() && !witness.bugs.starves.is_on();
        let members = self.raft.raft.prs().iter().map(|(id, _)| ReplicaId(*id));
        let mut witnesses: Vec<ReplicaId> = members
            .filter(|id| *id != self.replica && self.is_witness_replica(*id))
            .collect();
        witnesses.sort_unstable();
        for replica in witnesses {
            if self.is_joining(replica) {
                self.feed(replica, stored >= self.machine.applied());
            } else if is_needed {
                self.feed(replica, true);
            } else if let Some(progress) = self.raft.raft.mut_prs().get_mut(replica.0) {
                progress.become_snapshot(PARKED);
            }
        }
    }

    /// Whether `replica` was not yet a voter of the last complete configuration.
    fn is_joining(&self, replica: ReplicaId) -> bool {
        let conf = self.log().conf();
        let voters = if conf.voters_outgoing.is_empty() {
            &conf.voters
        } else {
            &conf.voters_outgoing
        };
        !voters.contains(&replica.0)
    }

    /// Lets Raft send entries to a witness. If the witness is parked or behind the start of the log,
    /// and `may_skip` is set, it first gets an empty snapshot.
    fn feed(&mut self, replica: ReplicaId, may_skip: bool) {
        let Some(progress) = self.raft.raft.prs().get(replica.0) else {
            return;
        };
        let is_stuck = is_parked(progress) || progress.next_idx <= self.log().truncated().index;
        if !is_stuck || !may_skip || self.log().is_installing() {
            return;
        }
        let Some(snapshot) = self.snapshot_at_applied(Vec::new()) else {
            return;
        };
        let index = snapshot.get_metadata().index;
        if progress.matched < index {
            // An entry of an earlier term may have been committed with this witness.
            let is_in_both_zones =
                snapshot.get_metadata().term == self.term() || self.is_joining(replica);
            let applied = self
                .shard()
                .filter(|_| is_in_both_zones)
                .map(|shard| shard.meta().received.clone());
            if let Some((witness, applied)) = self.witness.as_mut().zip(applied) {
                witness.skipped = applied;
            }
            let mut message = Message {
                from: self.replica.0,
                to: replica.0,
                term: self.term(),
                snapshot: Some(snapshot),
                ..Message::default()
            };
            message.set_msg_type(MessageType::MsgSnapshot);
            self.raft.raft.msgs.push(message);
        }
        // The entries follow without waiting for a response. If the snapshot is lost, the witness
        // rejects them, and a later tick sends another one.
        if let Some(progress) = self.raft.raft.mut_prs().get_mut(replica.0) {
            progress.become_snapshot(index);
            progress.become_probe();
            self.raft.raft.send_append(replica.0);
        }
    }
}
