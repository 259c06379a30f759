//! `math.random` and `math.randomseed` with the generator of Redis (POSIX `lrand48`), so that a seed gives the same numbers.

use std::cell::Cell;

use super::values::whole;

const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 0xB;
const STATE_MASK: u64 = (1 << 48) - 1;

/// The state of the generator.
#[derive(Debug, Default)]
pub(super) struct Random(Cell<u64>);

impl Random {
    /// Restarts the sequence. As in Redis, the low 32 bits of the seed count.
    pub(super) fn seed(&self, seed: i64) {
        self.0
            .set(((seed.cast_unsigned() & 0xFFFF_FFFF) << 16) | 0x330E);
    }

    /// Returns a fraction without bounds, an integer from 1 with one bound, or an integer between two bounds.
    pub(super) fn draw(&self, bounds: &[f64]) -> mlua::Result<f64> {
        let state = self
            .0
            .get()
            .wrapping_mul(MULTIPLIER)
            .wrapping_add(INCREMENT)
            & STATE_MASK;
        self.0.set(state);
        let range = u64::from(i32::MAX.unsigned_abs());
        let fraction = ((state >> 17) % range) as f64 / range as f64;
        let (low, high) = match bounds {
            [] => return Ok(fraction),
            [high] => (1.0, whole(*high) as f64),
            [low, high] => (whole(*low) as f64, whole(*high) as f64),
            _ => return Err(mlua::Error::runtime("wrong number of arguments")),
        };
        if low > high {
            let argument = bounds.len();
            return Err(mlua::Error::runtime(format!(
                "bad argument #{argument} to 'random' (interval is empty)"
            )));
        }
        Ok((fraction * (high - low + 1.0)).floor() + low)
    }
}
