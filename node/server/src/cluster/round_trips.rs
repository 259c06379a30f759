//! The measured round-trip times to the other zones, from which timeouts follow.
//!
//! Memory bound: a few samples for each zone.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use az::SaturatingAs;
use meridian_causal::ZoneId;
use meridian_core::limits::ROUND_TRIP_MS_MAX;
use parking_lot::Mutex;

/// The number of samples whose minimum is a zone's round trip. Load and new connections only ever add
/// time, so one short sample disproves the longer ones.
const SAMPLES: usize = 3;

/// Age after which a zone's round trip no longer describes a working link.
const CURRENT_FOR: Duration = Duration::from_secs(5);

/// The round-trip times to the other zones.
#[derive(Debug, Default)]
pub struct RoundTrips {
    zones: Mutex<BTreeMap<ZoneId, ZoneSamples>>,
    /// The longest round trip. Every Redis command reads it, so it takes no lock.
    longest_ms: AtomicU64,
}

#[derive(Debug)]
struct ZoneSamples {
    recent: VecDeque<Duration>,
    measured_at: Instant,
}

impl ZoneSamples {
    fn estimate(&self) -> Option<Duration> {
        let shortest = self.recent.iter().min().copied();
        shortest.filter(|_| self.recent.len() == SAMPLES)
    }
}

impl RoundTrips {
    /// Records one round of measurements. A zone without a sample keeps its last round trip, because
    /// its messages may still be relayed. Zones that `exists` rejects are forgotten.
    pub(crate) fn record(&self, samples: Vec<(ZoneId, Duration)>, exists: impl Fn(ZoneId) -> bool) {
        let (mut zones, now) = (self.zones.lock(), Instant::now());
        for (zone, sample) in samples {
            let known = zones.entry(zone).or_insert(ZoneSamples {
                recent: VecDeque::new(),
                measured_at: now,
            });
            known.recent.push_front(sample);
            known.recent.truncate(SAMPLES);
            known.measured_at = now;
        }
        zones.retain(|zone, _| exists(*zone));

        let longest = zones.values().filter_map(ZoneSamples::estimate).max();
        let longest_ms: u64 = longest.unwrap_or_default().as_millis().saturating_as();
        self.longest_ms
            .store(longest_ms.min(ROUND_TRIP_MS_MAX), Ordering::Relaxed);
    }

    /// Returns the last known round trip to each zone.
    pub(crate) fn last_known(&self) -> Vec<(ZoneId, Duration)> {
        self.select(|_| true)
    }

    /// Returns the round trips to the zones that currently respond.
    pub(crate) fn current(&self) -> Vec<(ZoneId, Duration)> {
        self.select(|samples| samples.measured_at.elapsed() < CURRENT_FOR)
    }

    /// Returns the longest round trip, up to the supported limit.
    pub fn longest(&self) -> Duration {
        Duration::from_millis(self.longest_ms.load(Ordering::Relaxed))
    }

    fn select(&self, is_wanted: impl Fn(&ZoneSamples) -> bool) -> Vec<(ZoneId, Duration)> {
        let zones = self.zones.lock();
        let wanted = zones.iter().filter(|(_, samples)| is_wanted(samples));
        wanted
            .filter_map(|(zone, samples)| Some((*zone, samples.estimate()?)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ZONE: ZoneId = ZoneId(2);

    fn longest_ms_after(samples_ms: &[u64]) -> u128 {
        let round_trips = RoundTrips::default();
        for ms in samples_ms {
            round_trips.record(vec![(ZONE, Duration::from_millis(*ms))], |_| true);
        }
        round_trips.longest().as_millis()
    }

    #[test]
    fn round_trip_rises_only_if_it_lasts_and_falls_at_once() {
        assert_eq!(longest_ms_after(&[60, 500, 510]), 60);
        assert_eq!(longest_ms_after(&[60, 500, 510, 520]), 500);
        assert_eq!(longest_ms_after(&[500, 500, 500, 60]), 60);
    }

    #[test]
    fn too_few_samples_and_excessive_ones_do_not_extend_timeouts_without_bound() {
        assert_eq!(longest_ms_after(&[2_000, 2_000]), 0);
        assert_eq!(longest_ms_after(&[2_000; 3]), ROUND_TRIP_MS_MAX.into());
    }

    #[test]
    fn silent_zone_keeps_its_round_trip_until_it_is_removed() {
        let (round_trips, sample) = (RoundTrips::default(), (ZONE, Duration::from_millis(60)));
        (0..SAMPLES).for_each(|_| round_trips.record(vec![sample], |_| true));
        round_trips.record(Vec::new(), |_| true);
        assert_eq!(round_trips.last_known(), [sample]);
        round_trips.record(Vec::new(), |_| false);
        assert_eq!(round_trips.last_known(), []);
    }
}
