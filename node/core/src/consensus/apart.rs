//! Election timeouts of voters that are far apart, and of those that should not lead.
//!
//! Votes take a round trip. Two voters that stand for election within it may each vote for itself, and both wait for another
//! timeout; with timeouts drawn evenly from one to two of them, a round trip of a fifth of that splits every third vote. So
//! in a group that spans zones each voter has its own time, in the order of their ids, as far from the others' as it can be: the
//! first stands early, the next when the first must have won or cannot.
//!
//! But not as early as one election timeout after it last heard the leader: raft-rs ignores whoever asks for a vote while it has
//! heard the leader within that time itself, and then all wait for the next voter.
//!
//! A voter whose node should lead nothing stands after those that can; it still does, as somebody has to.
//!
//! Invariant: a timeout is at least one election timeout, and less than two, as raft-rs wants it.

use super::Group;
use crate::ids::ReplicaId;

/// Ticks after an election timeout before anybody stands: ticks of two nodes do not fall together, and one of them may be late.
const HEARD_TICKS: usize = 2;

impl Group {
    /// The timeout in force, of what was drawn.
    pub(super) fn timeout_of(&self, drawn: usize) -> usize {
        let own = self.replica;
        if !self.id.spans_zones() {
            let is_last =
                !self.is_fit(own.node()) && self.voters().any(|one| self.is_fit(one.node()));
            return if is_last {
                late(drawn, self.election_ticks)
            } else {
                drawn
            };
        }
        let leader = ReplicaId(self.raft.raft.leader_id);
        let others = self.voters().filter(|voter| *voter != leader);
        let rank = |voter: ReplicaId| (!self.is_fit(voter.node()), voter);
        let (before, count) = others.fold((0, 0), |(before, count), voter| {
            (before + usize::from(rank(voter) < rank(own)), count + 1)
        });
        apart(before, count, self.election_ticks)
    }
}

/// Of a timeout drawn from one to two election timeouts one from the later half of that: it is still drawn, since several may
/// stand late.
const fn late(drawn: usize, election_ticks: usize) -> usize {
    usize::midpoint(drawn, 2 * election_ticks)
}

/// The timeout of the voter at a place, of so many that may stand.
fn apart(place: usize, count: usize, election_ticks: usize) -> usize {
    let last = election_ticks.saturating_mul(2).saturating_sub(1);
    let first = election_ticks.saturating_add(HEARD_TICKS).min(last);
    let step = (last - first) / count.saturating_sub(1).max(1);
    let timeout = first.saturating_add(place.saturating_mul(step)).min(last);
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
    fn two_that_may_stand_are_most_of_a_timeout_apart() {
        assert_eq!([0, 1].map(|place| apart(place, 2, 10)), [12, 19]);
    }

    /// The last word of the leader reaches both; then one of them stands, and the other has counted so many ticks.
    #[test]
    fn the_first_that_stands_after_a_cut_is_heard_wherever_ticks_fall() {
        const TICK: usize = 50;
        let election_ticks = 10;
        let timeout = apart(0, 2, election_ticks);
        for (own, other) in (0..TICK).flat_map(|own| (0..TICK).map(move |other| (own, other))) {
            for late in 0..TICK {
                // Own ticks fall at `own`, `own + TICK`, ...; the other's likewise, the last of them `late`.
                let stands_at = own + (timeout - 1) * TICK;
                let counted = (stands_at + TICK).saturating_sub(other + late) / TICK;
                assert!(
                    counted >= election_ticks,
                    "{own}, {other}, {late}: {counted}"
                );
            }
        }
    }

    #[test]
    fn who_should_not_lead_stands_in_the_later_half_and_within_two_timeouts() {
        for (drawn, timeout) in [(10, 15), (13, 16), (19, 19)] {
            assert_eq!(late(drawn, 10), timeout);
        }
    }

    #[test]
    fn however_many_and_however_short_it_is_between_one_and_two_timeouts() {
        for election_ticks in 1..30 {
            for count in 0..8 {
                for place in 0..=count {
                    apart(place, count, election_ticks);
                }
            }
        }
    }
}
