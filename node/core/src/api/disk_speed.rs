//! Decides whether a node's disk is much slower than those of its peers.
//!
//! A slow leader delays every request to its groups, whereas a slow follower is outvoted. The decision
//! is relative, so that no leader moves when all disks are slow. The driver measures one fsync per second,
//! and exchanges the results with its peers.

use std::collections::VecDeque;

/// The number of samples whose median is the disk's fsync time. A single stall does not change it.
const SAMPLES: usize = 7;

/// The fsync time below which a disk is never slow, however fast its peers are.
const SLOW_US_MIN: u64 = 50_000;

/// The factor by which a slow disk's fsync time exceeds that of its peers.
const SLOW_FACTOR: u64 = 5;

/// The number of consecutive samples for which a disk must exceed the threshold. A peer's median lags by
/// up to one sample and one heartbeat, so disks that slow down together each appear to be the only one at first.
const CONFIRMATION_SAMPLES: u32 = 4;

/// The number of consecutive samples for which a slow disk must stay below half of the threshold before
/// it leads again. Losing its leaders lightens its load, which must not count as a recovery at once.
const RECOVERY_SAMPLES: u32 = 30;

/// The recent fsync times of one node's disk.
#[derive(Clone, Debug, Default)]
pub struct DiskSpeed {
    samples_us: VecDeque<u64>,
    /// The number of consecutive samples after which the median exceeded the threshold.
    samples_over_threshold: u32,
    /// The good samples that are still needed before a slow disk has recovered. 0 if it is not slow.
    recovery_left: u32,
}

impl DiskSpeed {
    /// Records the duration of one fsync. `peers_us` has the fsync times of the nodes that could lead
    /// instead: those of this zone, or of all zones if this node is alone in its zone.
    pub fn record(&mut self, sample_us: u64, mut peers_us: Vec<u64>) {
        self.samples_us.push_front(sample_us);
        self.samples_us.truncate(SAMPLES);

        // The higher median, because a quorum that has another slow disk gains nothing from a transfer.
        peers_us.sort_unstable();
        let reference_us = peers_us.get(peers_us.len() / 2);
        let threshold_us = reference_us.map_or(u64::MAX, |us| {
            us.saturating_mul(SLOW_FACTOR).max(SLOW_US_MIN)
        });

        let own_us = self.sync_us().unwrap_or(0);
        self.samples_over_threshold = if own_us >= threshold_us {
            self.samples_over_threshold.saturating_add(1)
        } else {
            0
        };

        let is_confirmed = self.samples_over_threshold >= CONFIRMATION_SAMPLES;
        if is_confirmed || self.is_slow() && own_us >= threshold_us / 2 {
            self.recovery_left = RECOVERY_SAMPLES;
        } else {
            self.recovery_left = self.recovery_left.saturating_sub(1);
        }
    }

    /// Returns the disk's typical fsync time, once there are enough samples.
    pub fn sync_us(&self) -> Option<u64> {
        let mut sorted = Vec::from(self.samples_us.clone());
        sorted.sort_unstable();
        sorted
            .get(SAMPLES / 2)
            .copied()
            .filter(|_| sorted.len() == SAMPLES)
    }

    /// Returns whether other nodes should lead.
    pub const fn is_slow(&self) -> bool {
        self.recovery_left > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records `count` equal samples, and returns whether the disk is then slow.
    fn run(speed: &mut DiskSpeed, count: u32, own_ms: u64, peers_ms: &[u64]) -> bool {
        let peers_us: Vec<u64> = peers_ms.iter().map(|ms| ms * 1_000).collect();
        (0..count).for_each(|_| speed.record(own_ms * 1_000, peers_us.clone()));
        speed.is_slow()
    }

    #[test]
    fn disk_is_slow_only_if_it_is_much_slower_than_most_peers() {
        let is_slow =
            |own_ms, peers_ms: &[u64]| run(&mut DiskSpeed::default(), 10, own_ms, peers_ms);
        assert!(is_slow(250, &[2, 3]));
        assert!(!is_slow(250, &[240, 260]));
        assert!(!is_slow(250, &[2, 260]));
        assert!(!is_slow(40, &[1, 1]));
        assert!(!is_slow(250, &[]));
    }

    #[test]
    fn disk_that_slows_down_alone_is_slow_after_seven_samples() {
        let mut speed = DiskSpeed::default();
        run(&mut speed, 7, 2, &[2, 2]);
        assert!(!run(&mut speed, 6, 250, &[2, 2]));
        assert!(run(&mut speed, 1, 250, &[2, 2]));
    }

    #[test]
    fn brief_stalls_do_not_make_a_disk_slow() {
        let mut speed = DiskSpeed::default();
        run(&mut speed, 7, 2, &[2]);
        assert!(!run(&mut speed, 3, 4_000, &[2]));
    }

    #[test]
    fn disks_that_slow_down_together_are_not_slow_although_their_reports_lag() {
        for lag in 1..=3 {
            let mut speed = DiskSpeed::default();
            let mut reports_us = vec![2_000; lag];
            run(&mut speed, 7, 2, &[2, 2]);

            // The peers' disks behave like this one, so they report its earlier medians.
            for own_ms in [250; 20].into_iter().chain([2; 20]) {
                let peer_us = reports_us.remove(0);
                speed.record(own_ms * 1_000, vec![peer_us; 2]);
                reports_us.push(speed.sync_us().unwrap());
                assert!(!speed.is_slow(), "the reports lag by {lag} samples");
            }
        }
    }

    #[test]
    fn slow_disk_recovers_only_well_below_the_threshold_and_after_a_while() {
        let mut speed = DiskSpeed::default();
        assert!(run(&mut speed, 10, 250, &[2]));
        assert!(run(&mut speed, 100, 30, &[2]));
        assert!(run(&mut speed, RECOVERY_SAMPLES, 2, &[2]));
        assert!(!run(&mut speed, 3, 2, &[2]));
    }
}
