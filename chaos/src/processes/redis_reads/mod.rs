//! `kv-chaos redis-reads`: checks that Redis reads of several keys return only states that have existed.
//!
//! Clients in the first zone move tokens between two keys, and clients in every zone read both keys (`pairs`).
//! Values change back all the time, which a validation by value would miss. Meanwhile the keyspace is split and
//! goes through every mode. No fault is injected, so no command may fail.
#![expect(
    clippy::print_stdout,
    reason = "a command line tool reports on standard output"
)]

mod checker;
mod clients;
mod pairs;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use clap::Args;
use meridian_client::proto::admin::v1 as admin;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::experiment_runner::{ExperimentFailures, ExperimentReport, ExperimentRunner};
use super::three_zone_cluster::{ThreeZoneCluster, ThreeZoneOptions, error_text, three_delays};
use checker::{Guarantee, PairRead};
use clients::{PairClient, PairProgress};
use pairs::Pair;

const KEYSPACE: &str = "redis";
const SHARDS: u32 = 3;

/// The interval between two snapshots of the `snapshot` mode.
const MIRROR_INTERVAL_MS: u64 = 100;

/// How long one alter may take.
const ALTER_TIME_MAX: Duration = Duration::from_mins(1);

/// The modes of one round, each with its guarantee outside the first zone.
const MODES: [(&str, Guarantee); 3] = [
    ("snapshot", Guarantee::Snapshot),
    ("async", Guarantee::None),
    ("sync", Guarantee::StrictlySerializable),
];

/// The arguments of `kv-chaos redis-reads`.
#[derive(Clone, Debug, Args)]
pub struct RedisReadsArgs {
    /// Seconds between two changes of the keyspace.
    #[arg(long, default_value_t = 15)]
    pub seconds: u32,
    /// Number of times to go through the three modes, after the split.
    #[arg(long, default_value_t = 1)]
    pub rounds: u32,
    /// Number of pairs of keys. Each has a writer, and a reader in every zone.
    #[arg(long, default_value_t = 12)]
    pub pairs: usize,
    /// The one-way delays between zones 1 and 2, 2 and 3, and 1 and 3, in milliseconds.
    #[arg(long, value_delimiter = ',', default_value = "5,50,70")]
    pub delays_ms: Vec<u64>,
    /// Random seed for the form and the timing of the commands.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Turn on a bug in the nodes, which the checks should find. Needs a development build of `kv-node`.
    #[arg(long, value_parser = ["validate-by-results", "mix-mirror-snapshots"])]
    pub bug: Option<String>,
    /// Print the results as one JSON object.
    #[arg(long)]
    pub json: bool,
    /// Path of the `kv-node` binary. Default: `$KV_NODE_BIN`, or `kv-node` in this program's directory.
    #[arg(long)]
    pub node_bin: Option<PathBuf>,
}

#[derive(Debug, Default, Serialize)]
struct ReadsReport {
    moves: u64,
    strictly_serializable_reads: usize,
    snapshot_reads: usize,
    wrong: ExperimentFailures,
}

impl ExperimentReport for ReadsReport {
    fn failures(&self) -> &ExperimentFailures {
        &self.wrong
    }

    fn print_text(&self) {
        println!(
            "{} moves; {} reads checked for strict serializability, and {} on mirrors; {} violations",
            self.moves,
            self.strictly_serializable_reads,
            self.snapshot_reads,
            self.wrong.broken.len()
        );
    }
}

/// Runs the workload. The exit code is 0 without violations, 1 with violations, and 2 if the run
/// could not be completed.
pub fn main(args: &RedisReadsArgs) -> ExitCode {
    let bug = args.bug.as_ref().map(|bug| format!(" --bug {bug}"));
    let delays: Vec<String> = args.delays_ms.iter().map(u64::to_string).collect();
    let step_time = ALTER_TIME_MAX + Duration::from_secs(args.seconds.into());
    let experiment = ExperimentRunner {
        name: "redis-reads",
        command: format!(
            "kv-chaos redis-reads --seed {} --seconds {} --rounds {} --pairs {} --delays-ms {}{}",
            args.seed,
            args.seconds,
            args.rounds,
            args.pairs,
            delays.join(","),
            bug.unwrap_or_default()
        ),
        time_max: step_time.saturating_mul(args.rounds.saturating_add(1).saturating_mul(3)),
        json: args.json,
    };
    experiment.run(async |dir| Box::pin(run(args, dir)).await)
}

async fn run(args: &RedisReadsArgs, dir: &Path) -> Result<ReadsReport, String> {
    let zones = Box::pin(start_cluster(args, dir)).await?;
    let pairs: Vec<_> = (0..args.pairs).map(Pair).map(PairProgress::new).collect();
    let (mut writers, mut readers) = (JoinSet::new(), JoinSet::new());
    let mut rng = SmallRng::seed_from_u64(args.seed);
    let mut timeline = vec![(Instant::now(), Guarantee::StrictlySerializable)];
    for pair in &pairs {
        for (zone, node) in zones.cluster.topology.nodes().iter().enumerate() {
            let addr = node.redis_addr();
            if zone == 0 {
                let mut writer = PairClient::open(&addr, zone, pair, rng.random()).await?;
                writer.create_token().await?;
                writers.spawn(writer.keep_moving());
            }
            let reader = PairClient::open(&addr, zone, pair, rng.random()).await?;
            readers.spawn(reader.keep_reading());
        }
    }

    Box::pin(change_keyspace(args, &zones, &mut timeline)).await?;
    for pair in &pairs {
        pair.is_stopped.store(true, Ordering::Relaxed);
    }

    let mut report = ReadsReport::default();
    let failures = writers.join_all().await.into_iter().filter_map(Result::err);
    report.wrong.broken.extend(failures);
    for (reads, failure) in readers.join_all().await {
        report.add_reads(&reads, &timeline);
        report.wrong.broken.extend(failure);
    }
    let moves = pairs
        .iter()
        .map(|pair| pair.acknowledged.load(Ordering::SeqCst));
    report.moves = moves.sum();

    let is_tested = report.moves > 0 && report.strictly_serializable_reads > 0;
    report.wrong.check_target(is_tested, || {
        "no read was checked against a move".to_owned()
    });
    Ok(report)
}

impl ReadsReport {
    fn add_reads(&mut self, reads: &[PairRead], timeline: &checker::Timeline) {
        for read in reads {
            match read.guarantee(timeline) {
                Guarantee::StrictlySerializable => self.strictly_serializable_reads += 1,
                Guarantee::Snapshot => self.snapshot_reads += 1,
                Guarantee::None => {}
            }
            self.wrong.broken.extend(read.violation(timeline));
        }
    }
}

async fn start_cluster(args: &RedisReadsArgs, dir: &Path) -> Result<ThreeZoneCluster, String> {
    let start = ThreeZoneOptions {
        dir,
        program: args.node_bin.clone(),
        core_threads: 1,
        delays_ms: three_delays(&args.delays_ms)?,
    };
    let zones = ThreeZoneCluster::start_configured(start, |cluster| {
        cluster
            .with_injected_bug(args.bug.clone())
            .with_redis(KEYSPACE)
    })
    .await?;

    Box::pin(zones.create_keyspace(KEYSPACE, SHARDS, policy(&zones, "sync")?)).await?;
    Ok(zones)
}

fn policy(zones: &ThreeZoneCluster, mode: &str) -> Result<admin::Policy, String> {
    Ok(admin::Policy {
        mode: mode.to_owned(),
        home: if mode == "async" {
            String::new()
        } else {
            zones.name(0)?
        },
        interval_ms: if mode == "snapshot" {
            MIRROR_INTERVAL_MS
        } else {
            0
        },
        ..admin::Policy::default()
    })
}

/// Splits the keyspace and changes its mode, and records the guarantees in `timeline`.
async fn change_keyspace(
    args: &RedisReadsArgs,
    zones: &ThreeZoneCluster,
    timeline: &mut Vec<(Instant, Guarantee)>,
) -> Result<(), String> {
    let pause = Duration::from_secs(args.seconds.into());
    sleep(pause).await;
    alter(zones, None, 2 * SHARDS).await?;
    sleep(pause).await;

    let mut before = Guarantee::StrictlySerializable;
    for (mode, after) in (0..args.rounds).flat_map(|_| MODES) {
        timeline.push((Instant::now(), before.min(after)));
        alter(zones, Some(policy(zones, mode)?), 0).await?;
        timeline.push((Instant::now(), after));
        before = after;
        sleep(pause).await;
    }
    Ok(())
}

/// Changes the policy or the number of shards, and waits until every node has switched.
async fn alter(
    zones: &ThreeZoneCluster,
    policy: Option<admin::Policy>,
    shards: u32,
) -> Result<(), String> {
    let request = admin::KeyspaceAlterRequest {
        name: KEYSPACE.to_owned(),
        policy,
        shards,
        ..admin::KeyspaceAlterRequest::default()
    };
    let (admin, deadline) = (zones.admin(), Instant::now() + ALTER_TIME_MAX);
    let started = admin.any_node(|node| {
        let request = request.clone();
        async move { node.keyspace_alter(request).await }
    });
    Box::pin(started).await.map_err(error_text)?;

    let is_done = |keyspace: admin::Keyspace| {
        let has_mode = request
            .policy
            .as_ref()
            .is_none_or(|policy| policy.mode == keyspace.mode);
        keyspace.altering.is_none() && has_mode && keyspace.shards >= shards
    };
    while Instant::now() < deadline {
        let shown = admin.each_node(|node| async move {
            let request = admin::KeyspaceShowRequest {
                name: KEYSPACE.to_owned(),
            };
            node.keyspace_show(request).await
        });
        let mut shown = Box::pin(shown).await.into_iter();
        if shown.all(|(_, result)| result.is_ok_and(|shown| shown.keyspace.is_some_and(is_done))) {
            return Ok(());
        }
        sleep(Duration::from_millis(100)).await;
    }
    Err(format!("the change did not finish in time: {request:?}"))
}
