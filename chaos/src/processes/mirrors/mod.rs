//! `kv-chaos mirrors`: repeatedly kills a mirror while it receives a new snapshot, and checks that
//! it never returns a mixture of two snapshots.
//!
//! The cluster has three zones of one node each, with network delays. The keyspace has its home in
//! zone 1, and its snapshot interval is so short that a transfer is almost always in progress. The
//! node of zone 2 is killed with SIGKILL at a random time after the home zone reports that this
//! mirror is receiving, and is then restarted. Both mirrors are scanned completely in a loop,
//! whenever their nodes respond.
//!
//! Two kinds of writers make a mixture of snapshots detectable:
//! * A *chain* writer writes one number to each of its keys in order, one key at a time, and then
//!   continues with the next number.
//! * A *batch* writer runs transactions that write the same number to one key in every shard.
//!
//! It is also a violation if a mirror returns different contents for the same generation, returns
//! an older generation than before, or does not eventually return the final data of the home zone.
//!
//! `writers` and `readers` generate the load, and `consistency` defines which contents are valid at
//! a single point in time.

mod consistency;
mod readers;
mod report;
mod writers;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use meridian_client::proto::admin::v1 as admin;
use meridian_cluster::node_process::log_tail;
use meridian_cluster::topology::TopologyNode;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::experiment_runner::ExperimentRunner;
use super::three_zone_cluster::{ThreeZoneCluster, ThreeZoneOptions, error_text, three_delays};
use readers::MirrorReaders;
use report::MirrorsReport;
use writers::{HomeZoneWriters, WriteSummary};

const KEYSPACE: &str = "mirrored";
const HOME: usize = 0;
/// The index of the zone whose mirror is killed.
const KILLED_ZONE: usize = 1;
/// The maximum time for which a killed node stays down, in milliseconds.
const DOWN_MS_MAX: u64 = 300;
/// The maximum random delay before a mirror's node is killed, in milliseconds. It starts when the
/// home zone reports that the mirror is receiving a snapshot.
const KILL_DELAY_MS_MAX: u64 = 80;
/// The interval between two status requests to the home zone.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The maximum time to wait for a mirror to start receiving a new snapshot. After that, it is
/// considered stuck. `CATCH_UP_TIMEOUT` is the corresponding limit for returning the final writes.
const TRANSFER_START_TIMEOUT: Duration = Duration::from_secs(30);
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(1);
/// The time limit for one kill and restart.
const KILL_TIME_MAX: Duration = Duration::from_secs(20);

/// Kills a mirror while it receives, and reads whether it ever shows a mixed cut.
#[derive(Clone, Debug, Args)]
pub struct MirrorsArgs {
    /// Random seed for the timing of the kills.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Number of times to kill the mirror's node.
    #[arg(long, default_value_t = 50)]
    pub kills: u32,
    /// Three one-way network delays in milliseconds: between zones 1 and 2, zones 2 and 3, and zones 1 and 3.
    #[arg(long, value_delimiter = ',', default_values_t = [30, 50, 70])]
    pub delays_ms: Vec<u64>,
    /// Interval between snapshots, in milliseconds.
    #[arg(long, default_value_t = 200)]
    pub interval_ms: u64,
    /// Number of shards in the keyspace.
    #[arg(long, default_value_t = 8)]
    pub shards: u32,
    /// Number of chain writers. Each updates its own keys in a fixed order, so that an inconsistent snapshot can be detected.
    #[arg(long, default_value_t = 4)]
    pub chains: usize,
    /// Number of keys per chain writer.
    #[arg(long, default_value_t = 48)]
    pub keys: usize,
    /// Number of batch writers. Each runs transactions that write the same value to one key in every shard.
    #[arg(long, default_value_t = 2)]
    pub batches: usize,
    /// Size of each value, in bytes.
    #[arg(long, default_value_t = 60_000)]
    pub value_bytes: usize,
    /// Number of core threads per node.
    #[arg(long, default_value_t = 2)]
    pub core_threads: u32,
    /// Print the results as one JSON object.
    #[arg(long)]
    pub json: bool,
    /// Path of the `kv-node` binary. Default: `$KV_NODE_BIN`, or `kv-node` in this program's directory.
    #[arg(long)]
    pub node_bin: Option<PathBuf>,
}

impl MirrorsArgs {
    fn command_line(&self) -> String {
        let Self {
            seed,
            kills,
            delays_ms,
            interval_ms,
            shards,
            chains,
            keys,
            batches,
            value_bytes,
            core_threads,
            json: _,
            node_bin: _,
        } = self;
        let delays: Vec<String> = delays_ms.iter().map(u64::to_string).collect();
        format!(
            "kv-chaos mirrors --seed {seed} --kills {kills} --delays-ms {} --interval-ms {interval_ms} --shards {shards} \
             --chains {chains} --keys {keys} --batches {batches} --value-bytes {value_bytes} --core-threads {core_threads}",
            delays.join(",")
        )
    }
}

/// Runs the mirror experiment. The exit code is 0 if every read returned a consistent snapshot, 1
/// if a guarantee was violated, and 2 if the experiment could not be run.
pub fn main(args: &MirrorsArgs) -> ExitCode {
    let experiment = ExperimentRunner {
        name: "mirrors",
        command: args.command_line(),
        time_max: Duration::from_mins(4) + KILL_TIME_MAX * args.kills,
        json: args.json,
    };
    experiment.run(async |dir| Box::pin(measure(args, dir)).await)
}

async fn measure(args: &MirrorsArgs, dir: &Path) -> Result<MirrorsReport, String> {
    let zones = ThreeZoneCluster::start(ThreeZoneOptions {
        dir,
        program: args.node_bin.clone(),
        core_threads: args.core_threads,
        delays_ms: three_delays(&args.delays_ms)?,
    });
    let mut zones = zones.await?;
    let policy = admin::Policy {
        mode: "snapshot".to_owned(),
        home: zones.name(HOME)?,
        interval_ms: args.interval_ms,
        ..admin::Policy::default()
    };
    let shards = usize::try_from(args.shards.max(1)).map_err(error_text)?;
    Box::pin(zones.create_keyspace(KEYSPACE, args.shards.max(1), policy)).await?;
    let clients = zones.clients(KEYSPACE).await?;
    let writers = HomeZoneWriters::start(
        args,
        clients
            .get(HOME)
            .ok_or("internal error: there is no client for the zone that accepts writes")?,
    );
    let sizes = (args.keys.max(1), shards);
    let readers = MirrorReaders::start(&zones.names, &clients, (HOME, sizes));
    let start = Instant::now();
    let kills = kill_and_restart(args, &mut zones, &readers).await;
    let written = writers.finish().await?;
    let kills = kills?;
    let stuck = wait_for_final_writes(&zones, &readers, &written)
        .await
        .err();
    let reader_stats = readers.finish().await?;
    let mut report = MirrorsReport::new(kills, start.elapsed(), &written, reader_stats);
    report.wrong.broken.extend(stuck);
    report.wrong.broken.extend(find_panics(&zones));
    Ok(report)
}

/// The number of times that the mirror's node was killed, and how many of those kills happened
/// while the home zone reported that the mirror was receiving a snapshot.
#[derive(Clone, Copy, Debug, Default)]
struct KillCounts {
    total: u32,
    while_receiving: u32,
}

async fn kill_and_restart(
    args: &MirrorsArgs,
    zones: &mut ThreeZoneCluster,
    readers: &MirrorReaders,
) -> Result<KillCounts, String> {
    let name = zones.name(KILLED_ZONE)?;
    let nodes = zones.cluster.topology.nodes();
    let node = nodes.into_iter().find(|node| node.zone == name);
    let node = node.ok_or("cannot kill a node of the read-only mirror: its zone has no nodes")?;
    let mut rng = SmallRng::seed_from_u64(args.seed);
    let mut kills = KillCounts::default();
    for _ in 0..args.kills {
        wait_for_new_generation(readers, &name).await?;
        wait_for_transfer(zones, &name).await?;
        sleep_random(&mut rng, KILL_DELAY_MS_MAX).await;
        let receiving = is_receiving(zones, &name).await;
        kill(zones, &node)?;
        kills.total += 1;
        kills.while_receiving += u32::from(receiving);
        sleep_random(&mut rng, DOWN_MS_MAX).await;
        zones.cluster.start(&node).await?;
        reapply_delays(zones).await?;
    }
    Ok(kills)
}

/// Applies the network delays again after a restart, because a node loses them when it is killed.
/// The call is retried, because at first it may still use the killed node's old address.
async fn reapply_delays(zones: &ThreeZoneCluster) -> Result<(), String> {
    let deadline = Instant::now() + KILL_TIME_MAX;
    loop {
        match zones.apply_delays().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

fn kill(zones: &mut ThreeZoneCluster, node: &TopologyNode) -> Result<(), String> {
    let killed = zones.cluster.kill(&node.name);
    killed.map_err(|error| format!("{error}\n{}", log_tail(&zones.cluster.log_path(&node.name))))
}

async fn sleep_random(rng: &mut SmallRng, max_ms: u64) {
    tokio::time::sleep(Duration::from_millis(rng.random_range(0..=max_ms))).await;
}

/// Returns the status of the mirror in `zone`, as reported by the home zone.
async fn mirror_status(zones: &ThreeZoneCluster, zone: &str) -> Option<admin::ZoneMirror> {
    let request = admin::MirrorRequest {
        keyspace: KEYSPACE.to_owned(),
        now: false,
    };
    let admin = zones.admin();
    let response = admin.any_node(|node| {
        let request = request.clone();
        async move { node.mirror(request).await }
    });
    let mirrors = response.await.ok()?.zones;
    mirrors.into_iter().find(|mirror| mirror.zone == zone)
}

async fn is_receiving(zones: &ThreeZoneCluster, zone: &str) -> bool {
    let status = mirror_status(zones, zone).await;
    status.is_some_and(|mirror| mirror.receiving)
}

/// Waits until the reader of `zone` has checked another snapshot. A client takes a while to reconnect
/// to a restarted node, and the next kill could otherwise come before it has read anything.
async fn wait_for_new_generation(readers: &MirrorReaders, zone: &str) -> Result<(), String> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    let before = readers.generations_read(zone);
    while readers.generations_read(zone) == before {
        if Instant::now() >= deadline {
            return Err(format!(
                "timed out waiting for the mirror in {zone} to serve a new snapshot"
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Waits until the mirror in `zone` has switched to a newer snapshot than it had at the start of
/// this call, and is receiving another one.
async fn wait_for_transfer(zones: &ThreeZoneCluster, zone: &str) -> Result<(), String> {
    let deadline = Instant::now() + TRANSFER_START_TIMEOUT;
    let mut first = None;
    loop {
        if let Some(mirror) = mirror_status(zones, zone)
            .await
            .filter(|mirror| mirror.heard)
        {
            let first = *first.get_or_insert(mirror.generation);
            if mirror.generation > first && mirror.receiving {
                return Ok(());
            }
        }
        if Instant::now() >= deadline {
            return Err(format!(
                "timed out waiting for a snapshot transfer to {zone} to start"
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Requests an immediate snapshot, and waits until every mirror returns the final writes.
async fn wait_for_final_writes(
    zones: &ThreeZoneCluster,
    readers: &MirrorReaders,
    written: &WriteSummary,
) -> Result<(), String> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    let request = admin::MirrorRequest {
        keyspace: KEYSPACE.to_owned(),
        now: true,
    };
    let admin = zones.admin();
    let response = admin.any_node(|node| {
        let request = request.clone();
        async move { node.mirror(request).await }
    });
    response.await.map_err(error_text)?;
    while !readers.have_all_read(&written.last) {
        if Instant::now() >= deadline {
            return Err(
                "timed out waiting for the read-only mirrors to serve the final writes".to_owned(),
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns a message for each line in the node logs that reports a panic.
fn find_panics(zones: &ThreeZoneCluster) -> Vec<String> {
    let mut panics = Vec::new();
    for node in zones.cluster.topology.nodes() {
        let log = std::fs::read_to_string(zones.cluster.log_path(&node.name)).unwrap_or_default();
        let lines = log.lines().filter(|line| line.contains("panicked at"));
        panics.extend(lines.map(|line| format!("node {} panicked: {line}", node.name)));
    }
    panics
}
