//! The statistics of disaster runs.

/// Counts of what has happened in one or more disaster runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryCounts {
    /// The times that the operator has run the command with an accepted plan.
    pub runs: u64,
    /// The crashes of survivors during the steps survey, fence, force and report.
    pub crashes: [u64; 4],
    /// The times that the lost zones have returned.
    pub returns: u64,
    /// The acknowledged `sync` writes that no survivor had received.
    pub lost_writes: u64,
    /// The shards that had no surviving replica.
    pub lost_shards: u64,
    /// The transactions that have survived in part.
    pub partial_transactions: u64,
}

impl RecoveryCounts {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: Self) {
        self.runs += other.runs;
        self.crashes
            .iter_mut()
            .zip(other.crashes)
            .for_each(|(sum, count)| *sum += count);
        self.returns += other.returns;
        self.lost_writes += other.lost_writes;
        self.lost_shards += other.lost_shards;
        self.partial_transactions += other.partial_transactions;
    }
}

impl std::fmt::Display for RecoveryCounts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [survey, fence, force, report] = self.crashes;
        write!(
            f,
            "quorum recoveries: runs={} crashes-in-survey={survey} in-fence={fence} in-force={force} in-report={report} \
             lost-zones-returned={} sync-writes-lost={} shards-lost={} partial-transactions={}",
            self.runs, self.returns, self.lost_writes, self.lost_shards, self.partial_transactions
        )
    }
}
