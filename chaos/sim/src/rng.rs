//! Deterministic random number generation, with an independent stream for each concern, such as the
//! network, the faults or a client.
//!
//! One seed yields a stream for every (concern, index) pair. An additional draw by the fault
//! injector therefore does not change the network's random numbers, and an additional client does
//! not change the behavior of the other clients.
//!
//! The generators are not cryptographically secure. The `scenario` module makes the first draws of
//! a run.

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

/// Nanoseconds in a millisecond.
pub const MS: u64 = 1_000_000;
/// Nanoseconds in a second.
pub const SEC: u64 = 1_000_000_000;

/// Derives independent random streams from one seed.
#[derive(Clone, Copy, Debug)]
pub struct RngStreams {
    seed: u64,
}

impl RngStreams {
    /// Creates the streams for `seed`.
    pub const fn new(seed: u64) -> Self {
        Self { seed }
    }

    /// Returns the random stream for the part of the simulator that `concern` names, such as
    /// `"network"`. `index` distinguishes clients, nodes or links.
    pub fn stream(self, concern: &str, index: u64) -> SmallRng {
        let mut hash = Hash64::default();
        hash.write_bytes(concern.as_bytes());
        hash.write_u64(index);
        hash.write_u64(self.seed);
        SmallRng::seed_from_u64(hash.finish())
    }
}

/// Helpers for the kinds of random draws that are used throughout the simulator.
pub trait RandomDraws {
    /// Returns true with probability `p`.
    fn chance(&mut self, p: f64) -> bool;
    /// Returns a random number in `[low, high)`, or `low` if the range is empty.
    fn between(&mut self, low: u64, high: u64) -> u64;
    /// Returns an exponentially distributed delay with the given mean, capped at eight times the
    /// mean.
    fn exponential(&mut self, mean: u64) -> u64;
    /// Returns a random item, or `None` if `items` is empty.
    fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T>;
    /// Returns a random index below `len`, or 0 if `len` is 0.
    fn index(&mut self, len: usize) -> usize;
}

impl RandomDraws for SmallRng {
    fn chance(&mut self, p: f64) -> bool {
        p > 0.0 && self.random::<f64>() < p
    }

    fn between(&mut self, low: u64, high: u64) -> u64 {
        if low >= high {
            low
        } else {
            self.random_range(low..high)
        }
    }

    fn exponential(&mut self, mean: u64) -> u64 {
        // Approximate -ln(u) without a table, in units of 1/1024. The position of the first set bit
        // gives the integer part, and the remaining bits give the fraction. Integer arithmetic
        // makes the result identical on every machine.
        let bits = self.random::<u64>();
        let integer = u64::from(bits.trailing_zeros().min(11));
        let fraction = (bits >> 54) & 1023;
        let ratio = (integer * 1024 + fraction) * 693 / 1000;
        mean.saturating_mul(ratio) / 1024
    }

    fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        items.get(self.index(items.len()))
    }

    fn index(&mut self, len: usize) -> usize {
        if len == 0 {
            0
        } else {
            self.random_range(0..len)
        }
    }
}

/// A stable 64-bit hash (FNV-1a with a final mix) that is identical on every machine and in every
/// build.
#[derive(Clone, Copy, Debug)]
pub struct Hash64(u64);

impl Default for Hash64 {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Hash64 {
    /// Adds bytes to the hash.
    pub fn write_bytes(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }

    /// Adds a number to the hash.
    pub const fn write_u64(&mut self, number: u64) {
        self.0 = (self.0 ^ mix(number)).wrapping_mul(0x0000_0100_0000_01b3);
    }

    /// Returns the hash of all input so far.
    pub const fn finish(self) -> u64 {
        mix(self.0)
    }
}

impl std::fmt::Write for Hash64 {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        self.write_bytes(text.as_bytes());
        Ok(())
    }
}

/// The finaliser of SplitMix64 (Steele, Lea, Flood, 2014).
const fn mix(number: u64) -> u64 {
    let mut z = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_depends_only_on_its_concern_and_index() {
        let streams = RngStreams::new(7);
        let mut first = streams.stream("network", 0);
        let mut same = streams.stream("network", 0);
        let mut other = streams.stream("network", 1);
        let drawn: Vec<u64> = (0..8).map(|_| first.random()).collect();
        assert_eq!(drawn, (0..8).map(|_| same.random()).collect::<Vec<u64>>());
        assert_ne!(drawn, (0..8).map(|_| other.random()).collect::<Vec<u64>>());
    }

    #[test]
    fn exponential_delays_approximate_the_requested_mean() {
        let mut rng = RngStreams::new(1).stream("test", 0);
        let sum: u64 = (0..10_000).map(|_| rng.exponential(1000)).sum();
        let mean = sum / 10_000;
        assert!((800..1200).contains(&mean), "mean {mean}");
    }

    #[test]
    fn empty_range_returns_its_lower_bound() {
        let mut rng = RngStreams::new(1).stream("test", 0);
        assert_eq!(rng.between(5, 5), 5);
        assert_eq!(rng.index(0), 0);
    }
}
