//! Summarizes a measurement over several runs of an experiment by its median.
//!
//! The nodes, clients and disks share one machine, whose speed changes from minute to minute. A
//! single run therefore measures the machine as much as the store.

use serde::Serialize;

/// The value of one measurement in each run, and the median of those values.
#[derive(Clone, Debug, Serialize)]
pub(super) struct MedianOfRuns {
    /// The median. For an even number of runs, it is the larger of the two middle values.
    pub(super) median: f64,
    /// The value of each run, in the order of the runs.
    pub(super) runs: Vec<f64>,
}

impl MedianOfRuns {
    pub(super) fn from_runs(runs: Vec<f64>) -> Self {
        let mut sorted = runs.clone();
        sorted.sort_by(f64::total_cmp);
        let median = sorted.get(sorted.len() / 2).copied().unwrap_or(f64::NAN);
        Self { median, runs }
    }

    /// Formats the median, followed by the values of all runs in parentheses.
    pub(super) fn format(&self, decimals: usize, unit: &str) -> String {
        let runs = self.runs.iter().map(|run| format!("{run:.decimals$}"));
        let runs = runs.collect::<Vec<_>>().join(", ");
        format!("{:.decimals$}{unit} ({runs})", self.median)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_has_the_median_followed_by_the_runs_in_order() {
        let summary = MedianOfRuns::from_runs(vec![3.0, 1.25, 2.0]);
        assert_eq!(summary.format(1, " ms"), "2.0 ms (3.0, 1.2, 2.0)");
    }

    #[test]
    fn run_without_a_value_counts_as_the_worst() {
        assert!(MedianOfRuns::from_runs(vec![1.0, f64::NAN]).median.is_nan());
        assert!(MedianOfRuns::from_runs(Vec::new()).median.is_nan());
    }
}
