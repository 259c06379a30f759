//! `kv-chaos bank`: transfers money between accounts on a cluster of real processes, and repeatedly
//! kills one of the nodes. The clients are those of the bank workload in the `workloads` module.
//!
//! The experiment checks these guarantees:
//! * Every read of all accounts returns the same total.
//! * Every acknowledged transfer has its receipt (a record that it writes in the same transaction)
//!   at the end.
//! * The final balances equal those computed from the receipts.
#![expect(
    clippy::print_stdout,
    reason = "a command line tool reports on standard output"
)]

use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use meridian_cluster::topology::ClusterShape;
use meridian_cluster::{Cluster, ClusterConfig};
use meridian_sim::serializability::Anomaly;
use meridian_sim::serializability::anomaly::Finding;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::harness::{ClientThreads, report_error, run_in_temp_dir};
use crate::histories::check::HistoryCheckResult;
use crate::histories::check_output::print_result;
use crate::histories::{bank_transfers, jepsen_log};
use crate::workloads::{BankRun, WorkloadSession, WorkloadSettings, drive_bank};

/// The timeout of a client call. It is longer than a zone needs to elect a new leader.
const CALL_TIME_MAX: Duration = Duration::from_secs(5);
/// The range of times for which a killed node stays down, in milliseconds.
const DOWN_MS: std::ops::RangeInclusive<u64> = 1000..=2000;

/// Moves money on a cluster of real processes while nodes are killed, and counts it.
#[derive(Clone, Debug, Args)]
pub struct BankArgs {
    /// Random seed for the kills and the clients' operations. Runs on real processes are not otherwise reproducible.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Cluster size as ZONESxNODES, for example 1x3 or 1x1.
    #[arg(long, default_value = "1x3")]
    pub cluster: ClusterShape,
    /// Duration of the workload, in minutes.
    #[arg(long, default_value_t = 10.0)]
    pub minutes: f64,
    /// Interval between kills, in seconds.
    #[arg(long, default_value_t = 15)]
    pub kill_every: u64,
    /// Number of accounts.
    #[arg(long, default_value_t = 100)]
    pub accounts: u64,
    /// Number of concurrent clients.
    #[arg(long, default_value_t = 64)]
    pub clients: u64,
    /// Number of core threads per node.
    #[arg(long, default_value_t = 1)]
    pub core_threads: u32,
    /// Write the history of operations to this file.
    #[arg(long)]
    pub history: Option<PathBuf>,
    /// Path of the `kv-node` binary. Default: `$KV_NODE_BIN`, or `kv-node` in this program's directory.
    #[arg(long)]
    pub node_bin: Option<PathBuf>,
}

impl BankArgs {
    fn command_line(&self) -> String {
        format!(
            "kv-chaos bank --seed {} --cluster {} --minutes {} --kill-every {} --accounts {} --clients {} --core-threads {}",
            self.seed,
            self.cluster,
            self.minutes,
            self.kill_every,
            self.accounts,
            self.clients,
            self.core_threads
        )
    }

    fn duration(&self) -> Duration {
        Duration::try_from_secs_f64(self.minutes * 60.0).unwrap_or_default()
    }
}

/// Runs the experiment. The exit code is 0 if all guarantees held, 1 if one was violated, and 2 if
/// the experiment could not be run.
pub fn main(args: &BankArgs) -> ExitCode {
    println!("seed {}", args.seed);
    let result = match run_in_temp_dir("bank", ClientThreads::PerCpu, async |dir| {
        run_in_dir(args, dir).await
    }) {
        Ok(result) => result,
        Err(message) => return report_error(&message),
    };

    let code = print_result(&result);
    println!("{}", args.command_line());
    code
}

async fn run_in_dir(args: &BankArgs, dir: &Path) -> Result<HistoryCheckResult, String> {
    let config = ClusterConfig::new(args.cluster, args.node_bin.clone(), dir, args.core_threads);
    let mut cluster = Cluster::launch(&config).await?;
    let zone = cluster.first_zone();
    let client = cluster.client(&zone, CALL_TIME_MAX).await;
    let settings = WorkloadSettings {
        clients: args.clients.max(1),
        seed: args.seed,
        keys: None,
        accounts: args.accounts.max(2),
        rate: None,
        writes_percent: None,
    };
    let session = WorkloadSession::new(client.map_err(|error| error.to_string())?, settings);
    let bank = session.clone();
    let load = tokio::spawn(async move { drive_bank(&bank).await });
    let fault_result = kill_and_restart(args, &mut cluster, &session).await;
    session.stop();
    let run = load.await.map_err(|error| error.to_string())??;
    if let Some(path) = &args.history {
        write_history(path, &run)
            .map_err(|error| format!("cannot write {}: {error}", path.display()))?;
    }
    print_summary(&run);
    Ok(check_run(run, &session, fault_result))
}

/// Kills and restarts random nodes until the experiment's time is over. Returns `Err`, which counts
/// as a violated guarantee, if a node exited unexpectedly or failed to restart.
async fn kill_and_restart(
    args: &BankArgs,
    cluster: &mut Cluster,
    session: &WorkloadSession,
) -> Result<(), String> {
    let deadline = Instant::now() + args.duration();
    let interval = Duration::from_secs(args.kill_every.max(1));
    let mut rng = SmallRng::seed_from_u64(args.seed);

    for number in 1.. {
        if Instant::now() + interval >= deadline || session.is_stopped() {
            break;
        }
        tokio::time::sleep(interval).await;
        let node = cluster
            .kill_and_restart(&mut rng, DOWN_MS, |_, _| Ok(()))
            .await?;
        println!("kill {number}: {}; {}", node.name, session.counts.summary());
    }
    tokio::time::sleep(deadline.saturating_duration_since(Instant::now())).await;
    Ok(())
}

fn write_history(path: &Path, run: &BankRun) -> std::io::Result<()> {
    jepsen_log::write(&run.entries, &mut BufWriter::new(File::create(path)?))
}

fn print_summary(run: &BankRun) {
    for (label, counts) in [
        ("transfers", run.transfers()),
        ("reads of all accounts", run.reads()),
    ] {
        println!(
            "{label}: {} succeeded, {} failed, {} with unknown outcome",
            counts.ok, counts.fail, counts.info
        );
    }
}

fn check_run(
    run: BankRun,
    session: &WorkloadSession,
    fault_result: Result<(), String>,
) -> HistoryCheckResult {
    let finding = |anomaly, message| Finding::new(anomaly, session.now_ns(), message);
    let anomalies = session.anomalies().into_iter();
    let mut findings: Vec<Finding> = anomalies
        .map(|message| finding(Anomaly::GarbageRead, message))
        .collect();
    findings.extend(
        fault_result
            .err()
            .map(|message| finding(Anomaly::NodeLost, message)),
    );
    findings.extend(run.final_read_error.map(|message| {
        finding(
            Anomaly::NodeLost,
            format!("the final read of all accounts failed: {message}"),
        )
    }));
    findings.extend(bank_transfers::check(&run.entries));
    HistoryCheckResult {
        operations: run.entries.len(),
        findings,
        undecided: Vec::new(),
    }
}
