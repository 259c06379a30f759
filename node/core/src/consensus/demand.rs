//! Chooses the leader's zone in a group that spans zones: the home zone if there is one, and
//! otherwise the zone that sends the most writes.
//!
//! A write costs one round trip from the client to the leader, and one from the leader to another
//! zone. The first is negligible if the leader is in the client's zone. The leader therefore counts
//! writes by the zone of the node that received them from the client, and halves the counts every
//! ten election timeouts. It transfers leadership when another zone's count is twice that of its
//! own zone. A leader ignores the counts for its first twenty election timeouts, so that leadership
//! does not oscillate between two zones that write alternately.
//!
//! The counts are volatile, and a new leader starts from zero. The decision depends only on ticks
//! and counts, not on a clock or on randomness.

use std::collections::BTreeMap;

use meridian_causal::ZoneId;

use super::Group;
use crate::api::origin::Origin;
use crate::ids::ReplicaId;
use crate::node::Node;

/// Election timeouts after which the write counts are halved.
const DECAY_TIMEOUTS: usize = 10;

/// Election timeouts that a leader waits before it transfers leadership to a zone with more writes.
const STAY_TIMEOUTS: usize = 20;

/// Election timeouts that a leader outside the home zone waits before each attempt to transfer
/// leadership to the home zone.
const HOME_TIMEOUTS: usize = 4;

/// Minimum write count for a zone to attract leadership. Smaller counts are not significant.
const WRITES_MIN: u64 = 32;

/// Factor by which another zone's write count must exceed that of the leader's zone.
const ADVANTAGE: u64 = 2;

/// Decaying counts of the writes that a leader has received from each zone.
#[derive(Debug, Default)]
pub(crate) struct Demand {
    writes: BTreeMap<ZoneId, u64>,
    /// Ticks since this replica became leader, or since it last tried to move leadership to another
    /// zone.
    stayed: usize,
    /// Ticks since the counts were halved.
    counted: usize,
}

impl Demand {
    pub(super) fn tick(&mut self) {
        self.stayed = self.stayed.saturating_add(1);
        self.counted = self.counted.saturating_add(1);
    }

    fn count(&mut self, zone: ZoneId) {
        let writes = self.writes.entry(zone).or_default();
        *writes = writes.saturating_add(1);
    }

    fn decay(&mut self, election_ticks: usize) {
        if self.counted < election_ticks.saturating_mul(DECAY_TIMEOUTS) {
            return;
        }
        self.counted = 0;
        for writes in self.writes.values_mut() {
            *writes /= 2;
        }
    }

    /// Returns the zone that should lead instead of `own`, if there is one and this leader has led
    /// long enough.
    fn wish(&self, own: ZoneId, home: Option<ZoneId>, election_ticks: usize) -> Option<ZoneId> {
        let stayed = |timeouts: usize| self.stayed >= election_ticks.saturating_mul(timeouts);
        if let Some(home) = home {
            return (home != own && stayed(HOME_TIMEOUTS)).then_some(home);
        }
        if !stayed(STAY_TIMEOUTS) {
            return None;
        }
        let here = self.writes.get(&own).copied().unwrap_or(0);
        let enough = WRITES_MIN.max(here.saturating_mul(ADVANTAGE));
        // A tie goes to the lowest zone id, so that the result is deterministic.
        let most = self
            .writes
            .iter()
            .filter(|(zone, _)| **zone != own)
            .max_by_key(|(zone, writes)| (**writes, std::cmp::Reverse(**zone)));
        most.filter(|(_, writes)| **writes >= enough)
            .map(|(zone, _)| *zone)
    }
}

impl Group {
    /// Counts a write or transaction for the zone of the node that received it from the client.
    pub(crate) fn count_write(&mut self, node: &Node, origin: Origin) {
        let Some(spanning) = &mut self.spanning else {
            return;
        };
        let entry_node = match origin {
            Origin::Driver(_) => node.config.node,
            Origin::Peer(peer, _) => peer,
            Origin::Core | Origin::Inner(_) => return,
        };
        if let Some(zone) = spanning.zone_of(ReplicaId::new(entry_node, 0)) {
            spanning.demand.count(zone);
        }
    }

    /// Transfers leadership if another zone is preferred and has a voter that is ready to lead.
    /// Called on each tick.
    pub(crate) fn seek_place(&mut self) {
        if !self.established() || self.raft.raft.lead_transferee.is_some() {
            return;
        }
        let (own, ticks) = (self.zone_of(self.replica), self.election_ticks);
        let Some((spanning, own)) = self.spanning.as_mut().zip(own) else {
            return;
        };
        spanning.demand.decay(ticks);
        let Some(zone) = spanning.demand.wish(own, spanning.home, ticks) else {
            return;
        };
        let able = self
            .voters()
            .find(|voter| self.zone_of(*voter) == Some(zone) && self.is_able(*voter));
        if let Some(spanning) = &mut self.spanning {
            spanning.demand.stayed = 0;
        }
        if let Some(next) = able {
            self.raft.transfer_leader(next.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICKS: usize = 10;
    const A: ZoneId = ZoneId(1);
    const B: ZoneId = ZoneId(2);
    const C: ZoneId = ZoneId(3);

    fn demand(stayed: usize, writes: &[(ZoneId, u64)]) -> Demand {
        Demand {
            writes: writes.iter().copied().collect(),
            stayed: stayed * TICKS,
            counted: 0,
        }
    }

    #[test]
    fn the_lead_goes_where_twice_as_many_writes_come_from() {
        let wish = |writes: &[(ZoneId, u64)]| demand(STAY_TIMEOUTS, writes).wish(A, None, TICKS);
        assert_eq!(wish(&[(A, 50), (B, 100)]), Some(B));
        assert_eq!(wish(&[(A, 50), (B, 99)]), None);
        assert_eq!(wish(&[(B, WRITES_MIN - 1)]), None);
        assert_eq!(wish(&[(B, 70), (C, 70)]), Some(B));
    }

    #[test]
    fn a_leader_stays_for_a_while_before_it_looks_at_writes() {
        let early = demand(STAY_TIMEOUTS - 1, &[(B, 1_000)]);
        assert_eq!(early.wish(A, None, TICKS), None);
    }

    #[test]
    fn a_home_zone_leads_whatever_is_written_elsewhere() {
        let busy = demand(STAY_TIMEOUTS, &[(C, 1_000)]);
        assert_eq!(busy.wish(A, Some(B), TICKS), Some(B));
        assert_eq!(busy.wish(B, Some(B), TICKS), None);
        assert_eq!(demand(1, &[]).wish(A, Some(B), TICKS), None);
    }

    #[test]
    fn old_writes_count_less_and_less() {
        let mut demand = demand(0, &[(B, 64)]);
        demand.counted = DECAY_TIMEOUTS * TICKS - 1;
        demand.decay(TICKS);
        assert_eq!(demand.writes[&B], 64);
        demand.tick();
        demand.decay(TICKS);
        assert_eq!(demand.writes[&B], 32);
    }
}
