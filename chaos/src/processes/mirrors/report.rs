//! The report of the mirror experiment: the kills and writes that were made, and the results of the
//! readers.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::Kills;
use super::readers::Seen;
use super::writers::Written;
use crate::processes::experiment::{Findings, Wrong};
use crate::processes::table::print;

/// The read statistics of one mirror.
#[derive(Debug, Serialize)]
struct Mirror {
    zone: String,
    reads: u64,
    generations: u64,
    refused: BTreeMap<String, u64>,
}

/// The results of the mirror experiment.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    kills: u32,
    /// The number of kills that happened while the home zone reported that the mirror was
    /// receiving.
    while_receiving: u32,
    seconds: f64,
    puts: u64,
    transactions: u64,
    mirrors: Vec<Mirror>,
    pub(super) wrong: Wrong,
}

impl Report {
    pub(super) fn of(kills: Kills, time: Duration, written: &Written, read: Vec<Seen>) -> Self {
        let mut wrong = Wrong::default();
        let mut mirrors = Vec::new();
        for seen in read {
            if seen.reads == 0 {
                wrong.broken.push(format!(
                    "no read from the read-only mirror in zone {} succeeded",
                    seen.zone
                ));
            }
            wrong.broken.extend(seen.found);
            mirrors.push(Mirror {
                zone: seen.zone,
                reads: seen.reads,
                generations: seen.generations,
                refused: seen.refused,
            });
        }
        Self {
            kills: kills.all,
            while_receiving: kills.receiving,
            seconds: time.as_secs_f64(),
            puts: written.puts,
            transactions: written.transactions,
            mirrors,
            wrong,
        }
    }
}

impl Findings for Report {
    fn wrong(&self) -> &Wrong {
        &self.wrong
    }

    fn show(&self) {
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
        let rows: Vec<[String; 4]> = self.mirrors.iter().map(row).collect();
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

fn row(mirror: &Mirror) -> [String; 4] {
    [
        mirror.zone.clone(),
        mirror.reads.to_string(),
        mirror.generations.to_string(),
        format!("{:?}", mirror.refused),
    ]
}
