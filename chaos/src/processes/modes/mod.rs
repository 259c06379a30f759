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
//! * A put or linearizable get on the minority side is rejected within its time bound.
//! * Every zone of an `async` keyspace stays available.
//!
//! `phases` has the measurements, and `processes::three_zones` sets up the cluster.
#![expect(
    clippy::print_stdout,
    reason = "a command line tool reports on standard output"
)]

mod phases;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

use super::ends::Ends;
use super::zones::{Start, Zones, three};
use phases::Bench;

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
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    let outcome = runtime
        .map_err(|error| error.to_string())
        .and_then(|runtime| runtime.block_on(experiment(args)));
    match outcome {
        Ok(broken) if broken.is_empty() => ExitCode::SUCCESS,
        Ok(broken) => {
            for what in broken {
                println!("FAIL {what}");
            }
            ExitCode::from(1)
        }
        Err(why) => {
            println!("error: {why}");
            ExitCode::from(2)
        }
    }
}

async fn experiment(args: &ModesArgs) -> Result<Vec<String>, String> {
    let folder = tempfile::Builder::new().prefix("kv-chaos-modes-").tempdir();
    let folder = folder.map_err(|error| error.to_string())?;
    let mut ends = Ends::new().map_err(|error| error.to_string())?;
    tokio::select! {
        outcome = experiment_in(args, folder.path()) => outcome,
        () = ends.any() => Err("interrupted".to_owned()),
    }
}

async fn experiment_in(args: &ModesArgs, folder: &Path) -> Result<Vec<String>, String> {
    let delays_ms = three(&args.delays_ms)?;
    let zones = Zones::start(Start {
        folder,
        program: args.node_bin.clone(),
        core_threads: 1,
        delays_ms,
    });
    let mut bench = Bench::new(zones.await?);
    Box::pin(bench.create_keyspaces()).await?;
    let [near, middle, far] = delays_ms;
    println!("one-way delays: zones 1-2 {near} ms, 2-3 {middle} ms, 1-3 {far} ms\n");
    bench.quiet(args.operations).await?;
    bench.cut_off().await?;
    bench.lose(Duration::from_secs(args.seconds)).await?;
    Ok(bench.broken)
}
