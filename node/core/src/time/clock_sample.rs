//! Estimates one node's wall clock from its reports, for the period since that clock was last set.
//!
//! The estimate is stored as an offset from this node's monotonic clock, so it advances without new
//! reports. Message delay makes every received value too low, so the highest one is the most
//! accurate. This holds only while the clock is not set, because that invalidates its earlier
//! values. Each report therefore includes the time since which the clock has run without a jump,
//! which identifies the period.
//!
//! The sampled clock may be wrong. `time::cluster_clock` decides which clocks to trust.

use az::SaturatingAs;

use crate::time::MS;

/// The milliseconds to add to the monotonic clock to get the time of a wall clock.
pub(super) type ClockOffset = i64;

/// The largest accepted wall-clock time, in the year 3084. Log timestamps can represent three times
/// this value.
pub(super) const WALL_MS_MAX: u64 = 1 << 45;

/// A clock that is within this many milliseconds of its expected value is considered not to have
/// been set.
pub(crate) const CLOCK_TOLERANCE_MS: u64 = 1_000;

/// The length of a window of clock reports. A clock's estimated offset is the highest one in the
/// current and the previous window. Older values are discarded, so that a machine that was paused
/// is detected too.
const WINDOW_MS: u64 = 10_000;

/// A node's report to its peers of its own wall clock and of the agreed clock (the time on which a
/// majority of the nodes' clocks agree).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockReport {
    /// The time of the machine's wall clock. 0 if the node's release does not report it.
    pub wall_ms: u64,
    /// The reading of the machine's wall clock when it was last set or first sampled. 0 if not
    /// reported.
    pub since_ms: u64,
    /// Whether the clock was set at `since_ms`, rather than first sampled.
    pub was_set: bool,
    /// The time on which a majority of the nodes' clocks agree, according to the reporting node. 0
    /// if it knows of no agreement.
    pub agreed_ms: u64,
}

/// The estimate of one wall clock, based on the reports since the clock was last set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClockSample {
    /// The latest report.
    report: ClockReport,
    received_ns: u64,
    /// The highest clock offset reported in the current sampling window. `previous_highest` is that
    /// of the previous window.
    highest: ClockOffset,
    previous_highest: ClockOffset,
    window_start_ns: u64,
}

impl ClockSample {
    /// Returns the estimate that results from updating `previous` with a report received at the
    /// monotonic time `now_ns`.
    ///
    /// If the report has no `since_ms`, this function detects by itself whether the clock was set.
    pub(super) fn next(previous: Option<Self>, now_ns: u64, mut report: ClockReport) -> Self {
        let observed = offset(now_ns, report.wall_ms);
        if report.since_ms == 0 {
            let unchanged = previous.filter(|previous| {
                previous.estimated_offset().abs_diff(observed) <= CLOCK_TOLERANCE_MS
            });
            report.since_ms = unchanged.map_or(report.wall_ms, |previous| previous.report.since_ms);
            report.was_set =
                unchanged.map_or(previous.is_some(), |previous| previous.report.was_set);
        }
        let is_same_period = |previous: &Self| previous.report.since_ms == report.since_ms;
        let first = Self {
            report,
            received_ns: now_ns,
            highest: observed,
            previous_highest: observed,
            window_start_ns: now_ns,
        };
        let Some(previous) = previous.filter(is_same_period) else {
            return first;
        };
        if now_ns.saturating_sub(previous.window_start_ns) >= WINDOW_MS.saturating_mul(MS) {
            return Self {
                previous_highest: previous.highest,
                ..first
            };
        }
        Self {
            report,
            received_ns: now_ns,
            highest: previous.highest.max(observed),
            ..previous
        }
    }

    pub(super) fn estimated_offset(&self) -> ClockOffset {
        self.highest.max(self.previous_highest)
    }

    /// Returns the latest clock report. If it had no `since_ms`, that field and `was_set` have the
    /// values that were inferred on receipt.
    pub(super) const fn last_report(&self) -> ClockReport {
        self.report
    }

    /// Returns how long the clock had run without being set at the time of its latest report.
    pub(super) const fn stable_ms(&self) -> u64 {
        self.report.wall_ms.saturating_sub(self.report.since_ms)
    }

    /// Returns whether this clock's reported period includes the time at which the latest report of
    /// `other` was received.
    pub(super) const fn covers_report_of(&self, other: &Self) -> bool {
        other.received_ns <= self.received_ns && other.age_ms(self.received_ns) <= self.stable_ms()
    }

    /// Returns the time since the latest report was received.
    pub(super) const fn age_ms(&self, now_ns: u64) -> u64 {
        now_ns.saturating_sub(self.received_ns) / MS
    }
}

pub(super) fn offset(mono_ns: u64, wall_ms: u64) -> ClockOffset {
    let [wall_ms, mono_ms] =
        [wall_ms.min(WALL_MS_MAX), mono_ns / MS].map(SaturatingAs::saturating_as::<i64>);
    wall_ms.saturating_sub(mono_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRUE_MS: u64 = 1_767_225_600_000;
    const DAY_MS: u64 = 86_400_000;

    /// Returns the estimate after a sequence of reports. Each is given as the monotonic time in
    /// milliseconds, `wall_ms` and `since_ms`.
    fn sample_after(reports: &[(u64, u64, u64)]) -> ClockSample {
        let next = |known, (at_ms, wall_ms, since_ms): &(u64, u64, u64)| {
            let reports = ClockReport {
                wall_ms: *wall_ms,
                since_ms: *since_ms,
                ..ClockReport::default()
            };
            Some(ClockSample::next(known, at_ms * MS, reports))
        };
        reports.iter().fold(None, next).unwrap()
    }

    #[test]
    fn delayed_report_does_not_lower_the_estimate() {
        let since_ms = TRUE_MS - DAY_MS;
        let late = sample_after(&[(0, TRUE_MS, since_ms), (9_000, TRUE_MS + 1_000, since_ms)]);
        assert_eq!(late.estimated_offset(), offset(0, TRUE_MS));
        assert_eq!(late.stable_ms(), DAY_MS + 1_000);
    }

    #[test]
    fn setting_a_clock_discards_its_earlier_reports() {
        let ahead_ms = TRUE_MS + DAY_MS;
        let corrected =
            sample_after(&[(0, ahead_ms, ahead_ms - 500), (1_000, TRUE_MS, TRUE_MS - 1)]);
        assert_eq!(corrected.estimated_offset(), offset(1_000 * MS, TRUE_MS));
        assert_eq!(corrected.stable_ms(), 1);
        let inferred = sample_after(&[
            (0, ahead_ms, 0),
            (1_000, TRUE_MS, 0),
            (2_000, TRUE_MS + 900, 0),
        ]);
        assert_eq!(inferred.estimated_offset(), offset(1_000 * MS, TRUE_MS));
        assert_eq!(
            (inferred.stable_ms(), inferred.last_report().was_set),
            (900, true)
        );
    }

    #[test]
    fn estimate_of_a_paused_machine_eventually_falls_behind() {
        let running = |second: u64| (second * 1_000, TRUE_MS + second * 1_000, TRUE_MS);
        let paused = |second: u64| (second * 1_000, TRUE_MS + second * 1_000 - DAY_MS, TRUE_MS);
        let reports: Vec<_> = (0..5).map(running).chain((5..30).map(paused)).collect();
        assert_eq!(
            sample_after(&reports[..6]).estimated_offset(),
            offset(0, TRUE_MS)
        );
        assert_eq!(
            sample_after(&reports).estimated_offset(),
            offset(0, TRUE_MS - DAY_MS)
        );
    }
}
