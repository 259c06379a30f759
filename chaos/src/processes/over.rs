//! Summarizes a measurement over several runs of an experiment by its median.
//!
//! The nodes, clients and disks share one machine, whose speed changes from minute to minute. A
//! single run therefore measures the machine as much as the store.

use serde::Serialize;

/// The value of one measurement in each run, and the median of those values.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Over {
    /// The median. For an even number of runs, it is the larger of the two middle values.
    pub(super) median: f64,
    /// The value of each run, in the order of the runs.
    pub(super) runs: Vec<f64>,
}

impl Over {
    pub(super) fn of(runs: Vec<f64>) -> Self {
        let mut sorted = runs.clone();
        sorted.sort_by(f64::total_cmp);
        let median = sorted.get(sorted.len() / 2).copied().unwrap_or(f64::NAN);
        Self { median, runs }
    }

    /// Formats the median, followed by the values of all runs in parentheses.
    pub(super) fn told(&self, decimals: usize, unit: &str) -> String {
        let runs = self.runs.iter().map(|run| format!("{run:.decimals$}"));
        let runs = runs.collect::<Vec<_>>().join(", ");
        format!("{:.decimals$}{unit} ({runs})", self.median)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_stands_before_its_runs_in_their_order() {
        let over = Over::of(vec![3.0, 1.25, 2.0]);
        assert_eq!(over.told(1, " ms"), "2.0 ms (3.0, 1.2, 2.0)");
    }

    #[test]
    fn a_run_without_a_figure_counts_as_the_worst() {
        assert!(Over::of(vec![1.0, f64::NAN]).median.is_nan());
        assert!(Over::of(Vec::new()).median.is_nan());
    }
}
