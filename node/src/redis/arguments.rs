//! Parses integers, keywords, glob patterns and expiry times in the arguments of a command.

use bytes::Bytes;
use meridian_causal::number_of;

use super::refusals;
use super::reply::Reply;
use crate::limits::REDIS_PATTERN_BYTES_MAX;

pub(super) fn number(argument: &[u8]) -> Result<i64, Reply> {
    number_of(argument).ok_or_else(refusals::not_a_number)
}

/// Returns `argument` as a glob pattern, or an error if it is so long that matching it would block
/// the thread.
pub(super) fn pattern(argument: &Bytes) -> Result<&Bytes, Reply> {
    if argument.len() > REDIS_PATTERN_BYTES_MAX {
        let message =
            format!("ERR pattern is longer than the limit of {REDIS_PATTERN_BYTES_MAX} bytes");
        return Err(Reply::error(message));
    }
    Ok(argument)
}

/// Returns whether `argument` is the keyword `name`, ignoring ASCII case.
pub(super) fn is(argument: &Bytes, name: &str) -> bool {
    argument.eq_ignore_ascii_case(name.as_bytes())
}

/// The unit and the origin of an expiry time argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Unit {
    pub(super) ms: i64,
    /// Whether the time is relative to the Unix epoch instead of the current time.
    pub(super) is_absolute: bool,
}

impl Unit {
    pub(super) const SECONDS: Self = Self::new(1000, false);
    pub(super) const MILLISECONDS: Self = Self::new(1, false);
    pub(super) const SECONDS_SINCE_1970: Self = Self::new(1000, true);
    pub(super) const MILLISECONDS_SINCE_1970: Self = Self::new(1, true);

    const fn new(ms: i64, is_absolute: bool) -> Self {
        Self { ms, is_absolute }
    }

    /// Returns the unit that an option of `SET` or `GETEX` selects: `EX`, `PX`, `EXAT` or `PXAT`.
    pub(super) fn named(argument: &Bytes) -> Option<Self> {
        let units = [
            ("EX", Self::SECONDS),
            ("PX", Self::MILLISECONDS),
            ("EXAT", Self::SECONDS_SINCE_1970),
            ("PXAT", Self::MILLISECONDS_SINCE_1970),
        ];
        let mut units = units.into_iter();
        units.find_map(|(name, unit)| is(argument, name).then_some(unit))
    }

    /// Converts `argument` to a Unix time in milliseconds, which may be in the past. Returns `None`
    /// on overflow.
    pub(super) fn at_ms(self, argument: &[u8], now_ms: u64) -> Result<Option<i64>, Reply> {
        let ms = number(argument)?.checked_mul(self.ms);
        let now_ms = i64::try_from(now_ms).unwrap_or(i64::MAX);
        let from_ms = if self.is_absolute { 0 } else { now_ms };
        Ok(ms.and_then(|ms| ms.checked_add(from_ms)))
    }
}
