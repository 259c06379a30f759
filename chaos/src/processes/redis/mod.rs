//! `kv-chaos redis`: runs Redis commands on a `sync` keyspace in three zones, while its leaders are
//! killed and partitioned.
//!
//! The simulator does not run the Redis front end, so this workload tests it. Clients in every zone
//! send increments, `MULTI` transfers and script transfers. An acknowledged command must take
//! effect exactly once. A command that fails with `UNAVAILABLE` or `CONTENDED` must have no effect,
//! and any other command must take effect at most once. Further clients use job queues (`queues`),
//! and contend for hot keys (`hot_keys`).
#![expect(
    clippy::print_stdout,
    reason = "a command line tool reports on standard output"
)]

mod checker;
pub(super) mod connection;
mod hot_keys;
mod queues;
mod workload;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use meridian_client::proto::admin::v1 as admin;
use meridian_cluster::topology::TopologyNode;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{Rng, SeedableRng};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::experiment_runner::{ExperimentFailures, ExperimentReport, ExperimentRunner};
use super::shard_leaders::newest_leader;
use super::three_zone_cluster::{ThreeZoneCluster, ThreeZoneOptions, error_text};
use connection::NonRetryingConnection;
use hot_keys::HotOperation;
use workload::{RedisOperation, ReplyOutcome, SHARED_KEY};

const KEYSPACE: &str = "redis";
const SHARDS: u32 = 4;

/// How long a killed node stays down: long enough for an election.
const DOWNTIME: Duration = Duration::from_millis(1500);

/// How long a partition lasts. It is longer than the time for which a node retries a command.
const PARTITION_TIME: Duration = Duration::from_secs(3);

/// The time without faults before each fault, in milliseconds.
const FAULT_PAUSE_MS: std::ops::Range<u64> = 1000..2000;

/// How long the experiment retries one of its own steps, such as finding a leader or reading the
/// final values.
const STEP_TIME_MAX: Duration = Duration::from_mins(1);

/// The maximum number of keys in one `MGET` when the final values are read at the end of the
/// experiment.
const READ_KEYS_MAX: usize = 500;

/// The number of clients that contend for hot keys.
const HOT_KEY_CLIENTS: u64 = 24;

/// The bugs that can be turned on in the nodes' Redis front end.
const BUGS: [&str; 3] = [
    "skip-single-read-validation",
    "return-unvalidated-error",
    "rerun-lost-forward",
];

/// The arguments of `kv-chaos redis`.
#[derive(Clone, Debug, Args)]
pub struct RedisArgs {
    /// Number of times to kill a shard leader.
    #[arg(long, default_value_t = 50)]
    pub kills: u32,
    /// Number of times to partition a shard leader's zone from the other zones.
    #[arg(long, default_value_t = 20)]
    pub partitions: u32,
    /// Number of client connections, spread over the three zones.
    #[arg(long, default_value_t = 48)]
    pub clients: u32,
    /// The one-way delay between zones, in milliseconds.
    #[arg(long, default_value_t = 40)]
    pub delay_ms: u64,
    /// Random seed for the operations and for the order and timing of the faults.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Turn on a bug in the nodes, which the checks should find. Needs a development build of `kv-node`.
    #[arg(long, value_parser = BUGS)]
    pub bug: Option<String>,
    /// Print the results as one JSON object.
    #[arg(long)]
    pub json: bool,
    /// Path of the `kv-node` binary. Default: `$KV_NODE_BIN`, or `kv-node` in this program's directory.
    #[arg(long)]
    pub node_bin: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug)]
enum LeaderFault {
    Kill,
    Partition,
}

/// The results of the Redis experiment: the faults injected, the operations by outcome, and the
/// violations.
#[derive(Debug, Serialize)]
struct RedisReport {
    kills: u32,
    partitions: u32,
    operations: BTreeMap<ReplyOutcome, usize>,
    wrong: ExperimentFailures,
}

impl ExperimentReport for RedisReport {
    fn failures(&self) -> &ExperimentFailures {
        &self.wrong
    }

    fn print_text(&self) {
        let count = |outcome| self.operations.get(&outcome).copied().unwrap_or(0);
        println!(
            "{} leader kills, {} partitions: {} operations acknowledged, {} rejected, {} unknown; {} violations",
            self.kills,
            self.partitions,
            count(ReplyOutcome::Acknowledged),
            count(ReplyOutcome::NoEffect),
            count(ReplyOutcome::Unknown),
            self.wrong.broken.len()
        );
    }
}

/// Runs the workload. The exit code is 0 without violations, 1 with violations, and 2 if the run
/// could not be completed.
pub fn main(args: &RedisArgs) -> ExitCode {
    let bug = args
        .bug
        .as_ref()
        .map(|bug| format!(" --bug {bug}"))
        .unwrap_or_default();
    let experiment = ExperimentRunner {
        name: "redis",
        command: format!(
            "kv-chaos redis --seed {} --kills {} --partitions {} --clients {} --delay-ms {}{bug}",
            args.seed, args.kills, args.partitions, args.clients, args.delay_ms
        ),
        time_max: STEP_TIME_MAX
            .saturating_mul(args.kills.saturating_add(args.partitions).saturating_add(3)),
        json: args.json,
    };
    experiment.run(async |dir| Box::pin(run(args, dir)).await)
}

async fn run(args: &RedisArgs, dir: &Path) -> Result<RedisReport, String> {
    let mut zones = Box::pin(start_cluster(args, dir)).await?;
    let nodes = zones.cluster.topology.nodes();
    let (mut rng, mut clients) = (SmallRng::seed_from_u64(args.seed), JoinSet::new());
    let stop = Arc::new(AtomicBool::new(false));
    for (client, node) in (0..u64::from(args.clients)).zip(nodes.iter().cycle()) {
        clients.spawn(workload::run_client(
            node.redis_addr(),
            client,
            rng.random(),
            Arc::clone(&stop),
        ));
    }
    let mut workers = JoinSet::new();
    for (client, node) in (0..u64::from(args.clients.div_ceil(4))).zip(nodes.iter().cycle()) {
        workers.spawn(queues::run_client(
            node.redis_addr(),
            client,
            rng.random(),
            Arc::clone(&stop),
        ));
    }
    let (mut contenders, acknowledged) = (JoinSet::new(), Arc::new(AtomicI64::new(0)));
    for (client, node) in (0..HOT_KEY_CLIENTS).zip(nodes.iter().cycle()) {
        contenders.spawn(hot_keys::run_client(
            node.redis_addr(),
            client,
            rng.random(),
            Arc::clone(&acknowledged),
            Arc::clone(&stop),
        ));
    }

    inject_faults(args, &mut zones, &mut rng).await?;
    stop.store(true, Ordering::Relaxed);
    let history = RedisHistory {
        transfers: clients.join_all().await.concat(),
        queues: workers.join_all().await.concat(),
        hot_keys: contenders.join_all().await.concat(),
    };
    // An attempt that timed out may still be in flight.
    sleep(PARTITION_TIME).await;

    let node = nodes.first().ok_or("the cluster has no nodes")?;
    let mut report = RedisReport {
        kills: args.kills,
        partitions: args.partitions,
        operations: history.count_outcomes(),
        wrong: ExperimentFailures::default(),
    };
    report.wrong.broken = history.check(node).await?;
    let exited = zones.cluster.exited_nodes().into_iter();
    report
        .wrong
        .broken
        .extend(exited.map(|node| format!("node {node} exited unexpectedly")));
    let has_progress = report.operations.contains_key(&ReplyOutcome::Acknowledged);
    report
        .wrong
        .check_target(has_progress, || "no operation was acknowledged".to_owned());
    Ok(report)
}

/// The operations of all clients, with their replies.
struct RedisHistory {
    transfers: Vec<RedisOperation>,
    queues: Vec<queues::QueueOperation>,
    hot_keys: Vec<HotOperation>,
}

impl RedisHistory {
    fn count_outcomes(&self) -> BTreeMap<ReplyOutcome, usize> {
        let outcomes = self.transfers.iter().map(RedisOperation::outcome);
        let outcomes = outcomes
            .chain(self.queues.iter().map(|operation| operation.outcome))
            .chain(self.hot_keys.iter().map(HotOperation::outcome));

        let mut counts = BTreeMap::new();
        outcomes.for_each(|outcome| *counts.entry(outcome).or_default() += 1);
        counts
    }

    /// Reads the final state through `node`, and returns the violations.
    async fn check(&self, node: &TopologyNode) -> Result<Vec<String>, String> {
        let transfers = self.transfers.iter();
        let keys = transfers.flat_map(|one| one.source().into_iter().chain([one.target()]));
        let keys: Vec<String> = keys.chain([SHARED_KEY.to_owned()]).collect();
        let values = read_numbers(node, &["MGET"], &keys).await?;

        let names = self.hot_keys.iter().filter_map(HotOperation::field);
        let names: Vec<String> = names.cloned().collect();
        let fields = read_numbers(node, &["HMGET", hot_keys::HASH_KEY], &names).await?;

        let violations = [
            checker::check(&self.transfers, &values),
            queues::check(&self.queues, &read_lists(node).await?),
            hot_keys::check(&self.hot_keys, &fields),
        ];
        Ok(violations.concat())
    }
}

async fn inject_faults(
    args: &RedisArgs,
    zones: &mut ThreeZoneCluster,
    rng: &mut SmallRng,
) -> Result<(), String> {
    let kills = (0..args.kills).map(|_| LeaderFault::Kill);
    let mut faults: Vec<LeaderFault> = kills
        .chain((0..args.partitions).map(|_| LeaderFault::Partition))
        .collect();
    faults.shuffle(rng);
    for fault in faults {
        sleep(Duration::from_millis(rng.random_range(FAULT_PAUSE_MS))).await;

        // The leader of shard 0 runs the contended transactions, so it gets more than its share.
        let shard = rng.random_range(0..2 * SHARDS).saturating_sub(SHARDS);
        Box::pin(inject_fault(zones, fault, shard)).await?;
    }
    sleep(Duration::from_millis(FAULT_PAUSE_MS.end)).await;
    Ok(())
}

async fn start_cluster(args: &RedisArgs, dir: &Path) -> Result<ThreeZoneCluster, String> {
    let start = ThreeZoneOptions {
        dir,
        program: args.node_bin.clone(),
        core_threads: 1,
        delays_ms: [args.delay_ms; 3],
    };
    let zones = ThreeZoneCluster::start_configured(start, |cluster| {
        cluster
            .with_injected_bug(args.bug.clone())
            .with_redis(KEYSPACE)
    })
    .await?;
    let policy = admin::Policy {
        mode: "sync".to_owned(),
        ..admin::Policy::default()
    };
    Box::pin(zones.create_keyspace(KEYSPACE, SHARDS, policy)).await?;
    Ok(zones)
}

/// Injects a fault at the leader of `shard`, waits, and then restarts the node or heals
/// the partition.
async fn inject_fault(
    zones: &mut ThreeZoneCluster,
    fault: LeaderFault,
    shard: u32,
) -> Result<(), String> {
    let (zone, node) = with_retries(async || find_leader(zones, shard).await).await?;
    match fault {
        LeaderFault::Kill => {
            zones.cluster.kill(&node.name)?;
            sleep(DOWNTIME).await;
            zones.cluster.start(&node).await?;
            with_retries(async || zones.apply_delays().await).await
        }
        LeaderFault::Partition => {
            zones.partition(zone).await?;
            sleep(PARTITION_TIME).await;
            zones.heal(zone).await?;
            zones.apply_delays().await
        }
    }
}

/// Returns the zone index and the node of the current leader of `shard`.
async fn find_leader(
    zones: &ThreeZoneCluster,
    shard: u32,
) -> Result<(usize, TopologyNode), String> {
    let leader = newest_leader(&zones.admin(), KEYSPACE, shard).await;
    let leader = leader.ok_or_else(|| format!("shard {shard} has no leader"))?;

    let mut nodes = zones.cluster.topology.nodes().into_iter().enumerate();
    nodes
        .find(|(_, node)| node.name == leader)
        .ok_or_else(|| format!("the reported leader {leader:?} is not a node of the cluster"))
}

/// Reads keys or fields with `command`, and returns the values of those that exist.
async fn read_numbers(
    node: &TopologyNode,
    command: &[&str],
    keys: &[String],
) -> Result<BTreeMap<String, i64>, String> {
    let mut values = BTreeMap::new();
    for keys in keys.chunks(READ_KEYS_MAX) {
        let words = command.iter().map(ToString::to_string);
        let command = [words.chain(keys.iter().cloned()).collect()];
        let elements = with_retries(async || {
            let mut connection = NonRetryingConnection::open(&node.redis_addr())
                .await
                .map_err(error_text)?;
            let elements = connection.call(&command).await.map_err(error_text)?;
            let is_valid = |element: &String| element == "$-1" || element.parse::<i64>().is_ok();
            if elements.len() != keys.len() || !elements.iter().all(is_valid) {
                return Err(format!("unexpected reply to a final read: {elements:?}"));
            }
            Ok(elements)
        });
        let found = keys.iter().cloned().zip(elements.await?);
        values.extend(found.filter_map(|(key, element)| Some((key, element.parse().ok()?))));
    }
    Ok(values)
}

/// Reads the lists of the job queues, in pages that are within the limits of one read.
async fn read_lists(node: &TopologyNode) -> Result<[Vec<String>; 3], String> {
    let mut lists: [Vec<String>; 3] = Default::default();
    for (key, jobs) in queues::LISTS.into_iter().zip(&mut lists) {
        while jobs.len() % READ_KEYS_MAX == 0 {
            let command = [vec![
                "LRANGE".to_owned(),
                key.to_owned(),
                jobs.len().to_string(),
                (jobs.len() + READ_KEYS_MAX - 1).to_string(),
            ]];
            let page = with_retries(async || {
                let mut connection = NonRetryingConnection::open(&node.redis_addr())
                    .await
                    .map_err(error_text)?;
                let elements = connection.call(&command).await.map_err(error_text)?;
                let is_valid = !elements.iter().any(|element| element.starts_with('-'));
                if is_valid {
                    Ok(elements)
                } else {
                    Err(format!("unexpected reply to LRANGE: {elements:?}"))
                }
            });
            let page = page.await?;
            if page.is_empty() {
                break;
            }
            jobs.extend(page);
        }
    }
    Ok(lists)
}

async fn with_retries<T>(step: impl AsyncFn() -> Result<T, String>) -> Result<T, String> {
    let deadline = Instant::now() + STEP_TIME_MAX;
    loop {
        match step().await {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(100)).await,
            result => return result,
        }
    }
}
