//! The hardware clocks of a simulated node.
//!
//! The monotonic clock drifts, and starts at an arbitrary value after each boot. The wall clock is
//! skewed, drifts, and can be adjusted.

use meridian_core::Now;
use rand::rngs::SmallRng;

use crate::rng::{MS, RandomDraws, SEC};
use crate::scenario::FaultProfile;

/// The true wall-clock time at the start of every run, in milliseconds: 2026-01-01.
pub const EPOCH_MS: u64 = 1_767_225_600_000;

/// The maximum drift of a wall clock, which time synchronization corrects. Wall clocks that are
/// further off are separate faults.
const WALL_DRIFT_PPM_MAX: u64 = 200;

/// The monotonic clock and the wall clock of one node.
#[derive(Debug)]
pub struct NodeClock {
    rng: SmallRng,
    /// The nanoseconds that the clocks gain per true millisecond, plus `drift_max` so that the
    /// value is never negative.
    drift: u64,
    drift_max: u64,
    boot_at: u64,
    mono_base: u64,
    wall_base_ms: u64,
}

impl NodeClock {
    /// Creates the clocks of a node that boots at virtual time 0.
    pub fn new(profile: &FaultProfile, mut rng: SmallRng) -> Self {
        let drift_max = profile.drift_ppm_max;
        let drift = rng.between(0, drift_max * 2 + 1);
        let wall_base_ms =
            EPOCH_MS + rng.between(0, profile.skew_ms_max * 2 + 1) - profile.skew_ms_max;
        let mono_base = rng.between(0, 1000 * SEC);
        Self {
            rng,
            drift,
            drift_max,
            boot_at: 0,
            mono_base,
            wall_base_ms,
        }
    }

    /// Simulates a reboot: the monotonic clock restarts at an arbitrary value.
    pub fn reboot(&mut self, virtual_ns: u64) {
        self.boot_at = virtual_ns;
        self.mono_base = self.rng.between(0, 1000 * SEC);
    }

    /// Moves the wall clock forward or backward by a random amount of up to `max_ms`.
    pub fn jump(&mut self, max_ms: u64) {
        self.wall_base_ms = self.wall_base_ms + self.rng.between(0, max_ms * 2 + 1) - max_ms;
    }

    /// Moves the wall clock by exactly `by_ms`.
    pub const fn shift_by(&mut self, by_ms: i64) {
        self.wall_base_ms = self.wall_base_ms.saturating_add_signed(by_ms);
    }

    /// Resets the wall clock to the true time. `skipped_ms` is the total idle time that the
    /// simulation has skipped.
    pub const fn correct(&mut self, skipped_ms: u64) {
        self.wall_base_ms = EPOCH_MS + skipped_ms;
    }

    /// Advances both clocks by `ms` of idle time that is not simulated.
    pub const fn skip(&mut self, ms: u64) {
        self.mono_base += ms * MS;
        self.wall_base_ms += ms;
    }

    /// Returns the readings of both clocks at the given virtual time.
    pub fn now(&self, virtual_ns: u64) -> Now {
        let elapsed = virtual_ns.saturating_sub(self.boot_at);
        Now {
            mono_ns: self.mono_base + self.apply_drift(elapsed),
            wall_ms: self.wall_base_ms + self.wall_elapsed_ns(virtual_ns) / MS,
        }
    }

    fn wall_elapsed_ns(&self, elapsed: u64) -> u64 {
        let error_max = elapsed / MS * WALL_DRIFT_PPM_MAX;
        self.apply_drift(elapsed)
            .clamp(elapsed - error_max, elapsed + error_max)
    }

    fn apply_drift(&self, elapsed: u64) -> u64 {
        let millis = elapsed / MS;
        // A slow clock would otherwise step back at the start of each millisecond.
        let fraction_max = MS - self.drift_max.saturating_sub(self.drift);
        (millis * MS + (elapsed % MS).min(fraction_max) + millis * self.drift)
            .saturating_sub(millis * self.drift_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::RngStreams;
    use crate::scenario::{RunOptions, Scenario};

    fn clock(seed: u64) -> NodeClock {
        let options = RunOptions::plain(seed, 60, meridian_core::catalog::Mode::Async);
        NodeClock::new(
            &Scenario::draw(&options).faults,
            RngStreams::new(seed).stream("clock", 0),
        )
    }

    #[test]
    fn monotonic_clock_never_decreases_between_reboots() {
        for seed in 0..20 {
            let mut clock = clock(seed);
            let mut last = clock.now(0);
            for step in 1..1000_u64 {
                if step % 100 == 0 {
                    clock.jump(1000);
                }
                let now = clock.now(step * 777_777);
                assert!(now.mono_ns >= last.mono_ns);
                last = now;
            }
        }
    }

    #[test]
    fn clocks_of_two_nodes_differ() {
        assert_ne!(clock(1).now(60 * SEC), clock(2).now(60 * SEC));
    }
}
