//! Decides when a leader sends entries to the witness.
//!
//! An empty snapshot at a committed index never discards a needed copy. If the witness has that
//! entry, Raft keeps its log. If it does not, the entry was committed by the two data zones, which
//! therefore have all earlier entries too. This does not hold for a witness that is joining, because
//! the entry may have been committed with the witness that it replaces.

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, Raft};

use super::WitnessState;
use super::data_zones::stored_in_both_zones;
use super::lag_detector::LagDetector;
use crate::consensus::log::GroupLog;
use crate::consensus::raft_view::RaftView;
use crate::ids::ReplicaId;

/// The pending snapshot index of a parked witness. Raft sends only heartbeats to a follower until it
/// has reached that index.
const PARKED: u64 = u64::MAX;

/// Whether `replica` is a witness to which this leader sends only heartbeats.
pub(in crate::consensus) fn is_parked(view: RaftView<'_>, replica: ReplicaId) -> bool {
    view.raft.prs().get(replica.0).is_some_and(|progress| {
        progress.state == ProgressState::Snapshot && progress.pending_snapshot == PARKED
    })
}

/// A change to what Raft sends to a witness.
pub(super) enum FeedStep {
    Park(ReplicaId),
    /// Sends the entries after `index`, preceded by an empty snapshot if the witness lacks that entry.
    Resume {
        replica: ReplicaId,
        index: u64,
        snapshot: Option<Box<Message>>,
    },
}

impl FeedStep {
    pub(super) fn apply(self, raft: &mut Raft<GroupLog>) {
        match self {
            Self::Park(replica) => {
                if let Some(progress) = raft.mut_prs().get_mut(replica.0) {
                    progress.become_snapshot(PARKED);
                }
            }
            // The entries follow without waiting for a response. If the snapshot is lost, the witness
            // rejects them, and a later tick sends another one.
            Self::Resume {
                replica,
                index,
                snapshot,
            } => {
                raft.msgs.extend(snapshot.map(|message| *message));
                if let Some(progress) = raft.mut_prs().get_mut(replica.0) {
                    progress.become_snapshot(index);
                    progress.become_probe();
                    raft.send_append(replica.0);
                }
            }
        }
    }
}

impl WitnessState {
    pub(super) fn reset_lag(&mut self) {
        self.lag = LagDetector::default();
        self.backlog_bytes = 0;
    }

    /// Returns the steps that park or resume the witness. `is_silent` is true if a data replica has
    /// not been heard from recently. Valid only at the leader.
    pub(super) fn tick_feed(
        &mut self,
        view: RaftView<'_>,
        is_silent: bool,
        election_ticks: usize,
    ) -> Vec<FeedStep> {
        let stored = stored_in_both_zones(view);
        let last = view.raft.raft_log.last_index();
        self.lag.tick(stored, last, is_silent, election_ticks);
        let is_needed = self.lag.is_lagging() && !self.bugs.starves.is_on();

        let members = view.raft.prs().iter().map(|(id, _)| ReplicaId(*id));
        let mut witnesses: Vec<ReplicaId> = members
            .filter(|id| *id != view.replica && view.is_witness_replica(*id))
            .collect();
        witnesses.sort_unstable();

        let mut steps = Vec::new();
        for replica in witnesses {
            let is_joining = is_joining(view, replica);
            if !is_joining && !is_needed {
                steps.push(FeedStep::Park(replica));
            } else if !is_joining || stored >= view.machine.applied() {
                steps.extend(self.resume(view, replica));
            }
        }
        steps
    }

    /// Returns the step that moves a witness to the applied index, if it is parked or behind the
    /// start of the log.
    fn resume(&mut self, view: RaftView<'_>, replica: ReplicaId) -> Option<FeedStep> {
        let progress = view.raft.prs().get(replica.0)?;
        let is_stuck =
            is_parked(view, replica) || progress.next_idx <= view.log().truncated().index;
        if !is_stuck || view.log().is_installing() {
            return None;
        }

        let snapshot = view.snapshot_at_applied(Vec::new())?;
        let index = snapshot.get_metadata().index;
        if progress.matched >= index {
            return Some(FeedStep::Resume {
                replica,
                index,
                snapshot: None,
            });
        }

        // An entry of an earlier term may have been committed with this witness.
        let is_in_both_zones =
            snapshot.get_metadata().term == view.term() || is_joining(view, replica);
        if is_in_both_zones && let Some(shard) = view.shard() {
            self.skipped.clone_from(&shard.meta().received);
        }

        let mut message = Box::new(Message {
            from: view.replica.0,
            to: replica.0,
            term: view.term(),
            snapshot: Some(snapshot),
            ..Message::default()
        });
        message.set_msg_type(MessageType::MsgSnapshot);
        Some(FeedStep::Resume {
            replica,
            index,
            snapshot: Some(message),
        })
    }
}

/// Whether `replica` was not yet a voter of the last complete configuration.
fn is_joining(view: RaftView<'_>, replica: ReplicaId) -> bool {
    let conf = view.log().conf();
    let voters = if conf.voters_outgoing.is_empty() {
        &conf.voters
    } else {
        &conf.voters_outgoing
    };
    !voters.contains(&replica.0)
}
