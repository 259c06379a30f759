//! The command-line arguments of `kv-chaos drive`.

use std::path::PathBuf;

use clap::Args;

use crate::histories::check::Workload;

/// Puts load on a live cluster and writes down what was asked and answered.
#[derive(Clone, Debug, Args)]
pub struct DriveArgs {
    /// Comma-separated node addresses, each as HOST:PORT.
    #[arg(long, env = "KV_ENDPOINTS", value_delimiter = ',', required = true)]
    pub endpoints: Vec<String>,
    /// Workload to run: register, append, rw, bank or set.
    #[arg(long)]
    pub workload: Workload,
    /// Number of concurrent clients.
    #[arg(long, default_value_t = 10)]
    pub clients: u64,
    /// Duration of the workload, in seconds.
    #[arg(long, default_value_t = 10)]
    pub seconds: u64,
    /// Write the history of operations to this file.
    #[arg(long)]
    pub history: PathBuf,
    /// Keyspace to run the workload in.
    #[arg(long, short, default_value = meridian_client::DEFAULT_KEYSPACE)]
    pub keyspace: String,
    /// Send requests to the nodes of this zone. Default: the zone of the first endpoint that responds.
    #[arg(long, env = "KV_ZONE")]
    pub zone: Option<String>,
    /// Random seed for the clients' operations.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Number of keys in use at any time. Default: 5 for registers, 12 for transactions.
    #[arg(long)]
    pub keys: Option<u64>,
    /// Number of accounts in the bank workload. Default: 100.
    #[arg(long)]
    pub accounts: Option<u64>,
}

impl DriveArgs {
    /// Rejects the options that do not apply to the workload.
    pub(super) fn check_workload(&self) -> Result<(), &'static str> {
        if self.accounts.is_some() && !matches!(self.workload, Workload::Bank) {
            return Err("--accounts applies only to --workload bank: omit it");
        }
        if self.keys.is_some() && matches!(self.workload, Workload::Bank | Workload::Set) {
            return Err("--keys does not apply to the workloads bank and set: omit it");
        }
        Ok(())
    }
}
