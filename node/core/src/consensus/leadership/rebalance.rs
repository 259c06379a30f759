//! Decides when a leader returns its group to the replica that `catalog::leader_balance` assigns.
//!
//! That replica must have been responsive and eligible for a while, so that a node that is restarted
//! twice, or whose link flaps, does not attract leaders in between.

use crate::ids::ReplicaId;

/// Ticks between two reads of the assignment, each of which visits all shards of the keyspace.
const LOOKUP_TICKS: usize = 100;

/// Ticks for which the assigned replica must be fit before it takes over: 20 s by default.
const STABLE_TICKS: usize = 400;

/// A leader's observation of the replica that should lead instead.
#[derive(Debug, Default)]
pub(in crate::consensus) struct Rebalance {
    assigned: Option<ReplicaId>,
    lookup_ticks: usize,
    stable_ticks: usize,
}

impl Rebalance {
    /// Counts a tick as the leader. `look_up` returns the other replica that should lead, if any.
    pub(super) fn tick(
        &mut self,
        look_up: impl FnOnce() -> Option<ReplicaId>,
        is_fit: impl FnOnce(ReplicaId) -> bool,
    ) {
        // The assignment is also read just before a transfer, because an alter may have begun.
        if self.lookup_ticks == 0 || self.stable_ticks + 1 == STABLE_TICKS {
            self.lookup_ticks = LOOKUP_TICKS;
            let assigned = look_up();
            if std::mem::replace(&mut self.assigned, assigned) != assigned {
                self.stable_ticks = 0;
            }
        }
        self.lookup_ticks -= 1;

        self.stable_ticks = if self.assigned.is_some_and(is_fit) {
            self.stable_ticks.saturating_add(1)
        } else {
            0
        };
    }

    /// Counts the ticks of a rest toward the next read of the assignment.
    pub(in crate::consensus) const fn skip_ticks(&mut self, ticks: usize) {
        self.lookup_ticks = self.lookup_ticks.saturating_sub(ticks);
    }

    /// Whether the assigned replica is fit, so that every tick counts.
    pub(super) const fn is_waiting(&self) -> bool {
        self.stable_ticks > 0
    }

    /// Returns the replica that should take over now.
    pub(super) fn target(&self) -> Option<ReplicaId> {
        self.assigned.filter(|_| self.stable_ticks >= STABLE_TICKS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: ReplicaId = ReplicaId(2);

    fn run(rebalance: &mut Rebalance, ticks: usize, is_fit: bool) -> Option<ReplicaId> {
        (0..ticks).for_each(|_| rebalance.tick(|| Some(OTHER), |_| is_fit));
        rebalance.target()
    }

    #[test]
    fn assigned_replica_takes_over_only_after_an_uninterrupted_wait() {
        let mut rebalance = Rebalance::default();
        assert_eq!(run(&mut rebalance, STABLE_TICKS - 1, true), None);
        assert_eq!(run(&mut rebalance, 1, false), None);
        assert_eq!(run(&mut rebalance, STABLE_TICKS - 1, true), None);
        assert_eq!(run(&mut rebalance, 1, true), Some(OTHER));
    }

    #[test]
    fn withdrawn_assignment_cancels_the_transfer() {
        let mut rebalance = Rebalance::default();
        run(&mut rebalance, STABLE_TICKS - 1, true);
        rebalance.tick(|| None, |_| true);
        assert_eq!(rebalance.target(), None);
    }
}
