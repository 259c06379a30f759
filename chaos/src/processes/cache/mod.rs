//! `kv-chaos cache`: reads through a client-side cache while other clients write, during a network
//! partition and a node restart.
//!
//! The cluster has three zones of one node each, and the cache is in zone 3.
//! * For a `sync` keyspace, the writers are in zone 1 with the leaders, and continue while zone 3
//!   is partitioned. The node of zone 3 keeps running but receives no writes. In this situation, a
//!   cache that trusts an open connection would become stale.
//! * For an `async` keyspace, the writers are in zone 3, because the cache's staleness bound
//!   applies only within one zone.
//!
//! The writers write increasing numbers to each key. The staleness of a read is the time from the
//! acknowledgment of the next number to the start of the read. It is measured on this process's
//! clock, and does not rely on any age that the cache reports.
//!
//! The run reports a broken guarantee if a read is staler than the bound, `--max-age-ms`. It
//! reports a missed performance target if most reads are not served from memory, either before the
//! faults or after them.

mod load;
mod report;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use meridian_client::Client;
use meridian_client::proto::admin::v1 as admin;

use super::experiment_runner::ExperimentRunner;
use super::three_zone_cluster::{ThreeZoneCluster, ThreeZoneOptions, error_text, three_delays};
use load::CacheLoad;
use report::CacheReport;

const KEYSPACE: &str = "cached";
const SHARDS: u32 = 8;
/// The index of the zone in which the cache runs.
const CACHE_ZONE: usize = 2;
const CACHE_BYTES: usize = 16 << 20;
/// The timeout of the calls that the cache makes to the store on a miss. It is short, so that the
/// reader keeps querying the cache often while the store does not respond.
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
    fn command_line(&self) -> String {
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

/// Runs the cache experiment. The exit code is 0 if no read was staler than `--max-age-ms`, 1 if
/// one was or if the cache was not exercised, and 2 if the experiment could not be run.
pub fn main(args: &CacheArgs) -> ExitCode {
    let experiment = ExperimentRunner {
        name: "cache",
        command: args.command_line(),
        time_max: Duration::from_secs(180 + 5 * args.seconds),
        json: args.json,
    };
    experiment.run(async |dir| Box::pin(measure(args, dir)).await)
}

async fn measure(args: &CacheArgs, dir: &Path) -> Result<CacheReport, String> {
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
    let (mut zones, writer) = Box::pin(start_cluster(args, dir)).await?;
    let reader = zones
        .cluster
        .client(&zones.name(CACHE_ZONE)?, READ_TIME_MAX)
        .await
        .map_err(error_text)?;
    let cache = reader
        .open(KEYSPACE)
        .cached(CACHE_BYTES, max_age)
        .await
        .map_err(error_text)?;
    let mut load = CacheLoad::start(writer.open(KEYSPACE), cache, args.keys).await?;
    let node = zones
        .cluster
        .topology
        .nodes()
        .into_iter()
        .nth(CACHE_ZONE)
        .ok_or("the cluster has fewer than three nodes")?;
    let mut phases = vec![load.run_phase("quiet", time).await];
    zones.partition(CACHE_ZONE).await?;
    phases.push(load.run_phase("cache's zone partitioned", time).await);
    zones.heal(CACHE_ZONE).await?;
    phases.push(load.run_phase("healed", time).await);
    zones.cluster.kill(&node.name)?;
    phases.push(load.run_phase("cache's node killed", time).await);
    zones.cluster.start(&node).await?;
    zones.apply_delays().await?;
    phases.push(load.run_phase("node restarted", time).await);
    Ok(CacheReport::new(phases, max_age))
}

/// Starts the cluster and creates the keyspace. Returns the cluster and a client in the writers'
/// zone.
async fn start_cluster(args: &CacheArgs, dir: &Path) -> Result<(ThreeZoneCluster, Client), String> {
    let zones = ThreeZoneCluster::start(ThreeZoneOptions {
        dir,
        program: args.node_bin.clone(),
        core_threads: 1,
        delays_ms: three_delays(&args.delays_ms)?,
    });
    let (zones, is_sync) = (zones.await?, args.mode == "sync");
    let writer_zone = zones.name(if is_sync { 0 } else { CACHE_ZONE })?;
    let policy = admin::Policy {
        mode: args.mode.clone(),
        home: if is_sync {
            writer_zone.clone()
        } else {
            String::new()
        },
        ..admin::Policy::default()
    };
    Box::pin(zones.create_keyspace(KEYSPACE, SHARDS, policy)).await?;
    let writer = zones
        .cluster
        .client(&writer_zone, Duration::from_secs(20))
        .await;
    Ok((zones, writer.map_err(error_text)?))
}
