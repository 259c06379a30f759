//! `kv-chaos drain`: measures how fast the zones catch up after a network partition, and how much
//! this slows concurrent writes.
//!
//! The cluster has three zones of one node each, with network delays, and the experiment uses the
//! `async` keyspace `default`. Throughout each run, puts are sent to all zones at a fixed rate, a
//! quarter of the maximum. The experiment makes several runs, each with three phases:
//! * First, a baseline without faults.
//! * Then one zone is partitioned, and a replication backlog builds up on both sides.
//! * Finally, the partition is healed, and the backlog drains.
//!
//! The backlog is the number of committed writes that one zone has and another is missing, as
//! reported by the zones and summed over all pairs. It counts as drained when it is no larger than
//! its maximum during the baseline. New writes keep arriving meanwhile, so the measured rate is the
//! net rate: the backlog at the end of the partition, divided by the time that it took to drain.
//!
//! The report gives the ratio of the drain rate to the growth rate, and the put latency during
//! draining compared with the baseline. The experiment checks that the backlog drains, that puts
//! succeed meanwhile, and that all zones have the same data afterwards.

mod report;
mod run_measurements;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use meridian_client::DEFAULT_KEYSPACE;

use super::cpu_steal::{CpuTicks, stolen_percent};
use super::experiment_runner::{ExperimentRunner, raise_cpu_priority};
use super::max_put_rate::{MaxPutRate, measure_max_rate};
use super::put_load::PutLoad;
use super::replication_backlog;
use super::three_zone_cluster::{ThreeZoneCluster, ThreeZoneOptions, three_delays};
use report::CatchUpReport;
use run_measurements::{CatchUpRunResult, PhaseCpuSteal, PhaseTimes};

/// The put rate during each run, as a fraction of the maximum rate that the cluster can replicate.
const LOAD_FRACTION: f64 = 0.25;
/// The index of the zone that is partitioned.
const PARTITIONED_ZONE: usize = 2;
/// The initial period of each run that is excluded from the measurements.
const WARM_UP: Duration = Duration::from_secs(2);
const DRAIN_TIME_MAX: Duration = Duration::from_mins(3);
/// The allowance in the experiment's time limit for startup, measuring the maximum put rate and the
/// final check. It is added to the durations given on the command line.
const EXTRA_TIME: Duration = Duration::from_mins(6);
/// The allowance in the experiment's time limit for draining the replication backlog, per run. It
/// is added to the durations given on the command line.
const EXTRA_TIME_PER_RUN: Duration = Duration::from_mins(2);

/// Blocks a zone under load, heals it, and measures how the backlog drains.
#[derive(Clone, Debug, Args)]
pub struct CatchUpArgs {
    /// Three one-way network delays in milliseconds: between zones 1 and 2, zones 2 and 3, and zones 1 and 3.
    #[arg(long, value_delimiter = ',', default_values_t = [30, 50, 70])]
    pub delays_ms: Vec<u64>,
    /// Duration of the partition of zone 3, in seconds.
    #[arg(long, default_value_t = 60)]
    pub seconds: u64,
    /// Number of runs. The median is reported.
    #[arg(long, default_value_t = 5)]
    pub runs: u32,
    /// Duration of the baseline measurement before the partition, in seconds.
    #[arg(long, default_value_t = 20)]
    pub quiet_seconds: u64,
    /// Duration of the initial measurement of the maximum put rate, in seconds.
    #[arg(long, default_value_t = 10)]
    pub rate_seconds: u64,
    /// Maximum rate of all zones combined, in puts per second. The load is a fraction of it. Default: measured first.
    #[arg(long, conflicts_with_all = ["rate_seconds", "in_flight"])]
    pub rate: Option<f64>,
    /// Number of concurrent puts during the measurement of the maximum rate.
    #[arg(long, default_value_t = 256)]
    pub in_flight: usize,
    /// Size of each value, in bytes.
    #[arg(long, default_value_t = 100)]
    pub value_bytes: usize,
    /// Number of keys.
    #[arg(long, default_value_t = 100_000)]
    pub keys: u64,
    /// Number of core threads per node.
    #[arg(long, default_value_t = 1)]
    pub core_threads: u32,
    /// Random seed for the choice of keys.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Print the results as one JSON object.
    #[arg(long)]
    pub json: bool,
    /// Path of the `kv-node` binary. Default: `$KV_NODE_BIN`, or `kv-node` in this program's directory.
    #[arg(long)]
    pub node_bin: Option<PathBuf>,
}

impl CatchUpArgs {
    fn command_line(&self) -> String {
        let Self {
            delays_ms,
            seconds,
            runs,
            quiet_seconds,
            rate_seconds,
            rate,
            in_flight,
            value_bytes,
            keys,
            core_threads,
            seed,
            json: _,
            node_bin: _,
        } = self;
        let delays: Vec<String> = delays_ms.iter().map(u64::to_string).collect();
        let rate = rate.map_or_else(
            || format!(" --rate-seconds {rate_seconds} --in-flight {in_flight}"),
            |rate| format!(" --rate {rate}"),
        );
        format!(
            "kv-chaos drain --seed {seed} --delays-ms {} --runs {runs} --seconds {seconds} --quiet-seconds \
             {quiet_seconds} --value-bytes {value_bytes} --keys {keys} --core-threads \
             {core_threads}{rate}",
            delays.join(",")
        )
    }

    fn time_max(&self) -> Duration {
        let run = Duration::from_secs(self.quiet_seconds + self.seconds) + EXTRA_TIME_PER_RUN;
        run * self.runs.max(1) + Duration::from_secs(self.rate_seconds) + EXTRA_TIME
    }
}

/// Runs the experiment. The exit code is 0 if the backlog drained and puts kept succeeding, 1 if a
/// guarantee was violated, and 2 if the experiment could not be run.
pub fn main(args: &CatchUpArgs) -> ExitCode {
    let experiment = ExperimentRunner {
        name: "drain",
        command: args.command_line(),
        time_max: args.time_max(),
        json: args.json,
    };
    experiment.run(async |dir| measure(args, dir).await)
}

async fn measure(args: &CatchUpArgs, dir: &Path) -> Result<CatchUpReport, String> {
    let zones = ThreeZoneCluster::start(ThreeZoneOptions {
        dir,
        program: args.node_bin.clone(),
        core_threads: args.core_threads,
        delays_ms: three_delays(&args.delays_ms)?,
    });
    let zones = zones.await?;
    let puts = PutLoad {
        clients: zones.clients(DEFAULT_KEYSPACE).await?,
        keys: args.keys,
        value: Bytes::from(vec![b'v'; args.value_bytes]),
        seed: args.seed,
    };
    raise_cpu_priority();
    let max_rate = match args.rate {
        Some(rate) => MaxPutRate {
            acknowledged: rate,
            replicated: rate,
        },
        None => measure_max_rate(&zones, &puts, args.in_flight, args.rate_seconds).await?,
    };
    replication_backlog::wait_until_drained(&zones, DRAIN_TIME_MAX).await?;
    let mut runs = Vec::new();
    for _ in 0..args.runs.max(1) {
        runs.push(run_once(args, &zones, &puts, max_rate.replicated * LOAD_FRACTION).await?);
        replication_backlog::wait_until_drained(&zones, DRAIN_TIME_MAX).await?;
    }
    let convergence = replication_backlog::wait_for_convergence(&zones, DRAIN_TIME_MAX).await;
    Ok(CatchUpReport::new(max_rate, runs, convergence.err()))
}

/// Partitions and heals a zone once under a load of `per_second` puts per second, and returns the
/// measurements.
async fn run_once(
    args: &CatchUpArgs,
    zones: &ThreeZoneCluster,
    puts: &PutLoad,
    per_second: f64,
) -> Result<CatchUpRunResult, String> {
    let load = puts.start_open_loop(per_second);
    let times = run_phases(args, zones).await;
    let results = load.finish().await?;
    Ok(CatchUpRunResult::new(&times?, &results))
}

/// Runs the three phases of one run while the caller keeps the load running: a baseline without
/// faults, a partition, and the draining of the replication backlog.
async fn run_phases(args: &CatchUpArgs, zones: &ThreeZoneCluster) -> Result<PhaseTimes, String> {
    tokio::time::sleep(WARM_UP).await;
    let (baseline_start, baseline_ticks) = (Instant::now(), CpuTicks::now());
    let mut baseline_backlog = 0;
    while baseline_start.elapsed() < Duration::from_secs(args.quiet_seconds.max(1)) {
        baseline_backlog =
            baseline_backlog.max(replication_backlog::total_entries(zones).await.unwrap_or(0));
        tokio::time::sleep(replication_backlog::POLL_INTERVAL).await;
    }
    let (partitioned, partitioned_ticks) = (Instant::now(), CpuTicks::now());
    zones.partition(PARTITIONED_ZONE).await?;
    tokio::time::sleep(Duration::from_secs(args.seconds)).await;
    let backlog = replication_backlog::total_entries(zones)
        .await
        .ok_or("a zone did not report its replication backlog")?;
    let (healed, healed_ticks) = (Instant::now(), CpuTicks::now());
    zones.heal(PARTITIONED_ZONE).await?;
    replication_backlog::wait_until_at_most(zones, baseline_backlog, DRAIN_TIME_MAX).await?;
    Ok(PhaseTimes {
        baseline_start,
        partitioned,
        healed,
        drained: Instant::now(),
        baseline_backlog,
        backlog,
        stolen: PhaseCpuSteal {
            quiet_percent: stolen_percent(baseline_ticks, partitioned_ticks),
            draining_percent: stolen_percent(healed_ticks, CpuTicks::now()),
        },
    })
}
