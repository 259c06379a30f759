//! Estimates one node's wall clock from its reports, for the period since that clock was last set.
//!
//! The estimate is stored as an offset from this node's monotonic clock, so it advances without new
//! reports. Message delay makes every received value too low, so the highest one is the most
//! accurate. This holds only while the clock is not set, because that invalidates its earlier
//! values. Each report therefore includes the time since which the clock has run without a jump,
//! which identifies the period.
//!
//! The sampled clock may be wrong. `time::cluster_clock` decides which clocks to trust.

use crate::time::MS;

/// The milliseconds to add to the monotonic clock to get the time of a wall clock.
pub(super) type Offset = i64;

/// The largest accepted wall-clock time, in the year 3084. Log timestamps can represent three times
/// this value.
pub(super) const WALL_MS_MAX: u64 = 1 << 45;

/// A clock that is within this many milliseconds of its expected value is considered not to have
/// been set.
pub(crate) const NEAR_MS: u64 = 1_000;

/// The length of a sampling window. The estimate is the highest offset in the current and the
/// previous window. Older values are discarded, so that a machine that was paused is detected too.
const SHIFT_MS: u64 = 10_000;

/// A node's report of its own wall clock and of the agreed clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Telling {
    /// The time of the machine's wall clock. 0 if the node's release does not report it.
    pub wall_ms: u64,
    /// The time of that clock when it was last set or first sampled. 0 if not reported.
    pub since_ms: u64,
    /// Whether the clock was set at `since_ms`, rather than first sampled.
    pub was_set: bool,
    /// The time of the agreed clock on that node. 0 if the node has no agreed clock.
    pub agreed_ms: u64,
}

/// The estimate of one wall clock, based on the reports since the clock was last set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reading {
    /// The latest report.
    said: Telling,
    heard_ns: u64,
    /// The highest offset in the current window. `previous_highest` is that of the previous window.
    highest: Offset,
    before: Offset,
    shift_ns: u64,
}

impl Reading {
    /// Returns the estimate that results from updating `previous` with a report received at the
    /// monotonic time `now_ns`.
    ///
    /// If the report has no `since_ms`, this function detects by itself whether the clock was set.
    pub(super) fn next(known: Option<Self>, now_ns: u64, mut said: Telling) -> Self {
        let heard = offset(now_ns, said.wall_ms);
        if said.since_ms == 0 {
            let same = known.filter(|known| known.reads().abs_diff(heard) <= NEAR_MS);
            said.since_ms = same.map_or(said.wall_ms, |known| known.said.since_ms);
            said.was_set = same.map_or(known.is_some(), |known| known.said.was_set);
        }
        let runs_on = |known: &Self| known.said.since_ms == said.since_ms;
        let first = Self {
            said,
            heard_ns: now_ns,
            highest: heard,
            before: heard,
            shift_ns: now_ns,
        };
        let Some(known) = known.filter(runs_on) else {
            return first;
        };
        if now_ns.saturating_sub(known.shift_ns) >= SHIFT_MS.saturating_mul(MS) {
            return Self {
                before: known.highest,
                ..first
            };
        }
        Self {
            said,
            heard_ns: now_ns,
            highest: known.highest.max(heard),
            ..known
        }
    }

    pub(super) fn reads(&self) -> Offset {
        self.highest.max(self.before)
    }

    /// Returns the latest report, including the fields that `next` inferred.
    pub(super) const fn said(&self) -> Telling {
        self.said
    }

    /// Returns how long the clock had run without being set at the time of its latest report.
    pub(super) const fn even_ms(&self) -> u64 {
        self.said.wall_ms.saturating_sub(self.said.since_ms)
    }

    /// Returns the time since the latest report was received.
    pub(super) const fn age_ms(&self, now_ns: u64) -> u64 {
        now_ns.saturating_sub(self.heard_ns) / MS
    }
}

pub(super) fn offset(mono_ns: u64, wall_ms: u64) -> Offset {
    let [wall_ms, mono_ms] =
        [wall_ms.min(WALL_MS_MAX), mono_ns / MS].map(|ms| i64::try_from(ms).unwrap_or(i64::MAX));
    wall_ms.saturating_sub(mono_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRUE_MS: u64 = 1_767_225_600_000;
    const DAY_MS: u64 = 86_400_000;

    /// Returns the estimate after a sequence of reports. Each is given as the monotonic time in
    /// milliseconds, `wall_ms` and `since_ms`.
    fn after(said: &[(u64, u64, u64)]) -> Reading {
        let next = |known, (at_ms, wall_ms, since_ms): &(u64, u64, u64)| {
            let said = Telling {
                wall_ms: *wall_ms,
                since_ms: *since_ms,
                ..Telling::default()
            };
            Some(Reading::next(known, at_ms * MS, said))
        };
        said.iter().fold(None, next).unwrap()
    }

    #[test]
    fn a_message_that_came_late_does_not_make_a_clock_slow() {
        let since_ms = TRUE_MS - DAY_MS;
        let late = after(&[(0, TRUE_MS, since_ms), (9_000, TRUE_MS + 1_000, since_ms)]);
        assert_eq!(late.reads(), offset(0, TRUE_MS));
        assert_eq!(late.even_ms(), DAY_MS + 1_000);
    }

    #[test]
    fn what_a_clock_read_before_it_was_set_is_forgotten_at_once() {
        let ahead_ms = TRUE_MS + DAY_MS;
        let mended = after(&[(0, ahead_ms, ahead_ms - 500), (1_000, TRUE_MS, TRUE_MS - 1)]);
        assert_eq!(mended.reads(), offset(1_000 * MS, TRUE_MS));
        assert_eq!(mended.even_ms(), 1);
        let unsaid = after(&[
            (0, ahead_ms, 0),
            (1_000, TRUE_MS, 0),
            (2_000, TRUE_MS + 900, 0),
        ]);
        assert_eq!(unsaid.reads(), offset(1_000 * MS, TRUE_MS));
        assert_eq!((unsaid.even_ms(), unsaid.said().was_set), (900, true));
    }

    #[test]
    fn a_machine_that_stood_still_is_behind_after_a_while() {
        let said = |second: u64| (second * 1_000, TRUE_MS + second * 1_000, TRUE_MS);
        let stood_still =
            |second: u64| (second * 1_000, TRUE_MS + second * 1_000 - DAY_MS, TRUE_MS);
        let told: Vec<_> = (0..5).map(said).chain((5..30).map(stood_still)).collect();
        assert_eq!(after(&told[..6]).reads(), offset(0, TRUE_MS));
        assert_eq!(after(&told).reads(), offset(0, TRUE_MS - DAY_MS));
    }
}
