//! Clients transfer money between accounts as fast as they can.
//!
//! * Every read of all accounts returns the same total.
//! * Every acknowledged transfer has its receipt, a record that it writes in the same transaction.
//! * The final balances equal those computed from the receipts.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use meridian_core::catalog::Mode;
use serde::Deserialize;

use super::stage::Stage;
use super::workload::{CLIENTS, Findings, Profile, Workload, WorkloadRun, check_range};
use crate::experiments::guarantee::Guarantee;
use crate::histories::{bank_transfers, jepsen_log};
use crate::workloads::{BankRun, WorkloadSettings, drive_bank};

/// The workload `bank`.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Bank {
    /// The number of accounts.
    pub accounts: u64,
    /// The number of clients.
    pub clients: u64,
    /// A file for the history of operations.
    pub history: Option<PathBuf>,
}

impl Default for Bank {
    fn default() -> Self {
        Self {
            accounts: 100,
            clients: 64,
            history: None,
        }
    }
}

impl Workload for Bank {
    fn profile(&self) -> Result<Profile, String> {
        check_range("accounts", self.accounts, 2..=10_000)?;
        check_range("clients", self.clients, CLIENTS)?;
        Ok(Profile::new(
            Guarantee::Serializable,
            &[Mode::Async, Mode::Sync, Mode::Snapshot],
        ))
    }

    fn run<'a>(&'a self, stage: &'a Stage) -> WorkloadRun<'a> {
        Box::pin(self.run_on(stage))
    }
}

impl Bank {
    async fn run_on(&self, stage: &Stage) -> Result<Findings, String> {
        let settings = WorkloadSettings {
            clients: self.clients,
            accounts: self.accounts,
            ..stage.session.settings
        };
        let session = stage.session_in(&stage.consistent_zones(), settings)?;
        stage.begin();
        let run = Box::pin(drive_bank(&session)).await?;
        if let Some(path) = &self.history {
            write_history(path, &run)
                .map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        }

        let mut violations = session.anomalies();
        let unread = run.final_read_error.as_ref();
        violations
            .extend(unread.map(|error| format!("the final read of all accounts failed: {error}")));
        for finding in bank_transfers::check(&run.entries) {
            violations.push(finding.message);
            violations.extend(finding.details);
        }

        let (transfers, reads) = (run.transfers(), run.reads());
        Ok(Findings {
            summary: format!(
                "{} transfers succeeded, {} failed, and {} had an unknown outcome; {} reads of all accounts succeeded",
                transfers.ok, transfers.fail, transfers.info, reads.ok
            ),
            violations,
            is_exercised: transfers.ok > 0,
        })
    }
}

fn write_history(path: &Path, run: &BankRun) -> std::io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    jepsen_log::write(&run.entries, &mut file)?;
    file.flush()
}
