//! `kv-chaos drain`: what was held back by a block is caught up with, and how much those notice who write meanwhile.
//!
//! Three zones of one node, delays between them, the async keyspace `default`, puts in all zones at a quarter of the maximal
//! rate, in an open loop that goes on throughout. First in quiet; then one zone is blocked for a time, in which a backlog
//! builds up on both sides; then the links are healed. That is one run; there are several.
//!
//! The backlog is the number of effects that some zone lacks, as the zones say, over all pairs. It has drained when it is
//! not above what it was at most in quiet. Effects keep coming in meanwhile, so what is judged is the net rate: the backlog
//! at the end of the block over the time it took.
//!
//! Told are how much faster than it built up the backlog drains, and how long puts take meanwhile, beside those in quiet.
//! Judged is that it drains, that puts go on beside it, and that all zones hold the same afterwards.

mod report;
mod run;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use meridian_client::DEFAULT_KEYSPACE;

use super::backlog;
use super::experiment::{Experiment, go_first};
use super::puts::Puts;
use super::rate::{MaximalRate, maximal_rate};
use super::steal::{Ticks, stolen_percent};
use super::zones::{Start, Zones, three};
use report::Report;
use run::{Run, Stolen, Times};

/// The load is that many times smaller than the maximal one.
const SHARE: f64 = 0.25;
/// The zone that is blocked.
const BLOCKED: usize = 2;
/// Not counted when the load begins.
const WARM_UP: Duration = Duration::from_secs(2);
const DRAIN_TIME_MAX: Duration = Duration::from_mins(3);
/// Beyond what is asked for: starting, finding the rate, the last look.
const TIME_BESIDE: Duration = Duration::from_mins(6);
/// The same of each run: draining.
const TIME_OF_RUN_BESIDE: Duration = Duration::from_mins(2);

/// Blocks a zone under load, heals it, and measures how the backlog drains.
#[derive(Clone, Debug, Args)]
pub struct DrainArgs {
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
    #[arg(long)]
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
    /// Number of core threads (the threads that run Raft groups) per node.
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

impl DrainArgs {
    fn line(&self) -> String {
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
        let rate = rate.map_or_else(String::new, |rate| format!(" --rate {rate}"));
        format!(
            "kv-chaos drain --seed {seed} --delays-ms {} --runs {runs} --seconds {seconds} --quiet-seconds \
             {quiet_seconds} --rate-seconds {rate_seconds} --in-flight {in_flight} --value-bytes {value_bytes} --keys {keys} --core-threads \
             {core_threads}{rate}",
            delays.join(",")
        )
    }

    fn time_max(&self) -> Duration {
        let run = Duration::from_secs(self.quiet_seconds + self.seconds) + TIME_OF_RUN_BESIDE;
        run * self.runs.max(1) + Duration::from_secs(self.rate_seconds) + TIME_BESIDE
    }
}

/// Runs the experiment: 0 it drains and puts go on, 1 a promise is broken, 2 it could not be made.
pub fn main(args: &DrainArgs) -> ExitCode {
    let experiment = Experiment {
        name: "drain",
        command: args.line(),
        time_max: args.time_max(),
        json: args.json,
    };
    experiment.run(async |folder| measure(args, folder).await)
}

async fn measure(args: &DrainArgs, folder: &Path) -> Result<Report, String> {
    let zones = Zones::start(Start {
        folder,
        program: args.node_bin.clone(),
        core_threads: args.core_threads,
        delays_ms: three(&args.delays_ms)?,
    });
    let zones = zones.await?;
    let puts = Puts {
        clients: zones.clients(DEFAULT_KEYSPACE).await?,
        keys: args.keys,
        value: Bytes::from(vec![b'v'; args.value_bytes]),
        seed: args.seed,
    };
    go_first();
    let maximal = match args.rate {
        Some(rate) => MaximalRate {
            taken: rate,
            carried: rate,
        },
        None => maximal_rate(&zones, &puts, args.in_flight, args.rate_seconds).await?,
    };
    backlog::drained(&zones, DRAIN_TIME_MAX).await?;
    let mut runs = Vec::new();
    for _ in 0..args.runs.max(1) {
        runs.push(one(args, &zones, &puts, maximal.carried * SHARE).await?);
        backlog::drained(&zones, DRAIN_TIME_MAX).await?;
    }
    let same = backlog::converged(&zones, DRAIN_TIME_MAX).await;
    Ok(Report::of(maximal, runs, same.err()))
}

/// One run.
async fn one(args: &DrainArgs, zones: &Zones, puts: &Puts, per_second: f64) -> Result<Run, String> {
    let load = puts.open(per_second);
    let times = disturb(args, zones).await;
    let outcomes = load.end().await?;
    Ok(Run::of(&times?, &outcomes))
}

/// Quiet, block, heal; under load.
async fn disturb(args: &DrainArgs, zones: &Zones) -> Result<Times, String> {
    tokio::time::sleep(WARM_UP).await;
    let (quiet_from, quiet_ticks) = (Instant::now(), Ticks::now());
    let mut quiet_backlog = 0;
    while quiet_from.elapsed() < Duration::from_secs(args.quiet_seconds.max(1)) {
        quiet_backlog = quiet_backlog.max(backlog::entries(zones).await.unwrap_or(0));
        tokio::time::sleep(backlog::POLL).await;
    }
    let (blocked, blocked_ticks) = (Instant::now(), Ticks::now());
    zones.block(BLOCKED).await?;
    tokio::time::sleep(Duration::from_secs(args.seconds)).await;
    let backlog = backlog::entries(zones)
        .await
        .ok_or("a zone did not report its replication backlog")?;
    let (healed, healed_ticks) = (Instant::now(), Ticks::now());
    zones.heal(BLOCKED).await?;
    backlog::shrinks_to(zones, quiet_backlog, DRAIN_TIME_MAX).await?;
    Ok(Times {
        quiet_from,
        blocked,
        healed,
        drained: Instant::now(),
        quiet_backlog,
        backlog,
        stolen: Stolen {
            quiet_percent: stolen_percent(quiet_ticks, blocked_ticks),
            draining_percent: stolen_percent(healed_ticks, Ticks::now()),
        },
    })
}
