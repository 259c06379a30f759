//! Counts the writes that a leader receives from each zone, and chooses the zone that should lead.

use std::collections::BTreeMap;

use meridian_causal::ZoneId;

use super::latency_model::{LatencyModel, RequestCounts, RequestPath};

/// Number of election timeouts after which a leader halves its counts of the writes from each zone.
const DECAY_TIMEOUTS: usize = 10;

/// Election timeouts that a leader waits before it transfers leadership to a zone with more writes.
const MIN_TENURE_TIMEOUTS: usize = 20;

/// Election timeouts that a leader outside the home zone waits before each attempt to transfer
/// leadership to the home zone.
const HOME_TRANSFER_TIMEOUTS: usize = 4;

/// Minimum write count for a zone to attract leadership. Smaller counts are not significant.
const WRITES_MIN: u64 = 32;

/// Factor by which another zone's write count must exceed that of the leader's zone before
/// leadership moves there.
const WRITE_RATIO_MIN: u64 = 2;

/// Maximum number of times that the tenure and the decay period are doubled. The tenure is then about ten
/// minutes by default.
const DOUBLINGS_MAX: u32 = 6;

/// Ticks without a move after which one doubling is undone: one hour by default.
const BACKOFF_DECAY_TICKS: usize = 72_000;

/// Lengthens the observation before a move, for a replica that has recently moved leadership away.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MoveBackoff {
    doublings: u32,
    ticks: usize,
}

impl MoveBackoff {
    pub(super) fn record_move(&mut self) {
        (self.doublings, self.ticks) = (DOUBLINGS_MAX.min(self.doublings + 1), 0);
    }

    fn tick(&mut self, ticks: usize) {
        self.ticks = self.ticks.saturating_add(ticks);
        if self.ticks >= BACKOFF_DECAY_TICKS {
            (self.doublings, self.ticks) = (self.doublings.saturating_sub(1), 0);
        }
    }

    const fn apply(self, timeouts: usize) -> usize {
        timeouts << self.doublings
    }
}

/// Decaying counts of the writes that a leader has received from each zone.
#[derive(Debug, Default)]
pub(crate) struct WriteLoadByZone {
    pub(super) writes: BTreeMap<ZoneId, u64>,
    /// The writes, and the reads that a leader's lease would speed up, by their path.
    pub(super) requests: RequestCounts,
    /// Ticks since this replica became leader, or since it last tried to move leadership to another
    /// zone.
    pub(super) tenure_ticks: usize,
    /// Ticks since the per-zone write counts were last halved.
    pub(super) ticks_since_decay: usize,
    pub(super) backoff: MoveBackoff,
}

impl WriteLoadByZone {
    /// Discards the counts after a leadership change. The backoff outlives it.
    pub(super) fn restart(&mut self) {
        *self = Self {
            backoff: self.backoff,
            ..Self::default()
        };
    }

    pub(in crate::consensus) fn tick(&mut self, ticks: usize) {
        self.backoff.tick(ticks);
        self.tenure_ticks = self.tenure_ticks.saturating_add(ticks);
        self.ticks_since_decay = self.ticks_since_decay.saturating_add(ticks);
    }

    pub(super) fn record_write(&mut self, zone: ZoneId, path: RequestPath) {
        *self.requests.entry((zone, path)).or_default() += 1;
        let writes = self.writes.entry(zone).or_default();
        *writes = writes.saturating_add(1);
    }

    /// Returns whether there have been requests, but too few recently to judge a leader by. Their
    /// clients are likely to return to the same zone.
    pub(super) fn has_gone_idle(&self) -> bool {
        !self.requests.is_empty() && self.requests.values().sum::<u64>() < WRITES_MIN
    }

    /// Returns whether the leader has counted for long enough to act on the counts.
    pub(super) const fn has_observed(&self, election_ticks: usize) -> bool {
        self.tenure_ticks >= election_ticks.saturating_mul(self.backoff.apply(MIN_TENURE_TIMEOUTS))
    }

    pub(super) fn decay(&mut self, election_ticks: usize) {
        if self.ticks_since_decay
            < election_ticks.saturating_mul(self.backoff.apply(DECAY_TIMEOUTS))
        {
            return;
        }
        self.ticks_since_decay = 0;
        for writes in self.writes.values_mut().chain(self.requests.values_mut()) {
            *writes /= 2;
        }
    }

    /// Returns the zone that should lead instead of `own`, if there is one and this leader has led
    /// long enough.
    pub(super) fn preferred_zone(
        &self,
        own: ZoneId,
        home: Option<ZoneId>,
        election_ticks: usize,
        model: impl FnOnce() -> Option<LatencyModel>,
    ) -> Option<ZoneId> {
        let has_led_for =
            |timeouts: usize| self.tenure_ticks >= election_ticks.saturating_mul(timeouts);
        if let Some(home) = home {
            return (home != own && has_led_for(HOME_TRANSFER_TIMEOUTS)).then_some(home);
        }
        if !self.has_observed(election_ticks) {
            return None;
        }
        let has_requests = self.requests.values().any(|count| *count > 0);
        if has_requests && let Some(model) = model().filter(LatencyModel::has_distant_zones) {
            return model.better_leader(own, &self.requests);
        }
        let own_writes = self.writes.get(&own).copied().unwrap_or(0);
        let threshold = WRITES_MIN.max(own_writes.saturating_mul(WRITE_RATIO_MIN));
        // A tie goes to the lowest zone id, so that the result is deterministic.
        let busiest = self
            .writes
            .iter()
            .filter(|(zone, _)| **zone != own)
            .max_by_key(|(zone, writes)| (**writes, std::cmp::Reverse(**zone)));
        busiest
            .filter(|(_, writes)| **writes >= threshold)
            .map(|(zone, _)| *zone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICKS: usize = 10;
    const A: ZoneId = ZoneId(1);
    const B: ZoneId = ZoneId(2);
    const C: ZoneId = ZoneId(3);

    fn write_load(tenure: usize, writes: &[(ZoneId, u64)]) -> WriteLoadByZone {
        WriteLoadByZone {
            writes: writes.iter().copied().collect(),
            tenure_ticks: tenure * TICKS,
            ..WriteLoadByZone::default()
        }
    }

    #[test]
    fn zone_with_twice_as_many_writes_is_preferred() {
        let preferred = |writes: &[(ZoneId, u64)]| {
            write_load(MIN_TENURE_TIMEOUTS, writes).preferred_zone(A, None, TICKS, || None)
        };
        assert_eq!(preferred(&[(A, 50), (B, 100)]), Some(B));
        assert_eq!(preferred(&[(A, 50), (B, 99)]), None);
        assert_eq!(preferred(&[(B, WRITES_MIN - 1)]), None);
        assert_eq!(preferred(&[(B, 70), (C, 70)]), Some(B));
    }

    #[test]
    fn write_load_is_ignored_until_the_minimum_tenure_has_passed() {
        let early = write_load(MIN_TENURE_TIMEOUTS - 1, &[(B, 1_000)]);
        assert_eq!(early.preferred_zone(A, None, TICKS, || None), None);
    }

    #[test]
    fn each_move_doubles_the_next_tenure_until_the_replica_has_been_calm() {
        let mut load = write_load(0, &[]);
        let is_preferred_after = |load: &mut WriteLoadByZone, tenures: usize| {
            load.restart();
            load.writes.insert(B, 1_000);
            load.tenure_ticks = tenures * MIN_TENURE_TIMEOUTS * TICKS;
            load.preferred_zone(A, None, TICKS, || None).is_some()
        };

        load.backoff.record_move();
        load.backoff.record_move();
        assert!(!is_preferred_after(&mut load, 3) && is_preferred_after(&mut load, 4));

        (0..BACKOFF_DECAY_TICKS).for_each(|_| load.tick(1));
        assert!(!is_preferred_after(&mut load, 1) && is_preferred_after(&mut load, 2));
    }

    #[test]
    fn home_zone_is_preferred_regardless_of_write_load() {
        let busy = write_load(MIN_TENURE_TIMEOUTS, &[(C, 1_000)]);
        assert_eq!(busy.preferred_zone(A, Some(B), TICKS, || None), Some(B));
        assert_eq!(busy.preferred_zone(B, Some(B), TICKS, || None), None);
        assert_eq!(
            write_load(1, &[]).preferred_zone(A, Some(B), TICKS, || None),
            None
        );
    }

    #[test]
    fn write_counts_halve_after_the_decay_interval() {
        let mut load = write_load(0, &[(B, 64)]);
        load.ticks_since_decay = DECAY_TIMEOUTS * TICKS - 1;
        load.decay(TICKS);
        assert_eq!(load.writes[&B], 64);
        load.tick(1);
        load.decay(TICKS);
        assert_eq!(load.writes[&B], 32);
    }
}
