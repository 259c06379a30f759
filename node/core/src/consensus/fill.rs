//! Determines which replicas have the data with which an alter or a restore filled their group.
//!
//! The data arrives through the log, so a replica that lags has a valid Raft state that lacks old
//! keys. It must not serve reads, or count as a copy.

use meridian_causal::ZoneId;

use super::Group;
use super::applied_reports::has_reports;
use crate::catalog::zone_copies::Fill;
use crate::ids::ReplicaId;

impl Group {
    /// Returns whether this replica has applied the data with which its group was filled.
    pub(super) fn is_filled(&self) -> bool {
        match self.fill {
            None => true,
            Some(Fill::Unreported) => self.has_applied_in_term(),
            Some(Fill::Through(index)) => self.machine.applied() >= index,
            Some(Fill::AwaitingFallback) => false,
        }
    }

    /// Returns whether `replica` has stored the data with which the group was filled. Valid only at
    /// the leader.
    pub(crate) fn is_filled_on(&self, replica: ReplicaId) -> bool {
        let index = match self.fill {
            None => return true,
            Some(Fill::Unreported) => self.machine.applied(),
            Some(Fill::Through(index)) => index,
            Some(Fill::AwaitingFallback) => return false,
        };
        self.view().is_witness_replica(replica) || self.matched_index(replica) >= index
    }

    /// Returns whether a voter in `zone` has applied the log through `index`. Below the level of
    /// `applied_reports`, its commit index stands in for that. Valid only at the leader.
    pub(crate) fn has_applied_in(&self, zone: ZoneId, index: u64) -> bool {
        self.voters_in(zone).any(|voter| {
            let applied = if voter == self.replica {
                self.machine.applied()
            } else if has_reports(&self.machine) {
                self.applied_reports.of(voter)
            } else {
                let progress = self.raft.raft.prs().get(voter.0);
                progress.map_or(0, |progress| progress.committed_index.min(progress.matched))
            };
            applied >= index
        })
    }

    /// Returns whether a voter in `zone` responds. Valid only at the leader.
    pub(crate) fn is_responsive_in(&self, zone: ZoneId) -> bool {
        self.voters_in(zone).any(|voter| self.is_responsive(voter))
    }

    fn voters_in(&self, zone: ZoneId) -> impl Iterator<Item = ReplicaId> {
        self.voters()
            .filter(move |voter| self.zone_of(*voter) == Some(zone))
    }
}
