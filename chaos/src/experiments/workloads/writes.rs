//! Writers in every zone overwrite their keys as fast as they can. At the end, every zone must hold every acknowledged write that
//! was not replaced, and no other (`acked_writes`).

use meridian_core::catalog::Mode;
use serde::Deserialize;
use tokio::task::JoinSet;

use super::stage::{KEYSPACE, Stage, error_text};
use super::workload::{CLIENTS, Findings, Profile, Workload, WorkloadRun, check_range};
use crate::experiments::guarantee::Guarantee;
use crate::processes::acked_writes::WriteLedger;
use crate::processes::convergence_checks::{check_zone, wait_for_convergence};
use crate::processes::recording_writer::RecordingWriter;

/// The workload `writes`.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Writes {
    /// The number of writers per zone.
    pub writers: u64,
}

impl Default for Writes {
    fn default() -> Self {
        Self { writers: 16 }
    }
}

impl Workload for Writes {
    fn profile(&self) -> Result<Profile, String> {
        check_range("writers", self.writers, CLIENTS)?;
        Ok(Profile::new(
            Guarantee::Durable,
            &[Mode::Async, Mode::Sync, Mode::Snapshot],
        ))
    }

    fn run<'a>(&'a self, stage: &'a Stage) -> WorkloadRun<'a> {
        Box::pin(self.run_on(stage))
    }
}

impl Writes {
    async fn run_on(&self, stage: &Stage) -> Result<Findings, String> {
        let is_writable = |zone: &usize| stage.mode != Mode::Snapshot || *zone == stage.home;
        let zones: Vec<usize> = (0..stage.zones.len()).filter(is_writable).collect();

        let mut writers = JoinSet::new();
        for zone in &zones {
            let session = stage.session_in(&[*zone], stage.session.settings)?;
            for number in 0..self.writers {
                writers
                    .spawn(RecordingWriter::new(format!("{zone}.{number}"), session.clone()).run());
            }
        }
        stage.begin();

        let mut ledger = WriteLedger::default();
        while let Some(attempts) = writers.join_next().await {
            for attempt in attempts.map_err(error_text)? {
                ledger.record(attempt);
            }
        }

        let mut violations = Vec::new();
        if stage.mode != Mode::Snapshot {
            let admin = stage.zone(stage.home)?.client.admin();
            violations.extend(wait_for_convergence(&admin, KEYSPACE).await.err());
        }
        for zone in zones {
            let zone = stage.zone(zone)?;
            violations.extend(check_zone(&zone.name, &zone.client, &ledger).await?);
        }

        let totals = ledger.totals();
        Ok(Findings {
            summary: format!(
                "{} writes were acknowledged, {} rejected, and {} had an unknown outcome",
                totals.acknowledged, totals.rejected, totals.unknown
            ),
            violations,
            is_exercised: totals.acknowledged > 0,
        })
    }
}
