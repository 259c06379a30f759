//! The read-only view of a replica's Raft state that its components get.

use meridian_causal::ZoneId;
use raft::eraftpb::{Snapshot, SnapshotMetadata};
use raft::{Raft, StateRole};

use super::StateMachine;
use super::log::GroupLog;
use super::multi_zone::state::MultiZoneState;
use crate::api::fast_path::LogPosition;
use crate::catalog::AckRequirement;
use crate::ids::{GroupId, ReplicaId};
use crate::shard::Shard;

/// A replica's role, members, log and state machine. It borrows no component of the group, so a
/// component can change its own state while it reads the view.
#[derive(Clone, Copy)]
pub(crate) struct RaftView<'a> {
    pub(super) id: GroupId,
    pub(super) replica: ReplicaId,
    pub(super) raft: &'a Raft<GroupLog>,
    pub(super) machine: &'a StateMachine,
    pub(super) multi_zone: Option<&'a MultiZoneState>,
    pub(super) witness_zone: Option<ZoneId>,
    /// Whether this replica leads, and sends entries to the witness.
    pub(super) uses_witness: bool,
    /// Whether the state machine has the state that the next entry follows.
    pub(super) can_apply: bool,
}

impl<'a> RaftView<'a> {
    pub(super) fn is_leader(self) -> bool {
        self.raft.state == StateRole::Leader
    }

    pub(super) fn knows_leader(self) -> bool {
        self.raft.leader_id != raft::INVALID_ID
    }

    pub(super) fn term(self) -> u64 {
        self.raft.term
    }

    pub(super) fn log(self) -> &'a GroupLog {
        self.raft.store()
    }

    pub(super) fn shard(self) -> Option<&'a Shard> {
        self.machine.shard()
    }

    /// Returns the voters of the last applied configuration.
    pub(super) fn voters(self) -> impl Iterator<Item = ReplicaId> + use<'a> {
        self.log().conf().voters.iter().map(|id| ReplicaId(*id))
    }

    /// Returns the zone of `replica`, or `None` in a zone-local group.
    pub(super) fn zone_of(self, replica: ReplicaId) -> Option<ZoneId> {
        self.multi_zone?.zone_of(replica)
    }

    /// Whether `replica` is known to be a witness.
    pub(super) fn is_witness_replica(self, replica: ReplicaId) -> bool {
        self.witness_zone.is_some() && self.zone_of(replica) == self.witness_zone
    }

    /// Whether the keyspace's policy is `ack = all`.
    pub(super) fn is_ack_all(self) -> bool {
        self.multi_zone
            .is_some_and(|multi_zone| multi_zone.ack == AckRequirement::All)
    }

    /// Whether this replica is the leader and has committed an entry of its own term.
    pub(super) fn has_committed_in_term(self) -> bool {
        self.is_leader() && self.raft.commit_to_current_term()
    }

    /// Returns the last log index that `replica` is known to have stored durably.
    pub(super) fn matched_index(self, replica: ReplicaId) -> u64 {
        let progress = self.raft.prs().get(replica.0);
        progress.map_or(0, |progress| progress.matched)
    }

    /// Whether a follower has asked this leader for a Raft snapshot. It does not campaign until it has one.
    pub(super) fn has_requested_snapshot(self, replica: ReplicaId) -> bool {
        let progress = self.raft.prs().get(replica.0);
        progress.is_some_and(|progress| progress.pending_request_snapshot != raft::INVALID_INDEX)
    }

    pub(super) fn is_voter(self, replica: ReplicaId) -> bool {
        self.log().conf().voters.contains(&replica.0)
    }

    /// Returns the size of a majority of the voters.
    pub(super) fn majority(self) -> usize {
        self.log().conf().voters.len() / 2 + 1
    }

    pub(super) fn position_at(self, index: u64) -> Option<LogPosition> {
        // raft-rs returns term 0 for an index outside of its log.
        let term = self
            .raft
            .raft_log
            .term(index)
            .ok()
            .filter(|term| *term > 0)?;
        Some(LogPosition { term, index })
    }

    pub(super) fn last_position(self) -> LogPosition {
        self.position_at(self.raft.raft_log.last_index())
            .unwrap_or_default()
    }

    pub(super) fn applied_log_position(self) -> Option<LogPosition> {
        self.position_at(self.machine.applied())
    }

    /// Returns the zones of this replica and of its leader in ascending order, if they differ.
    pub(super) fn own_and_leader_zones(self) -> Option<[ZoneId; 2]> {
        let own = self.zone_of(self.replica)?;
        let leader = self.zone_of(ReplicaId(self.raft.leader_id))?;
        (own != leader).then_some([own.min(leader), own.max(leader)])
    }

    /// Returns a Raft snapshot message's content for the applied index and configuration.
    pub(super) fn snapshot_at_applied(self, data: Vec<u8>) -> Option<Snapshot> {
        let index = self.machine.applied();
        let metadata = SnapshotMetadata {
            conf_state: Some(self.log().conf().clone()),
            index,
            term: self.log().term_at(index)?,
        };
        Some(Snapshot {
            data,
            metadata: Some(metadata),
        })
    }
}
