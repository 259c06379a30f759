//! Detects changes of a replica's Raft role and of its leader, and reacts to them.

use raft::StateRole;
use rand::Rng;
use rand::rngs::StdRng;

use super::peer_activity::PeerActivity;
use crate::api::inputs_outputs::{Observation, OperatorNotice};
use crate::consensus::Group;
use crate::tracker::RequestTracker;

/// The Raft term, role and leader that were last observed, for detecting changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::consensus) struct ObservedRole {
    term: u64,
    is_leader: bool,
    state: u8,
    leader: u64,
}

/// Whether this replica has gained or lost the leadership of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeadershipChange {
    Gained,
    Lost,
}

impl Group {
    /// Replaces raft-rs's randomized election timeout with one derived from `rng`.
    ///
    /// raft-rs draws a timeout from its own RNG after each change of term or role. That timeout is
    /// replaced before it can take effect, so that a run is reproducible from its seed.
    pub(crate) fn override_election_timeout(&mut self, rng: &mut StdRng) {
        let raft = &self.raft.raft;
        let role = ObservedRole {
            term: raft.term,
            is_leader: raft.state == StateRole::Leader,
            state: match raft.state {
                StateRole::Follower => 0,
                StateRole::Candidate => 1,
                StateRole::Leader => 2,
                StateRole::PreCandidate => 3,
            },
            leader: raft.leader_id,
        };
        if (role.term, role.state) != (self.observed_role.term, self.observed_role.state)
            || self.observed_role == ObservedRole::default()
        {
            let ticks = self.clock.election_ticks;
            self.timeout_ticks = rng.random_range(ticks..ticks.saturating_mul(2));
        }
        let timeout = self.effective_timeout(self.timeout_ticks);
        self.raft.raft.set_randomized_election_timeout(timeout);
        self.observed_role.state = role.state;
        self.observed_role.term = role.term;
    }

    /// Handles any change of leader since the last call. Returns a `LeadershipChange` if this
    /// replica gained or lost leadership.
    pub(crate) fn detect_role_change(
        &mut self,
        observe: bool,
        tracker: &mut RequestTracker,
    ) -> Option<LeadershipChange> {
        let (is_leader, leader) = (self.is_leader(), self.raft.raft.leader_id);
        if is_leader == self.observed_role.is_leader && leader == self.observed_role.leader {
            return None;
        }
        if leader != self.observed_role.leader {
            tracker.set_local_leader(self.id, self.leader());
            tracker.out.notices.push(OperatorNotice::Leader {
                group: self.id,
                leader: self.leader(),
                term: self.term(),
            });
        }
        let change = match (self.observed_role.is_leader, is_leader) {
            (false, true) => Some(LeadershipChange::Gained),
            (true, false) => Some(LeadershipChange::Lost),
            (true, true) | (false, false) => None,
        };
        if change.is_some() {
            self.reset_witness_feed();
            self.activity = PeerActivity::new(self.voters());
            self.notified_commits.clear();
            self.blocked_writes.clear();
            self.reset_multi_zone_state();
        }
        if observe && change == Some(LeadershipChange::Gained) {
            tracker.out.observations.push(Observation::BecameLeader {
                group: self.id,
                term: self.term(),
            });
        }
        self.observed_role.is_leader = is_leader;
        self.observed_role.leader = leader;
        change
    }
}
