//! A change of a group's members, as it is stored in the log.

use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};

use crate::ids::ReplicaId;

/// One membership change, as it is stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum MemberChange {
    AddLearner(ReplicaId),
    AddVoter(ReplicaId),
    Remove(ReplicaId),
    /// Enters joint consensus. `voters` are added as voters, `learners` are demoted from voter to
    /// learner, and `removed` leave the group.
    EnterJoint {
        voters: Vec<ReplicaId>,
        learners: Vec<ReplicaId>,
        removed: Vec<ReplicaId>,
        revision: u64,
    },
    /// Leaves joint consensus.
    LeaveJoint,
    /// Removes a learner, and records the catalog revision.
    RemoveLearner {
        replica: ReplicaId,
        revision: u64,
    },
}

fn single_change(kind: ConfChangeType, replica: ReplicaId) -> ConfChangeSingle {
    let mut change = ConfChangeSingle {
        node_id: replica.0,
        ..ConfChangeSingle::default()
    };
    change.set_change_type(kind);
    change
}

impl MemberChange {
    pub(super) fn to_conf_change(&self) -> ConfChangeV2 {
        let one = |kind, replica: &ReplicaId| vec![single_change(kind, *replica)];
        let mut change = ConfChangeV2::default();
        change.changes = match self {
            Self::AddLearner(replica) => one(ConfChangeType::AddLearnerNode, replica),
            Self::AddVoter(replica) => one(ConfChangeType::AddNode, replica),
            Self::Remove(replica) | Self::RemoveLearner { replica, .. } => {
                one(ConfChangeType::RemoveNode, replica)
            }
            Self::EnterJoint {
                voters,
                learners,
                removed,
                ..
            } => {
                // Joint consensus is left by an explicit entry instead of automatically, because
                // the leader may have to transfer leadership first.
                change.set_transition(ConfChangeTransition::Explicit);
                let kinds = [
                    (ConfChangeType::AddNode, voters),
                    (ConfChangeType::AddLearnerNode, learners),
                    (ConfChangeType::RemoveNode, removed),
                ];
                let all = kinds.into_iter().flat_map(|(kind, replicas)| {
                    replicas
                        .iter()
                        .map(move |replica| single_change(kind, *replica))
                });
                all.collect()
            }
            Self::LeaveJoint => Vec::new(),
        };
        change
    }

    pub(super) const fn revision(&self) -> u64 {
        match self {
            Self::EnterJoint { revision, .. } | Self::RemoveLearner { revision, .. } => *revision,
            Self::AddLearner(_) | Self::AddVoter(_) | Self::Remove(_) | Self::LeaveJoint => 0,
        }
    }
}

/// Whether the change encoded in an entry's `context` could allow other replicas to commit without
/// the current voters.
///
/// Entering joint consensus does not allow that. A change that cannot be decoded is assumed to
/// allow it.
pub(in crate::consensus) fn can_bypass_voters(context: &[u8]) -> bool {
    let change = postcard::from_bytes(context);
    !matches!(
        change,
        Ok(MemberChange::AddLearner(_)
            | MemberChange::RemoveLearner { .. }
            | MemberChange::EnterJoint { .. })
    )
}

/// Returns the Raft change that removes `replica`, whether it is a voter or a learner.
pub(in crate::consensus) fn remove_member_change(replica: ReplicaId) -> ConfChangeV2 {
    MemberChange::Remove(replica).to_conf_change()
}

/// Decodes the change in an entry's `context`. Also returns the catalog revision on which it is
/// based, or 0 if it records none.
pub(in crate::consensus) fn decode(context: &[u8]) -> Result<(ConfChangeV2, u64), postcard::Error> {
    let change: MemberChange = postcard::from_bytes(context)?;
    Ok((change.to_conf_change(), change.revision()))
}
