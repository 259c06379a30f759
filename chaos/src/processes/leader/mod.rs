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

use clap::Args;
use meridian_client::proto::admin::v1 as admin;
use meridian_client::proto::routing::shard_of;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::experiment::Experiment;
use super::zones::{Start, Zones, three};
use majority::Majority;
use minority::Minority;
use report::{Cut, Report};

pub(super) const KEYSPACE: &str = "sync";
/// The index of the home zone, which has the leaders and is partitioned.
pub(super) const HOME: usize = 0;
/// The default election timeout of a node: ten ticks of 50 ms.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum time to wait for a shard to accept writes again.
const GOES_ON_WITHIN: Duration = Duration::from_secs(15);
/// How long a partition continues after the majority side has recovered. The minority side keeps
/// receiving requests during this time.
const LASTS: Duration = Duration::from_secs(2);
/// The maximum time to wait for the leaders to return to the home zone.
const HOME_WITHIN: Duration = Duration::from_mins(1);
const POLL: Duration = Duration::from_millis(100);
/// The range of the random pause before each partition, in milliseconds. It makes partitions start
/// at any point in the heartbeat interval.
const REST_MS: std::ops::RangeInclusive<u64> = 500..=1500;

/// Cuts the leaders' zone of a sync keyspace off, and measures when the others go on.
#[derive(Clone, Debug, Args)]
pub struct LeaderArgs {
    /// Three one-way network delays in milliseconds: between zones 1 and 2, zones 2 and 3, and zones 1 and 3.
    #[arg(long, value_delimiter = ',', default_values_t = [30, 50, 70])]
    pub delays_ms: Vec<u64>,
    /// Number of times to partition the zone.
    #[arg(long, default_value_t = 10)]
    pub cuts: u32,
    /// Number of shards in the keyspace. Each shard has its own leader.
    #[arg(long, default_value_t = 8)]
    pub shards: u32,
    /// Number of core threads (the threads that run Raft groups) per node.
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

impl LeaderArgs {
    fn line(&self) -> String {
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
        let cut = GOES_ON_WITHIN + LASTS + HOME_WITHIN;
        Duration::from_mins(2) + cut * self.cuts
    }
}

/// Runs the experiment. The exit code is 0 if all targets and guarantees held, 1 if one did not,
/// and 2 if the experiment could not be run.
pub fn main(args: &LeaderArgs) -> ExitCode {
    let experiment = Experiment {
        name: "leader",
        command: args.line(),
        time_max: args.time_max(),
        json: args.json,
    };
    experiment.run(async |folder| Box::pin(measure(args, folder)).await)
}

async fn measure(args: &LeaderArgs, folder: &Path) -> Result<Report, String> {
    let zones = Zones::start(Start {
        folder,
        program: args.node_bin.clone(),
        core_threads: args.core_threads,
        delays_ms: three(&args.delays_ms)?,
    });
    let zones = zones.await?;
    let shards = args.shards.max(1);
    let policy = admin::Policy {
        mode: "sync".to_owned(),
        home: zones.name(HOME)?,
        ..admin::Policy::default()
    };
    Box::pin(zones.create(KEYSPACE, shards, policy)).await?;
    let mut rng = SmallRng::seed_from_u64(args.seed);
    let mut cuts = Vec::new();
    for number in 0..args.cuts.max(1) {
        leaders_home(&zones, shards).await?;
        tokio::time::sleep(Duration::from_millis(rng.random_range(REST_MS))).await;
        cuts.push(cut_off(&zones, number, shards).await?);
    }
    Ok(Report::of(ELECTION_TIMEOUT, &cuts))
}

/// Partitions the home zone once and sends requests to both sides. Then heals the partition, and
/// checks that the acknowledged puts are readable.
async fn cut_off(zones: &Zones, number: u32, shards: u32) -> Result<Cut, String> {
    let begun = Instant::now();
    zones.block(HOME).await?;
    let keys = (0..shards).map(|shard| key_of(shard, shards, &format!("cut-{number}")));
    let keys: Vec<String> = keys.collect();
    let minority = Minority::begin(zones.asker(HOME)?, &keys);
    let majority = Majority::new(zones);
    let went_on = majority.go_on(keys, begun, GOES_ON_WITHIN).await?;
    tokio::time::sleep(LASTS).await;
    let asked = minority.end().await?;
    zones.heal(HOME).await?;
    leaders_home(zones, shards).await?;
    let acknowledged: Vec<String> = went_on
        .iter()
        .filter_map(|shard| shard.acknowledged.clone())
        .collect();
    Ok(Cut {
        went_on: went_on.iter().map(|shard| shard.after).collect(),
        asked,
        lost: majority::missing(zones, &acknowledged).await,
    })
}

/// Returns a key that starts with `name` and belongs to `shard`.
fn key_of(shard: u32, shards: u32, name: &str) -> String {
    let mut keys = (0_u32..).map(|n| format!("{name}-{n}"));
    keys.find(|key| shard_of(key.as_bytes(), shards) == shard)
        .unwrap_or_default()
}

/// Waits until every node reports that the leaders of all shards are in the home zone.
async fn leaders_home(zones: &Zones, shards: u32) -> Result<(), String> {
    let until = Instant::now() + HOME_WITHIN;
    let home = zones.name(HOME)?;
    let nodes = zones.cluster.plan.nodes();
    let home: Vec<_> = nodes.into_iter().filter(|node| node.zone == home).collect();
    loop {
        let admin = zones.admin();
        let told =
            admin.each_node(|node| async move { node.topology(admin::TopologyRequest {}).await });
        let told = told.await;
        let at_home = told.iter().all(|(_, topology)| {
            let leaders = topology.iter().flat_map(|topology| &topology.leaders);
            let of_keyspace = leaders.filter(|leader| leader.keyspace == KEYSPACE);
            let at_home =
                of_keyspace.filter(|leader| home.iter().any(|node| node.name == leader.node));
            at_home.count() == usize::try_from(shards).unwrap_or(usize::MAX)
        });
        if at_home {
            return Ok(());
        }
        if Instant::now() >= until {
            return Err("timed out waiting for the leaders to return to the home zone".to_owned());
        }
        tokio::time::sleep(POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_shard_has_a_key() {
        for shard in 0..8 {
            assert_eq!(shard_of(key_of(shard, 8, "cut-1").as_bytes(), 8), shard);
        }
    }
}
