//! Formats the results of `kv-bench compare` as a Markdown table. Each measurement is repeated for
//! several rounds, and a cell shows the median.

use super::measure::{Measurement, MeasurementCase};

pub(super) const HEADER: &str = "\
| operation | value bytes | in flight | store | per second (range) | ratio | p50 ms | p99 ms | CPU µs per op | disk bytes per op | failed |
|---|--:|--:|---|--:|--:|--:|--:|--:|--:|--:|
";

/// Formats the repeated measurements (`rounds`) of one store as a table row. The ratio column
/// compares the store's rate with `baseline` within each round, which cancels changes in the
/// machine's speed between rounds.
pub(super) fn row(
    case: &MeasurementCase,
    store: &str,
    rounds: &[Measurement],
    baseline: &[Measurement],
) -> String {
    let cell = |value: fn(&Measurement) -> Option<f64>, decimals| {
        format_median(rounds.iter().filter_map(value), decimals)
    };
    let rates = rounds.iter().map(|round| round.per_second);
    let lowest = rates.clone().fold(f64::INFINITY, f64::min);
    let highest = rates.clone().fold(0.0, f64::max);
    let ratios = rates
        .zip(baseline)
        .map(|(rate, base)| rate / base.per_second);
    let cells = [
        case.workload.name().to_owned(),
        case.value_bytes.to_string(),
        case.in_flight.to_string(),
        store.to_owned(),
        format!(
            "{} ({lowest:.0} to {highest:.0})",
            cell(|round| Some(round.per_second), 0)
        ),
        format_median(ratios.filter(|ratio| ratio.is_finite()), 2),
        cell(
            |round| (round.latencies.count > 0).then_some(round.latencies.p50_us / 1e3),
            1,
        ),
        cell(
            |round| (round.latencies.count > 0).then_some(round.latencies.p99_us / 1e3),
            1,
        ),
        cell(|round| Some(round.cost?.cpu_us), 0),
        cell(|round| Some(round.cost?.disk_bytes), 0),
        rounds
            .iter()
            .map(|round| round.failed)
            .sum::<u64>()
            .to_string(),
    ];
    format!("| {} |", cells.join(" | "))
}

/// Formats the median, or `-` if there are no values.
fn format_median(values: impl Iterator<Item = f64>, decimals: usize) -> String {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let lower = values.get(values.len().saturating_sub(1) / 2);
    match lower.zip(values.get(values.len() / 2)) {
        Some((lower, upper)) => format!("{:.decimals$}", lower.midpoint(*upper)),
        None => "-".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::workload::Workload;
    use super::*;

    const CASE: MeasurementCase = MeasurementCase {
        workload: Workload::Put,
        value_bytes: 100,
        in_flight: 64,
        keys: 1,
        warm_up: Duration::ZERO,
        length: Duration::ZERO,
    };

    fn rounds(rates: &[f64], failed: u64) -> Vec<Measurement> {
        let round = |&per_second| Measurement {
            per_second,
            failed,
            ..Measurement::default()
        };
        rates.iter().map(round).collect()
    }

    #[test]
    fn ratio_is_the_median_of_the_per_round_ratios() {
        let row = row(
            &CASE,
            "b",
            &rounds(&[30.0, 10.0, 20.0], 0),
            &rounds(&[10.0, 40.0, 5.0], 0),
        );
        assert!(row.contains("| b | 20 (10 to 30) | 3.00 |"), "{row}");
    }

    #[test]
    fn store_that_completed_nothing_reports_failures_and_no_latency() {
        let failing = rounds(&[0.0, 0.0], 3);
        let row = row(&CASE, "a", &failing, &failing);
        assert_eq!(
            row,
            "| put | 100 | 64 | a | 0 (0 to 0) | - | - | - | - | - | 6 |"
        );
    }
}
