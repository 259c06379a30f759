//! `kv-chaos modes`: measures the guarantees of each replication mode on real processes with slow
//! links.
//!
//! The cluster has three zones of one node each, with network delays, and one keyspace of each
//! mode. The experiment measures operations on the idle cluster, operations while a zone is
//! partitioned, and the writes that the other zones are missing after that zone is permanently
//! lost.
//!
//! It checks the following guarantees, and only reports all other results:
//! * A `sync` keyspace loses no writes.
//! * A put or linearizable get on the minority side of a partition is rejected within its time
//!   bound.
//! * Every zone of an `async` keyspace stays available.
//!
//! `benchmark_phases` has the measurements, and `processes::three_zone_cluster` sets up the cluster.
#![expect(
    clippy::print_stdout,
    reason = "a command line tool reports on standard output"
)]

mod benchmark_phases;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

use super::harness::{ClientThreads, report_error, run_in_temp_dir};
use super::three_zone_cluster::{ThreeZoneCluster, ThreeZoneOptions, three_delays};
use benchmark_phases::ModesBenchmark;

/// Measures the modes on real processes with slow links.
#[derive(Clone, Debug, Args)]
pub struct ModesArgs {
    /// Three one-way network delays in milliseconds: between zones 1 and 2, zones 2 and 3, and zones 1 and 3.
    #[arg(long, value_delimiter = ',', default_values_t = [30, 50, 70])]
    pub delays_ms: Vec<u64>,
    /// Number of operations of each kind to measure on the idle cluster.
    #[arg(long, default_value_t = 40)]
    pub operations: usize,
    /// Time to write before a zone is lost, in seconds.
    #[arg(long, default_value_t = 3)]
    pub seconds: u64,
    /// Path of the `kv-node` binary. Default: `$KV_NODE_BIN`, or `kv-node` in this program's directory.
    #[arg(long)]
    pub node_bin: Option<PathBuf>,
}

/// Runs the experiment. The exit code is 0 if all guarantees held, 1 if one was violated, and 2 if
/// the experiment could not be run.
pub fn main(args: &ModesArgs) -> ExitCode {
    match run_in_temp_dir("modes", ClientThreads::PerCpu, async |dir| {
        Box::pin(run_in_dir(args, dir)).await
    }) {
        Ok(violations) if violations.is_empty() => ExitCode::SUCCESS,
        Ok(violations) => {
            for violation in violations {
                println!("FAIL {violation}");
            }
            ExitCode::from(1)
        }
        Err(message) => report_error(&message),
    }
}

async fn run_in_dir(args: &ModesArgs, dir: &Path) -> Result<Vec<String>, String> {
    let delays_ms = three_delays(&args.delays_ms)?;
    let zones = ThreeZoneCluster::start(ThreeZoneOptions {
        dir,
        program: args.node_bin.clone(),
        core_threads: 1,
        delays_ms,
    });
    let mut bench = ModesBenchmark::new(zones.await?);
    Box::pin(bench.create_keyspaces()).await?;
    let [near, middle, far] = delays_ms;
    println!("one-way delays: zones 1-2 {near} ms, 2-3 {middle} ms, 1-3 {far} ms\n");
    bench.measure_idle(args.operations).await?;
    bench.measure_partition().await?;
    bench
        .measure_zone_loss(Duration::from_secs(args.seconds))
        .await?;
    Ok(bench.violations)
}
