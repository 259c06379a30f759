//! Chooses the surviving replica from which a group continues, and determines whether the group
//! still has a quorum.

use std::collections::BTreeMap;

use meridian_causal::Dot;

use crate::api::quorum_recovery::ReplicaSurvey;
use crate::catalog::zone_copies::RetainedStates;
use crate::catalog::{GroupRecord, Keyspace};
use crate::ids::{GroupId, ReplicaId};

/// The surviving replicas of each group.
#[derive(Default)]
pub(super) struct SurvivingReplicas<'a>(BTreeMap<GroupId, Vec<&'a ReplicaSurvey>>);

impl<'a> FromIterator<&'a ReplicaSurvey> for SurvivingReplicas<'a> {
    fn from_iter<I: IntoIterator<Item = &'a ReplicaSurvey>>(replicas: I) -> Self {
        let mut surviving = Self::default();
        for replica in replicas {
            surviving.0.entry(replica.group).or_default().push(replica);
        }
        surviving
    }
}

impl<'a> SurvivingReplicas<'a> {
    pub(super) fn of(&self, group: GroupId) -> impl Iterator<Item = &'a ReplicaSurvey> {
        self.0.get(&group).into_iter().flatten().copied()
    }

    /// Returns the replica with the most recent log, among those that have every entry that any of
    /// them knows to be committed.
    ///
    /// The most recent log alone is not enough. Without a quorum, it may be that of a deposed leader,
    /// and contradict an entry that a later leader committed (Raft paper, figure 8).
    pub(super) fn best(&self, group: GroupId) -> Option<&'a ReplicaSurvey> {
        let candidates = || self.of(group).filter(|replica| replica.has_data);
        let committed = candidates()
            .map(|replica| replica.committed)
            .max_by_key(|at| (at.index, at.term))?;
        candidates()
            .filter(|replica| replica.contains(committed))
            .max_by_key(|replica| (replica.last(), replica.replica))
    }

    /// Returns the surviving states of retained copies.
    pub(super) fn retained_states(&self) -> RetainedStates {
        let mut states = RetainedStates::new();
        for (place, state) in self
            .0
            .values()
            .flatten()
            .filter_map(|replica| replica.as_retained())
        {
            states.entry(place).or_default().push(state);
        }
        states
    }

    /// Returns the best replica of each group that spans zones and has one.
    pub(super) fn best_of_sync_groups(&self) -> BTreeMap<GroupId, ReplicaId> {
        let groups = self.0.keys().filter(|group| group.spans_zones());
        groups
            .filter_map(|group| Some((*group, self.best(*group)?.replica)))
            .collect()
    }

    /// Returns the last write of each group that spans zones that any replica has applied.
    pub(super) fn last_committed_writes(&self) -> BTreeMap<GroupId, Dot> {
        let last = |group: GroupId| {
            let with_data = self.of(group).filter(|replica| replica.has_data);
            let newest = with_data.max_by_key(|replica| {
                (
                    replica.committed.index,
                    replica.last_applied.map(|dot| dot.counter),
                )
            })?;
            Some((group, newest.last_applied?))
        };
        self.0
            .keys()
            .copied()
            .filter(|group| group.spans_zones())
            .filter_map(last)
            .collect()
    }

    /// Returns whether every group of a `sync` keyspace can elect a leader that has its data.
    pub(super) fn is_intact(&self, keyspace: &Keyspace) -> bool {
        keyspace.groups.iter().all(|group| self.has_quorum(group))
    }

    pub(super) fn has_quorum(&self, group: &GroupRecord) -> bool {
        let Some(best) = self.best(group.id) else {
            return false;
        };
        let is_present =
            |voter: &&ReplicaId| self.of(group.id).any(|replica| replica.replica == **voter);
        let has_majority =
            |voters: &Vec<ReplicaId>| 2 * voters.iter().filter(is_present).count() > voters.len();
        // The witness of a degraded group may have discarded entries that no survivor has.
        let has_gap = self
            .of(group.id)
            .any(|replica| replica.compacted > best.last().index);
        best.voter_sets
            .iter()
            .chain([&group.voters])
            .all(has_majority)
            && !has_gap
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::fast_path::LogPosition;

    fn replica(id: u64, committed: (u64, u64), tail: &[(u64, u64)]) -> ReplicaSurvey {
        let position = |(term, index): (u64, u64)| LogPosition { term, index };
        ReplicaSurvey {
            replica: ReplicaId(id),
            has_data: true,
            committed: position(committed),
            tail: tail.iter().copied().map(position).collect(),
            ..ReplicaSurvey::default()
        }
    }

    fn best(replicas: &[ReplicaSurvey]) -> Option<u64> {
        let surviving: SurvivingReplicas<'_> = replicas.iter().collect();
        surviving
            .best(GroupId::default())
            .map(|replica| replica.replica.0)
    }

    #[test]
    fn longest_log_is_chosen_although_another_replica_knows_of_more_commits() {
        assert_eq!(
            best(&[replica(1, (2, 5), &[(2, 9)]), replica(2, (2, 7), &[])]),
            Some(1)
        );
    }

    #[test]
    fn deposed_leader_that_contradicts_a_committed_entry_is_not_chosen() {
        assert_eq!(
            best(&[replica(1, (2, 5), &[(3, 9)]), replica(2, (2, 7), &[])]),
            Some(2)
        );
    }

    #[test]
    fn replica_without_data_is_never_chosen() {
        let witness = ReplicaSurvey {
            has_data: false,
            ..replica(1, (2, 9), &[])
        };
        assert_eq!(best(&[witness.clone(), replica(2, (2, 7), &[])]), Some(2));
        assert_eq!(best(&[witness]), None);
    }
}
