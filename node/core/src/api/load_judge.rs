//! Decides from a node's CPU load whether it reports itself as busy, which spreads the leaders in its zone.
//!
//! Spreading lowers the load that caused it, so leaders gather again only after every node has been far below the threshold for
//! minutes. If gathering makes a node busy again, that node waits four times as long before the next attempt.

/// The load above which a node is busy, in percent of the CPU time that it can get.
const BUSY_PERCENT: u64 = 70;

/// The load above which a node keeps leaders spread. Three times as much is not busy yet.
const QUIET_PERCENT: u64 = 20;

/// The time for which a load must predominate before it counts.
const SUSTAINED_MS: u64 = 10_000;

/// The bounds of the time for which a node must be quiet before it withdraws its report.
const QUIET_MS_MIN: u64 = 3 * 60_000;
const QUIET_MS_MAX: u64 = 24 * 3_600_000;

/// If a node is busy within this time after it withdrew its report, gathering is the likely cause.
const RELAPSE_MS: u64 = 10 * 60_000;

/// One measurement of a node's load, and the reports that the catalog has.
#[derive(Clone, Copy, Debug)]
pub struct LoadSample {
    /// The time since the previous sample.
    pub elapsed_ms: u64,
    /// The load, in percent of the CPU time that the node can get.
    pub percent: u64,
    /// Whether this node is recorded as busy.
    pub is_reported: bool,
    /// Whether any node of its zone is.
    pub is_zone_busy: bool,
}

/// The recent load of one node.
#[derive(Debug, Default)]
pub struct LoadJudge {
    /// The time above each threshold, less the time below it, up to `SUSTAINED_MS`.
    busy_ms: u64,
    loaded_ms: u64,
    /// The time since the node was last under a sustained load above the lower threshold.
    quiet_ms: u64,
    /// The time since its report was withdrawn, until it is reported again.
    withdrawn_ms: Option<u64>,
    relapses: u32,
}

impl LoadJudge {
    /// Records a sample, and returns whether the node should be recorded as busy.
    pub fn observe(&mut self, sample: LoadSample) -> bool {
        let elapsed_ms = sample.elapsed_ms;
        let is_sustained = |time_ms: &mut u64, threshold: u64| {
            *time_ms = if sample.percent > threshold {
                SUSTAINED_MS.min(time_ms.saturating_add(elapsed_ms))
            } else {
                time_ms.saturating_sub(elapsed_ms)
            };
            *time_ms == SUSTAINED_MS
        };
        let is_busy = is_sustained(&mut self.busy_ms, BUSY_PERCENT);
        let is_loaded = is_sustained(&mut self.loaded_ms, QUIET_PERCENT);
        self.quiet_ms = if is_loaded {
            0
        } else {
            self.quiet_ms.saturating_add(elapsed_ms)
        };

        if !sample.is_reported {
            self.withdrawn_ms = self.withdrawn_ms.map(|ms| ms.saturating_add(elapsed_ms));
            let reports = is_busy || (is_loaded && sample.is_zone_busy);
            if reports && let Some(withdrawn_ms) = self.withdrawn_ms.take() {
                self.relapses = if withdrawn_ms < RELAPSE_MS {
                    self.relapses.saturating_add(1)
                } else {
                    0
                };
            }
            return reports;
        }

        let needed_ms = QUIET_MS_MIN.saturating_mul(4_u64.saturating_pow(self.relapses));
        let withdraws = self.quiet_ms >= needed_ms.min(QUIET_MS_MAX);
        self.withdrawn_ms = withdraws.then_some(0);
        !withdraws
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a zone in which `load` returns each node's load from the second and from whether leaders are spread. Returns the
    /// seconds at which the layout changed.
    fn changes(seconds: u64, load: impl Fn(u64, bool) -> [u64; 3]) -> Vec<u64> {
        let mut nodes = [(); 3].map(|()| (LoadJudge::default(), false));
        let (mut is_zone_busy, mut changes) = (false, Vec::new());
        for second in 1..=seconds {
            for ((judge, is_reported), percent) in nodes.iter_mut().zip(load(second, is_zone_busy))
            {
                *is_reported = judge.observe(LoadSample {
                    elapsed_ms: 1_000,
                    percent,
                    is_reported: *is_reported,
                    is_zone_busy,
                });
            }
            if nodes.iter().any(|(_, is_reported)| *is_reported) != is_zone_busy {
                is_zone_busy = !is_zone_busy;
                changes.push(second);
            }
        }
        changes
    }

    #[test]
    fn sustained_load_spreads_the_leaders_until_minutes_after_it_ends() {
        let load = |second, _| if second <= 100 { [90, 30, 30] } else { [2; 3] };
        assert_eq!(changes(1_000, load), [10, 280]);
    }

    #[test]
    fn bursts_do_not_spread_the_leaders() {
        assert_eq!(
            changes(1_000, |second, _| [if second % 20 < 9 { 100 } else { 0 };
                3]),
            [0; 0]
        );
    }

    #[test]
    fn steady_load_changes_the_layout_at_most_once_wherever_spreading_moves_it() {
        for total in 0..=100 {
            for spread in [[total / 3; 3], [0, total, 0], [0, total / 2, total / 2]] {
                let changes = changes(
                    3_600,
                    |_, is_spread| if is_spread { spread } else { [total, 0, 0] },
                );
                assert_eq!(
                    changes.len(),
                    usize::from(total > BUSY_PERCENT),
                    "{total}: {spread:?}"
                );
            }
        }
    }

    #[test]
    fn failed_attempts_to_gather_become_ever_rarer() {
        let changes = changes(
            24 * 3_600,
            |_, is_spread| if is_spread { [15; 3] } else { [75, 0, 0] },
        );
        let waits: Vec<u64> = changes
            .chunks_exact(2)
            .map(|pair| (pair[1] - pair[0]) / 60)
            .collect();
        assert_eq!(waits, [3, 12, 48, 192, 768]);
    }
}
