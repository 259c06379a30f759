//! `kv-chaos leader`: repeatedly partitions the zone that has the leaders of a `sync` keyspace, and
//! measures the failover.
//!
//! The cluster has three zones of one node each, with network delays. The keyspace's home zone is
//! zone 1, which is the zone that is partitioned.
//!
//! On the majority side, a put is started every 20 ms for each shard in both zones, regardless of
//! the outcome of earlier puts. A shard has recovered when the first of these puts is acknowledged.
//! Its failover time is measured from just before the partition is injected on the first node. On
//! the minority side, puts, `linearizable` gets and `eventual` gets are sent in a loop for as long
//! as the partition lasts. Puts and `linearizable` gets are called *strong* operations here.
//!
//! The targets are:
//! * The median failover time, over all shards and partitions, is at most three election timeouts.
//!   No failover takes more than five.
//! * The minority side rejects a strong operation within one second.
//!
//! A guarantee is violated if:
//! * the minority side acknowledges a strong operation, or rejects it with a reason other than
//!   `NO_QUORUM` or `OUTCOME_UNKNOWN`;
//! * an `eventual` get fails on the minority side;
//! * a put that was acknowledged on the majority side is missing after the partition is healed.
//!
//! `majority` and `minority` send the requests, and `report` checks the targets and guarantees.

mod majority;
mod minority;
mod report;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use az::SaturatingAs;
use clap::Args;
use meridian_client::proto::admin::v1 as admin;
use meridian_client::proto::routing::shard_of;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::experiment_runner::ExperimentRunner;
use super::three_zone_cluster::{ThreeZoneCluster, ThreeZoneOptions, three_delays};
use majority::MajoritySide;
use minority::MinoritySide;
use report::{FailoverReport, PartitionResult};

pub(super) const KEYSPACE: &str = "sync";
/// The index of the keyspace's home zone. The experiment partitions this zone.
pub(super) const HOME: usize = 0;
/// The default election timeout of a node: ten ticks of 50 ms.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum time to wait for a shard to accept writes again.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a partition continues after the majority side has recovered. The minority side keeps
/// receiving requests during this time.
const PARTITION_HOLD_TIME: Duration = Duration::from_secs(2);
/// The maximum time to wait for the leaders to return to the home zone.
const LEADER_RETURN_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The range of the random pause before each partition, in milliseconds. It makes partitions start
/// at any point in the heartbeat interval.
const PAUSE_MS: std::ops::RangeInclusive<u64> = 500..=1500;

/// Cuts the leaders' zone of a sync keyspace off, and measures when the others go on.
#[derive(Clone, Debug, Args)]
pub struct FailoverArgs {
    /// Three one-way network delays in milliseconds: between zones 1 and 2, zones 2 and 3, and zones 1 and 3.
    #[arg(long, value_delimiter = ',', default_values_t = [30, 50, 70])]
    pub delays_ms: Vec<u64>,
    /// Number of times to partition the zone.
    #[arg(long, default_value_t = 10)]
    pub cuts: u32,
    /// Number of shards in the keyspace. Each shard has its own leader.
    #[arg(long, default_value_t = 8)]
    pub shards: u32,
    /// Number of core threads per node.
    #[arg(long, default_value_t = 1)]
    pub core_threads: u32,
    /// Random seed for the timing of the partitions.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Print the results as one JSON object.
    #[arg(long)]
    pub json: bool,
    /// Path of the `kv-node` binary. Default: `$KV_NODE_BIN`, or `kv-node` in this program's directory.
    #[arg(long)]
    pub node_bin: Option<PathBuf>,
}

impl FailoverArgs {
    fn command_line(&self) -> String {
        let Self {
            delays_ms,
            cuts,
            shards,
            core_threads,
            seed,
            json: _,
            node_bin: _,
        } = self;
        let delays: Vec<String> = delays_ms.iter().map(u64::to_string).collect();
        format!(
            "kv-chaos leader --seed {seed} --delays-ms {} --cuts {cuts} --shards {shards} --core-threads {core_threads}",
            delays.join(",")
        )
    }

    fn time_max(&self) -> Duration {
        let per_partition = FAILOVER_TIMEOUT + PARTITION_HOLD_TIME + LEADER_RETURN_TIMEOUT;
        Duration::from_mins(2) + per_partition * self.cuts
    }
}

/// Runs the experiment. The exit code is 0 if all targets and guarantees held, 1 if one did not,
/// and 2 if the experiment could not be run.
pub fn main(args: &FailoverArgs) -> ExitCode {
    let experiment = ExperimentRunner {
        name: "leader",
        command: args.command_line(),
        time_max: args.time_max(),
        json: args.json,
    };
    experiment.run(async |dir| Box::pin(measure(args, dir)).await)
}

async fn measure(args: &FailoverArgs, dir: &Path) -> Result<FailoverReport, String> {
    let zones = ThreeZoneCluster::start(ThreeZoneOptions {
        dir,
        program: args.node_bin.clone(),
        core_threads: args.core_threads,
        delays_ms: three_delays(&args.delays_ms)?,
    });
    let zones = zones.await?;
    let shards = args.shards.max(1);
    let policy = admin::Policy {
        mode: "sync".to_owned(),
        home: zones.name(HOME)?,
        ..admin::Policy::default()
    };
    Box::pin(zones.create_keyspace(KEYSPACE, shards, policy)).await?;
    let mut rng = SmallRng::seed_from_u64(args.seed);
    let mut partitions = Vec::new();
    for number in 0..args.cuts.max(1) {
        wait_for_home_leaders(&zones, shards).await?;
        tokio::time::sleep(Duration::from_millis(rng.random_range(PAUSE_MS))).await;
        partitions.push(run_partition(&zones, number, shards).await?);
    }
    Ok(FailoverReport::new(ELECTION_TIMEOUT, &partitions))
}

/// Partitions the home zone once and sends requests to both sides. Then heals the partition, and
/// checks that the acknowledged puts are readable.
async fn run_partition(
    zones: &ThreeZoneCluster,
    number: u32,
    shards: u32,
) -> Result<PartitionResult, String> {
    let start = Instant::now();
    zones.partition(HOME).await?;
    let keys = (0..shards).map(|shard| key_in_shard(shard, shards, &format!("cut-{number}")));
    let keys: Vec<String> = keys.collect();
    let minority = MinoritySide::start(zones.timed_client(HOME)?, &keys);
    let majority = MajoritySide::new(zones);
    let recoveries = majority
        .wait_for_recovery(keys, start, FAILOVER_TIMEOUT)
        .await?;
    tokio::time::sleep(PARTITION_HOLD_TIME).await;
    let minority_results = minority.finish().await?;
    zones.heal(HOME).await?;
    wait_for_home_leaders(zones, shards).await?;
    let acknowledged: Vec<String> = recoveries
        .iter()
        .filter_map(|shard| shard.acked_key.clone())
        .collect();
    Ok(PartitionResult {
        failover_times: recoveries.iter().map(|shard| shard.failover_time).collect(),
        minority: minority_results,
        lost: majority::find_missing_keys(zones, &acknowledged).await,
    })
}

/// Returns a key that starts with `name` and belongs to `shard`.
fn key_in_shard(shard: u32, shards: u32, name: &str) -> String {
    let mut keys = (0_u32..).map(|n| format!("{name}-{n}"));
    keys.find(|key| shard_of(key.as_bytes(), shards) == shard)
        .unwrap_or_default()
}

/// Waits until every node reports that the leaders of all shards are in the keyspace's home zone,
/// their preferred location.
async fn wait_for_home_leaders(zones: &ThreeZoneCluster, shards: u32) -> Result<(), String> {
    let deadline = Instant::now() + LEADER_RETURN_TIMEOUT;
    let home = zones.name(HOME)?;
    let nodes = zones.cluster.topology.nodes();
    let home: Vec<_> = nodes.into_iter().filter(|node| node.zone == home).collect();
    loop {
        let admin = zones.admin();
        let responses =
            admin.each_node(|node| async move { node.topology(admin::TopologyRequest {}).await });
        let responses = responses.await;
        let at_home = responses.iter().all(|(_, topology)| {
            let leaders = topology.iter().flat_map(|topology| &topology.leaders);
            let keyspace_leaders = leaders.filter(|leader| leader.keyspace == KEYSPACE);
            let at_home =
                keyspace_leaders.filter(|leader| home.iter().any(|node| node.name == leader.node));
            at_home.count() == shards.saturating_as::<usize>()
        });
        if at_home {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err("timed out waiting for the leaders to return to the home zone".to_owned());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_in_shard_finds_a_key_for_every_shard() {
        for shard in 0..8 {
            assert_eq!(
                shard_of(key_in_shard(shard, 8, "cut-1").as_bytes(), 8),
                shard
            );
        }
    }
}
