//! Parses integers, keywords, glob patterns and expiry times in the arguments of a command.

use az::SaturatingAs;
use bytes::Bytes;

use super::errors;
use super::reply::Reply;
use crate::limits::REDIS_PATTERN_BYTES_MAX;

pub(crate) fn parse_integer(argument: &[u8]) -> Result<i64, Reply> {
    meridian_causal::parse_integer(argument).ok_or_else(errors::not_a_number)
}

/// Returns `argument` as a glob pattern, or an error if it is so long that matching it would block
/// the thread.
pub(crate) fn check_pattern(argument: &Bytes) -> Result<&Bytes, Reply> {
    if argument.len() > REDIS_PATTERN_BYTES_MAX {
        let message =
            format!("pattern is longer than the limit of {REDIS_PATTERN_BYTES_MAX} bytes");
        return Err(errors::too_large(message));
    }
    Ok(argument)
}

/// Returns whether `argument` is the keyword `name`, ignoring ASCII case.
pub(crate) fn is_keyword(argument: &Bytes, name: &str) -> bool {
    argument.eq_ignore_ascii_case(name.as_bytes())
}

/// How to interpret an expiry time argument: in seconds or milliseconds, and from now or from the
/// Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ExpiryUnit {
    pub(crate) ms: i64,
    /// Whether the time is relative to the Unix epoch instead of the current time.
    pub(super) is_absolute: bool,
}

impl ExpiryUnit {
    pub(crate) const SECONDS: Self = Self::new(1000, false);
    pub(crate) const MILLISECONDS: Self = Self::new(1, false);
    pub(crate) const UNIX_SECONDS: Self = Self::new(1000, true);
    pub(crate) const UNIX_MILLISECONDS: Self = Self::new(1, true);

    const fn new(ms: i64, is_absolute: bool) -> Self {
        Self { ms, is_absolute }
    }

    /// Returns the unit that an option of `SET` or `GETEX` selects: `EX`, `PX`, `EXAT` or `PXAT`.
    pub(crate) fn from_option(argument: &Bytes) -> Option<Self> {
        let units = [
            ("EX", Self::SECONDS),
            ("PX", Self::MILLISECONDS),
            ("EXAT", Self::UNIX_SECONDS),
            ("PXAT", Self::UNIX_MILLISECONDS),
        ];
        let mut units = units.into_iter();
        units.find_map(|(name, unit)| is_keyword(argument, name).then_some(unit))
    }

    /// Converts `argument` to a Unix time in milliseconds, which may be in the past. Returns `None`
    /// on overflow.
    pub(crate) fn to_unix_ms(self, argument: &[u8], now_ms: u64) -> Result<Option<i64>, Reply> {
        let ms = parse_integer(argument)?.checked_mul(self.ms);
        let now_ms = now_ms.saturating_as::<i64>();
        let origin_ms = if self.is_absolute { 0 } else { now_ms };
        Ok(ms.and_then(|ms| ms.checked_add(origin_ms)))
    }
}
