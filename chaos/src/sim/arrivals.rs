//! Records when each effect arrived in each zone, to compute the replication lag of a zone.

use std::collections::BTreeMap;

use meridian_causal::Dot;
use meridian_core::ids::{GroupId, ShardId};

/// For each effect, the zones that applied it and the time at which the first node of each zone did
/// so.
#[derive(Clone, Debug, Default)]
pub struct Arrivals(BTreeMap<(ShardId, Dot), Vec<(usize, u64)>>);

impl Arrivals {
    /// Records that a node in `zone` (a zero-based index) applied an effect.
    pub fn note(&mut self, now: u64, zone: usize, group: GroupId, dot: Dot) {
        let seen = self.0.entry((group.shard, dot)).or_default();
        if seen.iter().all(|(other, _)| *other != zone) {
            seen.push((zone, now));
        }
    }

    /// Returns the replication lag of `zone` at each of `times`. The lag is the age of the oldest
    /// effect that the zone was missing at that time, or 0 if it was missing none.
    pub fn lag_ns(&self, zone: usize, times: &[u64]) -> Vec<u64> {
        // For each effect, the interval from its creation until its arrival in the zone. The
        // interval of an effect that never arrived does not end.
        let mut away: Vec<(u64, u64)> = Vec::new();
        for seen in self.0.values() {
            let made = seen.iter().map(|(_, at)| *at).min().unwrap_or_default();
            let came = seen.iter().find(|(other, _)| *other == zone);
            away.push((made, came.map_or(u64::MAX, |(_, at)| *at)));
        }
        away.sort_unstable();
        let oldest = |time: &u64| {
            let missing = away.iter().take_while(|(made, _)| made <= time);
            let mut missing = missing.filter(|(_, came)| came > time);
            missing.next().map_or(0, |(made, _)| time - made)
        };
        times.iter().map(oldest).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_causal::{Incarnation, ZoneId};

    #[test]
    fn a_zone_lags_by_the_oldest_effect_that_it_lacks() {
        let mut arrivals = Arrivals::default();
        let dot = |counter| Dot::new(Incarnation::new(ZoneId(1), 1), counter);
        let group = GroupId::default();
        for (counter, made) in [(1, 10), (2, 20)] {
            arrivals.note(made, 0, group, dot(counter));
        }
        arrivals.note(50, 1, group, dot(1));
        arrivals.note(60, 1, group, dot(1));
        assert_eq!(arrivals.lag_ns(0, &[5, 15, 99]), [0, 0, 0]);
        assert_eq!(arrivals.lag_ns(1, &[5, 15, 40, 55]), [0, 5, 30, 35]);
    }
}
