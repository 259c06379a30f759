//! The entry point of `kv-chaos drive`: connects to the cluster, runs the workload until it is
//! stopped, writes the history and checks it.
#![expect(
    clippy::print_stdout,
    reason = "a command line tool reports on standard output, its progress on standard error"
)]

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use meridian_client::{Client, ReadLevel};
use meridian_cluster::shutdown_signals::ShutdownSignals;
use meridian_sim::serializability::anomaly::Finding;
use meridian_sim::serializability::{self, Anomaly, Txn};

use super::args::DriveArgs;
use super::session::{WorkloadSession, WorkloadSettings};
use super::{bank, register, set, txn_workloads};
use crate::histories::check::{HistoryCheckResult, Workload, check_registers, check_set};
use crate::histories::check_output::print_result;
use crate::histories::transactions::KeyType;
use crate::histories::{bank_transfers, jepsen_log, registers, transactions};

/// The timeout of one client call.
const CALL_TIME_MAX: Duration = Duration::from_secs(3);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the workload. The exit code is 0 without violations, 1 with violations, and 2 if the
/// workload could not be run.
pub fn main(args: &DriveArgs) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    let outcome = runtime
        .map_err(|error| error.to_string())
        .and_then(|runtime| runtime.block_on(drive(args)));
    match outcome {
        Ok(result) => print_result(&result),
        Err(error_message) => {
            println!("error: {error_message}");
            ExitCode::from(2)
        }
    }
}

async fn connect(args: &DriveArgs) -> Result<Client, String> {
    let mut builder = Client::builder().endpoints(args.endpoints.clone());
    if let Some(zone) = &args.zone {
        builder = builder.zone(zone);
    }
    let builder = builder
        .stay_in_zone()
        .keyspace(&args.keyspace)
        .timeout(CALL_TIME_MAX);
    builder.connect().await.map_err(|error| error.to_string())
}

async fn drive(args: &DriveArgs) -> Result<HistoryCheckResult, String> {
    args.check_workload()?;

    let settings = WorkloadSettings {
        clients: args.clients.max(1),
        seed: args.seed,
        keys: args.keys,
        accounts: args.accounts.unwrap_or(100).max(2),
        rate: None,
        writes_percent: None,
    };
    // Create the file before the workload starts, so that an unwritable path is reported
    // immediately.
    let file =
        File::create(&args.history).map_err(|error| write_error_message(&args.history, &error))?;
    let session = WorkloadSession::new(connect(args).await?, settings);
    let timer = tokio::spawn(stop_after(
        session.clone(),
        Duration::from_secs(args.seconds),
    ));
    let result = run_workload(args.workload, &session, &mut BufWriter::new(file)).await;
    timer.abort();
    let mut result = result?;
    println!(
        "{}: {}; history written to {}",
        args.workload,
        session.counts.summary(),
        args.history.display()
    );
    let anomalies = session.anomalies().into_iter();
    let anomalies =
        anomalies.map(|message| Finding::new(Anomaly::GarbageRead, session.now_ns(), message));
    result.findings.splice(0..0, anomalies);
    Ok(result)
}

fn write_error_message(path: &Path, error: &std::io::Error) -> String {
    format!("cannot write {}: {error}", path.display())
}

/// Stops the workload after `time`, or earlier on SIGINT or SIGTERM.
async fn stop_after(session: WorkloadSession, time: Duration) -> Result<(), std::io::Error> {
    let mut signals = ShutdownSignals::new()?;
    tokio::select! {
        () = signals.recv() => eprintln!("interrupted: waiting for the operations in flight to finish"),
        () = print_progress(&session, time) => {}
    }
    session.stop();
    Ok(())
}

async fn print_progress(session: &WorkloadSession, time: Duration) {
    let deadline = tokio::time::Instant::now() + time;
    let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
    while tokio::time::Instant::now() < deadline && !session.is_stopped() {
        tokio::select! {
            _ = ticks.tick() => eprintln!("{} s: {}", session.now_ns() / 1_000_000_000, session.counts.summary()),
            () = tokio::time::sleep_until(deadline) => {}
        }
    }
}

/// Runs the clients, writes the history to `out`, and checks the history.
async fn run_workload(
    workload: Workload,
    session: &WorkloadSession,
    out: &mut dyn Write,
) -> Result<HistoryCheckResult, String> {
    let with_context = |result: std::io::Result<()>| {
        result.map_err(|error| format!("cannot write the history: {error}"))
    };
    match workload {
        Workload::Register => {
            let records = register::drive(session, ReadLevel::Linearizable).await?;
            with_context(registers::write(&records, out))?;
            Ok(check_registers(&records))
        }
        Workload::Append => {
            write_and_check_txns(txn_workloads::drive(session, KeyType::Lists).await?, out)
        }
        Workload::RegisterTxns => write_and_check_txns(
            txn_workloads::drive(session, KeyType::Registers).await?,
            out,
        ),
        Workload::Bank => {
            let run = bank::drive(session).await?;
            with_context(jepsen_log::write(&run.entries, out))?;
            Ok(HistoryCheckResult {
                operations: run.entries.len(),
                findings: bank_transfers::check(&run.entries),
                undecided: run.final_read_error.into_iter().collect(),
            })
        }
        Workload::Set => {
            let entries = set::drive(session).await?;
            with_context(jepsen_log::write(&entries, out))?;
            Ok(check_set(&entries))
        }
    }
}

fn write_and_check_txns(txns: Vec<Txn>, out: &mut dyn Write) -> Result<HistoryCheckResult, String> {
    transactions::write(&txns, out)
        .map_err(|error| format!("cannot write the history: {error}"))?;
    Ok(HistoryCheckResult {
        operations: txns.len(),
        findings: serializability::find_anomalies(&txns),
        undecided: Vec::new(),
    })
}
