//! `kv-chaos cache`: a cache is read while others write, through a cut and a restart.
//!
//! Three zones of one node; the cache is in zone 3. Of a `sync` keyspace the writers are in zone 1, with its leaders, and go on while zone 3 is
//! cut off: its node runs and learns nothing, which is where a cache that trusts an open connection grows old. Of an `async` one they are in
//! zone 3, as the promise is of one zone. Writers count each key up. An answer's age is how long before it was asked for the next number was
//! acknowledged, by this process's one clock: the cache's own word is not looked at.
//!
//! Broken: an answer older than the bound. Missed: in quiet and after the faults, most reads are not answered from memory.

mod load;
mod report;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use meridian_client::Client;
use meridian_client::proto::admin::v1 as admin;

use super::experiment::Experiment;
use super::zones::{Start, Zones, text, three};
use load::Load;
use report::Report;

const KEYSPACE: &str = "cached";
const SHARDS: u32 = 8;
/// The zone of the cache.
const HERE: usize = 2;
const CACHE_BYTES: usize = 16 << 20;
/// Of the reader's calls: it is to ask the cache often while the store does not answer.
const READ_TIME_MAX: Duration = Duration::from_secs(1);

/// Reads through a cache while others write, and measures how old its answers are.
#[derive(Clone, Debug, Args)]
pub struct CacheArgs {
    /// Replication mode of the keyspace.
    #[arg(long, default_value = "sync", value_parser = ["sync", "async"])]
    pub mode: String,
    /// Maximum staleness that the cache allows, in milliseconds.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    pub max_age_ms: u64,
    /// Number of keys.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub keys: u32,
    /// Duration of each of the five phases, in seconds. Must be longer than --max-age-ms.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=600))]
    pub seconds: u64,
    /// Three one-way network delays in milliseconds: between zones 1 and 2, zones 2 and 3, and zones 1 and 3.
    #[arg(long, value_delimiter = ',', default_values_t = [30, 50, 70])]
    pub delays_ms: Vec<u64>,
    /// Print the results as one JSON object.
    #[arg(long)]
    pub json: bool,
    /// Path of the `kv-node` binary. Default: `$KV_NODE_BIN`, or `kv-node` in this program's directory.
    #[arg(long)]
    pub node_bin: Option<PathBuf>,
}

impl CacheArgs {
    fn line(&self) -> String {
        let delays: Vec<String> = self.delays_ms.iter().map(u64::to_string).collect();
        format!(
            "kv-chaos cache --mode {} --max-age-ms {} --keys {} --seconds {} --delays-ms {}",
            self.mode,
            self.max_age_ms,
            self.keys,
            self.seconds,
            delays.join(",")
        )
    }
}

/// Runs the experiment: 0 the bound was kept, 1 it was not, 2 it could not be made.
pub fn main(args: &CacheArgs) -> ExitCode {
    let experiment = Experiment {
        name: "cache",
        command: args.line(),
        time_max: Duration::from_secs(180 + 5 * args.seconds),
        json: args.json,
    };
    experiment.run(async |folder| Box::pin(measure(args, folder)).await)
}

async fn measure(args: &CacheArgs, folder: &Path) -> Result<Report, String> {
    let (max_age, time) = (
        Duration::from_millis(args.max_age_ms),
        Duration::from_secs(args.seconds),
    );
    if time <= max_age {
        return Err(
            "--seconds is too short: each phase must last longer than --max-age-ms so that cached values can expire"
                .to_owned(),
        );
    }
    let (mut zones, writer) = Box::pin(start(args, folder)).await?;
    let reader = zones
        .cluster
        .client(&zones.name(HERE)?, READ_TIME_MAX)
        .await
        .map_err(text)?;
    let cache = reader
        .open(KEYSPACE)
        .cached(CACHE_BYTES, max_age)
        .await
        .map_err(text)?;
    let mut load = Load::begin(writer.open(KEYSPACE), cache, args.keys).await?;
    let node = zones
        .cluster
        .plan
        .nodes()
        .into_iter()
        .nth(HERE)
        .ok_or("the cluster has fewer than three nodes")?;
    let mut phases = vec![load.phase("quiet", time).await];
    zones.block(HERE).await?;
    phases.push(load.phase("cache's zone partitioned", time).await);
    zones.heal(HERE).await?;
    phases.push(load.phase("healed", time).await);
    zones.cluster.kill(&node.name)?;
    phases.push(load.phase("cache's node killed", time).await);
    zones.cluster.start(&node).await?;
    zones.move_apart().await?;
    phases.push(load.phase("node restarted", time).await);
    Ok(Report::of(phases, max_age))
}

/// The cluster with its keyspace, and a client of the writers' zone.
async fn start(args: &CacheArgs, folder: &Path) -> Result<(Zones, Client), String> {
    let zones = Zones::start(Start {
        folder,
        program: args.node_bin.clone(),
        core_threads: 1,
        delays_ms: three(&args.delays_ms)?,
    });
    let (zones, is_sync) = (zones.await?, args.mode == "sync");
    let writes = zones.name(if is_sync { 0 } else { HERE })?;
    let policy = admin::Policy {
        mode: args.mode.clone(),
        home: if is_sync {
            writes.clone()
        } else {
            String::new()
        },
        ..admin::Policy::default()
    };
    Box::pin(zones.create(KEYSPACE, SHARDS, policy)).await?;
    let writer = zones.cluster.client(&writes, Duration::from_secs(20)).await;
    Ok((zones, writer.map_err(text)?))
}
