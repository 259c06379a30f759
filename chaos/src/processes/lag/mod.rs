//! `kv-chaos lag`: measures how long a write takes to reach another zone, at half of the cluster's
//! maximum load.
//!
//! The cluster has three zones of one node each, with network delays, and the experiment uses the
//! `async` keyspace `default`. It first measures the maximum put rate of all zones combined, with a
//! short closed loop. It then makes several runs with an open loop at half of that rate.
//! Concurrently with the load it takes samples: each sample puts a new key, and polls every other
//! zone until the key is visible there.
//!
//! All processes run on one machine, so one monotonic clock is sufficient. A sample starts when its
//! put is acknowledged in its own zone, and ends when an `eventual` read in the other zone returns
//! the key. The measured lag therefore excludes the response to the writer, which is sent after the
//! commit. It includes the response to the reader and the polling delay, which averages 1 ms. The
//! report also gives the time from the *start* of the put. That time includes the complete put, so
//! it never underestimates the lag.
//!
//! A sample that never becomes visible is a violation. The lag of the other samples is only
//! reported.
//!
//! The measurement is implemented in `samples`.

mod report;
mod samples;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use meridian_client::DEFAULT_KEYSPACE;

use super::cpu_steal::{CpuTicks, stolen_percent};
use super::experiment_runner::{ExperimentRunner, raise_cpu_priority};
use super::max_put_rate::{MaxPutRate, measure_max_rate};
use super::put_load::PutLoad;
use super::replication_backlog;
use super::three_zone_cluster::{ThreeZoneCluster, ThreeZoneOptions, three_delays};
use report::{LagReport, LagRunResult};
use samples::LagSampler;

/// The put rate during each run, as a fraction of the maximum rate that the cluster can replicate.
const LOAD_FRACTION: f64 = 0.5;
/// The initial period of each run, during which no samples are taken.
const WARM_UP: Duration = Duration::from_secs(1);
const DRAIN_TIME_MAX: Duration = Duration::from_mins(2);
/// The allowance in the experiment's time limit for startup, measuring the maximum put rate and
/// draining the replication backlog. It is added to the durations given on the command line.
const EXTRA_TIME: Duration = Duration::from_mins(4);

/// Measures how long writes take between zones under half of the maximal load.
#[derive(Clone, Debug, Args)]
pub struct LagArgs {
    /// Three one-way network delays in milliseconds: between zones 1 and 2, zones 2 and 3, and zones 1 and 3.
    #[arg(long, value_delimiter = ',', default_values_t = [30, 50, 70])]
    pub delays_ms: Vec<u64>,
    /// Number of runs. The median is reported.
    #[arg(long, default_value_t = 5)]
    pub runs: u32,
    /// Duration of each run, in seconds.
    #[arg(long, default_value_t = 12)]
    pub seconds: u64,
    /// Duration of the initial measurement of the maximum put rate, in seconds.
    #[arg(long, default_value_t = 10)]
    pub rate_seconds: u64,
    /// Maximum rate of all zones combined, in puts per second. The load is a fraction of it. Default: measured first.
    #[arg(long, conflicts_with_all = ["rate_seconds", "in_flight"])]
    pub rate: Option<f64>,
    /// Number of concurrent puts during the measurement of the maximum rate.
    #[arg(long, default_value_t = 256)]
    pub in_flight: usize,
    /// Number of lag samples per second in each zone.
    #[arg(long, default_value_t = 20)]
    pub samples: u32,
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

impl LagArgs {
    fn command_line(&self) -> String {
        let Self {
            delays_ms,
            runs,
            seconds,
            rate_seconds,
            rate,
            in_flight,
            samples,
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
            "kv-chaos lag --seed {seed} --delays-ms {} --runs {runs} --seconds {seconds} \
             --samples {samples} --value-bytes {value_bytes} --keys {keys} --core-threads \
             {core_threads}{rate}",
            delays.join(",")
        )
    }

    fn time_max(&self) -> Duration {
        let runs = u64::from(self.runs) * (self.seconds + DRAIN_TIME_MAX.as_secs() / 4);
        Duration::from_secs(runs + self.rate_seconds) + EXTRA_TIME
    }
}

/// Runs the experiment. The exit code is 0 if every sampled write was replicated, 1 if one was not,
/// and 2 if the experiment could not be run.
pub fn main(args: &LagArgs) -> ExitCode {
    let experiment = ExperimentRunner {
        name: "lag",
        command: args.command_line(),
        time_max: args.time_max(),
        json: args.json,
    };
    experiment.run(async |dir| measure(args, dir).await)
}

async fn measure(args: &LagArgs, dir: &Path) -> Result<LagReport, String> {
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
    for run in 0..args.runs.max(1) {
        runs.push(
            run_once(
                args,
                &zones,
                &puts,
                run,
                max_rate.replicated * LOAD_FRACTION,
            )
            .await?,
        );
        replication_backlog::wait_until_drained(&zones, DRAIN_TIME_MAX).await?;
    }
    Ok(LagReport::new(&zones, max_rate, runs))
}

/// Makes one run: starts a load of `per_second` puts per second, and samples the replication lag
/// while it runs.
async fn run_once(
    args: &LagArgs,
    zones: &ThreeZoneCluster,
    puts: &PutLoad,
    run: u32,
    per_second: f64,
) -> Result<LagRunResult, String> {
    let load = puts.start_open_loop(per_second);
    tokio::time::sleep(WARM_UP).await;
    let start_ticks = CpuTicks::now();
    let sampler = LagSampler::new(zones, &puts.clients, run);
    let samples = sampler.take_samples(args.samples.max(1), Duration::from_secs(args.seconds));
    let samples = samples.await?;
    let stolen_percent = stolen_percent(start_ticks, CpuTicks::now());
    Ok(LagRunResult::new(
        samples,
        &load.finish().await?,
        stolen_percent,
    ))
}
