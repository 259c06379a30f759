//! The statistics of zone-loss runs, as a table of the three kinds of transactions.

use std::fmt;

use super::workload::{Protection, Submitted};
use crate::rng::MS;

/// The fate of the transactions of one kind that the lost zone had received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Fates {
    acknowledged: u64,
    latency_ns: u64,
    /// The acknowledged transactions of which no key survives.
    lost: u64,
    torn: u64,
    torn_unacknowledged: u64,
    reported: u64,
}

/// Counts of what has happened in one or more zone-loss runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ZoneLossCounts {
    pub(super) retired: u64,
    pub(super) rebuilt: u64,
    pub(super) splits: u64,
    pub(super) reports: u64,
    pub(super) incomplete_reports: u64,
    /// By [`Protection`].
    fates: [Fates; 3],
}

impl ZoneLossCounts {
    /// Returns the number of zones that were lost.
    pub const fn losses(&self) -> u64 {
        self.retired + self.rebuilt
    }

    /// Returns the number of torn transactions that a report has listed.
    pub fn reported(&self) -> u64 {
        self.fates.iter().map(|fates| fates.reported).sum()
    }

    pub(super) fn record(
        &mut self,
        transaction: &Submitted,
        surviving_keys: usize,
        is_reported: bool,
    ) {
        let [none, level, tag] = &mut self.fates;
        let fates = match transaction.protection {
            Protection::None => none,
            Protection::Level => level,
            Protection::Tag => tag,
        };
        let is_acknowledged = transaction.latency_ns.is_some();
        let is_torn = (1..transaction.keys.len()).contains(&surviving_keys);

        fates.acknowledged += u64::from(is_acknowledged);
        fates.latency_ns += transaction.latency_ns.unwrap_or(0);
        fates.lost += u64::from(is_acknowledged && surviving_keys == 0);
        fates.torn += u64::from(is_torn && is_acknowledged);
        fates.torn_unacknowledged += u64::from(is_torn && !is_acknowledged);
        fates.reported += u64::from(is_torn && is_reported);
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        self.retired += other.retired;
        self.rebuilt += other.rebuilt;
        self.splits += other.splits;
        self.reports += other.reports;
        self.incomplete_reports += other.incomplete_reports;
        for (sum, fates) in self.fates.iter_mut().zip(other.fates) {
            sum.acknowledged += fates.acknowledged;
            sum.latency_ns += fates.latency_ns;
            sum.lost += fates.lost;
            sum.torn += fates.torn;
            sum.torn_unacknowledged += fates.torn_unacknowledged;
            sum.reported += fates.reported;
        }
    }
}

impl fmt::Display for ZoneLossCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "zones lost: retired={} rebuilt={} splits={} reports={} incomplete-reports={}",
            self.retired, self.rebuilt, self.splits, self.reports, self.incomplete_reports
        )?;
        write!(
            f,
            "transaction   acknowledged  mean ms      lost      torn  torn, not acknowledged  torn and reported"
        )?;
        for (name, fates) in ["plain", "zones:2", "one hash tag"]
            .into_iter()
            .zip(self.fates)
        {
            let mean_ms = fates
                .latency_ns
                .checked_div(fates.acknowledged)
                .unwrap_or(0)
                / MS;
            write!(
                f,
                "\n{name:<12}{:>14}{mean_ms:>9}{:>10}{:>10}{:>24}{:>19}",
                fates.acknowledged,
                fates.lost,
                fates.torn,
                fates.torn_unacknowledged,
                fates.reported
            )?;
        }
        Ok(())
    }
}
