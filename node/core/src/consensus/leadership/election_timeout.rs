//! Adjusts election timeouts to stagger voters in different zones, and to delay voters that should
//! not lead.
//!
//! An election takes a round trip. If two voters become candidates within one round trip, each may
//! vote for itself, and both must wait for another timeout. With timeouts drawn uniformly between
//! one and two election timeouts, a round trip of a fifth of an election timeout splits every third
//! election. In a group that spans zones, each voter therefore has a fixed timeout. These are
//! ordered by replica id and spread as widely as possible: the first voter campaigns early, and the
//! next one when the first must have won or cannot win.
//!
//! The first voter waits slightly longer than one election timeout after the leader's last message.
//! In raft-rs, a voter ignores vote requests within one election timeout of its own last message
//! from the leader, and the group would then have to wait for the next candidate.
//!
//! A voter whose node is ineligible to lead campaigns after the eligible voters. It still
//! campaigns, because the group needs a leader. A witness campaigns last.
//!
//! Invariant: a timeout is at least one election timeout and less than two, as raft-rs requires.

use crate::consensus::Group;
use crate::ids::ReplicaId;

/// Ticks that the voter with the shortest timeout waits in addition to the base election timeout.
/// The ticks of two nodes are not aligned, and a tick may be late.
const TICK_SKEW_MARGIN: usize = 2;

impl Group {
    /// Returns this replica's effective election timeout in ticks, given the randomly `drawn` one.
    pub(in crate::consensus) fn effective_timeout(&self, drawn: usize) -> usize {
        let own = self.replica;
        if !self.id.spans_zones() {
            let should_delay = !self.is_eligible(own.node())
                && self.voters().any(|one| self.is_eligible(one.node()));
            return if should_delay {
                delayed_timeout(drawn, self.clock.election_ticks)
            } else {
                drawn
            };
        }
        let leader = ReplicaId(self.raft.raft.leader_id);
        let others = self.voters().filter(|voter| *voter != leader);
        let rank = |voter: ReplicaId| {
            (
                self.view().is_witness_replica(voter),
                !self.is_eligible(voter.node()),
                voter,
            )
        };
        let (before, count) = others.fold((0, 0), |(before, count), voter| {
            (before + usize::from(rank(voter) < rank(own)), count + 1)
        });
        staggered_timeout(before, count, self.clock.election_ticks)
    }
}

/// Delays the election timeout of a voter that should not lead: maps `drawn`, which is between one
/// and two base timeouts, to the later half of that range. The result stays random, because several
/// voters may be delayed.
const fn delayed_timeout(drawn: usize, election_ticks: usize) -> usize {
    usize::midpoint(drawn, 2 * election_ticks)
}

/// Returns the election timeout, in ticks, of the voter that should campaign at position `rank`
/// among `count` possible candidates.
fn staggered_timeout(rank: usize, count: usize, election_ticks: usize) -> usize {
    let last = election_ticks.saturating_mul(2).saturating_sub(1);
    let first = election_ticks.saturating_add(TICK_SKEW_MARGIN).min(last);
    let step = (last - first) / count.saturating_sub(1).max(1);
    let timeout = first.saturating_add(rank.saturating_mul(step)).min(last);
    assert!(
        (election_ticks..2 * election_ticks).contains(&timeout),
        "internal error: the randomized election timeout is out of range: it must be between one and two times the base timeout"
    );
    timeout
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_candidates_are_staggered_by_most_of_a_timeout() {
        assert_eq!([0, 1].map(|rank| staggered_timeout(rank, 2, 10)), [12, 19]);
    }

    /// Both voters receive the leader's last message at the same time. When one of them campaigns,
    /// the other must have counted a full election timeout.
    #[test]
    fn first_candidate_after_a_partition_is_not_ignored_at_any_tick_offset() {
        const TICK: usize = 50;
        let election_ticks = 10;
        let timeout = staggered_timeout(0, 2, election_ticks);
        for (own, other) in (0..TICK).flat_map(|own| (0..TICK).map(move |other| (own, other))) {
            for delay in 0..TICK {
                // The candidate ticks at `own`, `own + TICK`, and so on. The other voter ticks
                // likewise from `other`, but its last tick is late by `delay`.
                let campaigns_at = own + (timeout - 1) * TICK;
                let elapsed_ticks = (campaigns_at + TICK).saturating_sub(other + delay) / TICK;
                assert!(
                    elapsed_ticks >= election_ticks,
                    "{own}, {other}, {delay}: {elapsed_ticks}"
                );
            }
        }
    }

    #[test]
    fn ineligible_voter_times_out_in_the_later_half_of_the_range() {
        for (drawn, timeout) in [(10, 15), (13, 16), (19, 19)] {
            assert_eq!(delayed_timeout(drawn, 10), timeout);
        }
    }

    #[test]
    fn staggered_timeout_is_in_range_for_any_voter_count_and_base_timeout() {
        for election_ticks in 1..30 {
            for count in 0..8 {
                for rank in 0..=count {
                    staggered_timeout(rank, count, election_ticks);
                }
            }
        }
    }
}
