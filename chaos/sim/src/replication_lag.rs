//! Records when each effect arrived in each zone, to compute the replication lag of a zone.

use std::collections::BTreeMap;

use meridian_causal::Dot;
use meridian_core::ids::{GroupId, ShardId};

/// For each effect, the zones that applied it and the time at which the first node of each zone did
/// so.
#[derive(Clone, Debug, Default)]
pub struct EffectArrivals {
    effects: BTreeMap<(ShardId, Dot), Vec<(usize, u64)>>,
    /// The age of a mirror's snapshot, by zone and by the time of the read that reported it.
    mirror_ages_ns: BTreeMap<(usize, u64), u64>,
}

impl EffectArrivals {
    /// Returns, for each write, the time that it took to reach `zones` zones, or `None` if it has not.
    pub fn spread_ns(&self, zones: usize) -> impl Iterator<Item = Option<u64>> {
        self.effects
            .values()
            .map(move |arrivals| Some(arrivals.get(zones - 1)?.1 - arrivals.first()?.1))
    }

    /// Records that a node in `zone` (a zero-based index) applied the replicated write with the id
    /// `dot`.
    pub fn record(&mut self, now: u64, zone: usize, group: GroupId, dot: Dot) {
        let arrivals = self.effects.entry((group.shard, dot)).or_default();
        if arrivals.iter().all(|(other, _)| *other != zone) {
            arrivals.push((zone, now));
        }
    }

    /// Records the age of the snapshot from which the mirror in `zone` served a read.
    pub fn record_mirror_read(&mut self, now: u64, zone: usize, age_ms: u64) {
        self.mirror_ages_ns
            .insert((zone, now), age_ms.saturating_mul(1_000_000));
    }

    /// Returns the age at `time` of the snapshot that `zone` served last, or `None` before its first read.
    pub fn mirror_age_ns(&self, zone: usize, time: u64) -> Option<u64> {
        let ((_, read_at), age_ns) = self
            .mirror_ages_ns
            .range((zone, 0)..=(zone, time))
            .next_back()?;
        Some(age_ns.saturating_add(time - read_at))
    }

    /// Returns the replication lag of `zone` at each of `times`. The lag is the age of the oldest
    /// committed write that the zone was missing at that time, or 0 if it was missing none.
    pub fn lag_ns(&self, zone: usize, times: &[u64]) -> Vec<u64> {
        // For each effect, the interval from its creation until its arrival in the zone. The
        // interval of an effect that never arrived does not end.
        let mut in_transit: Vec<(u64, u64)> = Vec::new();
        for arrivals in self.effects.values() {
            let created = arrivals.iter().map(|(_, at)| *at).min().unwrap_or_default();
            let arrived = arrivals.iter().find(|(other, _)| *other == zone);
            in_transit.push((created, arrived.map_or(u64::MAX, |(_, at)| *at)));
        }
        in_transit.sort_unstable();
        let lag_at = |time: &u64| {
            let missing = in_transit.iter().take_while(|(created, _)| created <= time);
            let mut missing = missing.filter(|(_, arrived)| arrived > time);
            missing.next().map_or(0, |(created, _)| time - created)
        };
        times.iter().map(lag_at).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_causal::{Incarnation, ZoneId};

    #[test]
    fn mirror_ages_until_it_serves_a_newer_snapshot() {
        let mut arrivals = EffectArrivals::default();
        arrivals.record_mirror_read(10, 1, 1);
        arrivals.record_mirror_read(50, 1, 0);
        assert_eq!(
            [5, 40, 60].map(|time| arrivals.mirror_age_ns(1, time)),
            [None, Some(1_000_030), Some(10)]
        );
        assert_eq!(arrivals.mirror_age_ns(2, 60), None);
    }

    #[test]
    fn zone_lag_is_the_age_of_its_oldest_missing_effect() {
        let mut arrivals = EffectArrivals::default();
        let dot = |counter| Dot::new(Incarnation::new(ZoneId(1), 1), counter);
        let group = GroupId::default();
        for (counter, created) in [(1, 10), (2, 20)] {
            arrivals.record(created, 0, group, dot(counter));
        }
        arrivals.record(50, 1, group, dot(1));
        arrivals.record(60, 1, group, dot(1));
        assert_eq!(arrivals.lag_ns(0, &[5, 15, 99]), [0, 0, 0]);
        assert_eq!(arrivals.lag_ns(1, &[5, 15, 40, 55]), [0, 5, 30, 35]);
    }
}
