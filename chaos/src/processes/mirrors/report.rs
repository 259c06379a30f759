//! The report of the mirror experiment: the kills and writes that were made, and the results of the
//! readers.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::KillCounts;
use super::readers::MirrorReaderState;
use super::writers::WriteSummary;
use crate::processes::experiment_runner::{ExperimentFailures, ExperimentReport};
use crate::processes::markdown_table::print;

/// The read statistics of one mirror.
#[derive(Debug, Serialize)]
struct MirrorStats {
    zone: String,
    reads: u64,
    generations: u64,
    refused: BTreeMap<String, u64>,
}

/// The results of the mirror experiment.
#[derive(Debug, Serialize)]
pub(super) struct MirrorsReport {
    kills: u32,
    /// The number of kills that happened while the home zone reported that the killed mirror was
    /// receiving a snapshot.
    while_receiving: u32,
    seconds: f64,
    puts: u64,
    transactions: u64,
    mirrors: Vec<MirrorStats>,
    pub(super) wrong: ExperimentFailures,
}

impl MirrorsReport {
    pub(super) fn new(
        kills: KillCounts,
        time: Duration,
        written: &WriteSummary,
        readers: Vec<MirrorReaderState>,
    ) -> Self {
        let mut failures = ExperimentFailures::default();
        let mut mirrors = Vec::new();
        for reader in readers {
            if reader.reads == 0 {
                failures.broken.push(format!(
                    "no read from the read-only mirror in zone {} succeeded",
                    reader.zone
                ));
            }
            failures.broken.extend(reader.violations);
            mirrors.push(MirrorStats {
                zone: reader.zone,
                reads: reader.reads,
                generations: reader.generations,
                refused: reader.errors,
            });
        }
        Self {
            kills: kills.total,
            while_receiving: kills.while_receiving,
            seconds: time.as_secs_f64(),
            puts: written.puts,
            transactions: written.transactions,
            mirrors,
            wrong: failures,
        }
    }
}

impl ExperimentReport for MirrorsReport {
    fn failures(&self) -> &ExperimentFailures {
        &self.wrong
    }

    fn print_text(&self) {
        print(
            [
                "kills of zone-2",
                "kills during a transfer",
                "time",
                "puts in the home zone",
                "transactions over all shards",
            ],
            &[[
                self.kills.to_string(),
                self.while_receiving.to_string(),
                format!("{:.0} s", self.seconds),
                self.puts.to_string(),
                self.transactions.to_string(),
            ]],
        );
        let rows: Vec<[String; 4]> = self.mirrors.iter().map(format_row).collect();
        print(
            [
                "mirror",
                "complete reads",
                "generations seen",
                "failed reads",
            ],
            &rows,
        );
    }
}

fn format_row(mirror: &MirrorStats) -> [String; 4] {
    [
        mirror.zone.clone(),
        mirror.reads.to_string(),
        mirror.generations.to_string(),
        format!("{:?}", mirror.refused),
    ]
}
