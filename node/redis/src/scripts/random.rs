//! Implements `math.random` and `math.randomseed` with the generator of Redis (POSIX `lrand48`), so
//! that a seed gives the same numbers as in Redis.

use std::cell::Cell;

use super::lua_values::truncate_to_i64;

const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 0xB;
const STATE_MASK: u64 = (1 << 48) - 1;

/// The random number generator behind a script's `math.random`.
#[derive(Debug, Default)]
pub(super) struct LuaRandom(Cell<u64>);

impl LuaRandom {
    /// Restarts the sequence from `seed`. As in Redis, only the low 32 bits of the seed are used.
    pub(super) fn seed(&self, seed: i64) {
        self.0
            .set(((seed.cast_unsigned() & 0xFFFF_FFFF) << 16) | 0x330E);
    }

    /// Returns the next random number: a fraction if `bounds` is empty, an integer from 1 to the
    /// bound if it has one element, and an integer between the bounds if it has two.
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
            [high] => (1.0, truncate_to_i64(*high) as f64),
            [low, high] => (truncate_to_i64(*low) as f64, truncate_to_i64(*high) as f64),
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
