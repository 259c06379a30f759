//! `kv-chaos watch`: checks that a watcher receives every change exactly once and in order while
//! shard leaders are killed.
//!
//! The cluster has one zone of three nodes. Writers write consecutive numbers to each key, and a
//! watcher checks the numbers as they arrive. The watch is repeatedly dropped in the middle of a
//! batch and resumed. The node that leads a shard is killed and restarted `--leader-changes` times.
#![expect(
    clippy::print_stdout,
    reason = "a command line tool reports on standard output"
)]

mod sequence_checker;
mod writers;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use meridian_client::{Client, Revision, Watch, WatchQuery};
use meridian_cluster::topology::{ClusterShape, TopologyNode};
use meridian_cluster::{Cluster, ClusterConfig};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::harness::{ClientThreads, report_error, report_violations, run_in_temp_dir};
use super::shard_leaders::newest_leader;
use sequence_checker::SequenceChecker;
use writers::{FinalKeyState, WriterProgress};

const SHAPE: ClusterShape = ClusterShape {
    zones: 1,
    nodes_per_zone: 3,
};
/// The timeout of a writer's operation, including retries. It is long enough for a leader change.
const WRITE_TIME_MAX: Duration = Duration::from_secs(15);
const CALL_TIME_MAX: Duration = Duration::from_secs(5);
/// The maximum time to wait for a shard to elect a new leader.
const LEADER_TIME_MAX: Duration = Duration::from_secs(30);
/// The maximum time to wait for the next batch of watch events.
const STALL_TIME_MAX: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const PREFIX: &str = "watched-";

/// Shows a million changes to a watcher through changes of leaders, and checks their exact sequence.
#[derive(Clone, Debug, Args)]
pub struct WatchArgs {
    /// Number of acknowledged writes to make.
    #[arg(long, default_value_t = 1_000_000)]
    changes: u64,
    /// Number of times to kill a shard leader.
    #[arg(long, default_value_t = 20)]
    leader_changes: u64,
    /// Number of times to close the watch in the middle of a batch and resume it from its last revision.
    #[arg(long, default_value_t = 40)]
    drops: u64,
    /// Number of writers, each with one write in flight.
    #[arg(long, default_value_t = 128)]
    writers: u32,
    /// Number of core threads per node.
    #[arg(long, default_value_t = 1)]
    core_threads: u32,
    /// Path of the `kv-node` binary. Default: `$KV_NODE_BIN`, or `kv-node` in this program's directory.
    #[arg(long)]
    node_bin: Option<PathBuf>,
}

/// Runs the watch experiment. The exit code is 0 if the watcher received every change exactly once
/// and in order, 1 if it did not, and 2 if the experiment could not be run.
pub fn main(args: &WatchArgs) -> ExitCode {
    match run_in_temp_dir("watch", ClientThreads::Workers(2), async |dir| {
        run_in_dir(args, dir).await
    }) {
        Ok(violations) => report_violations(
            &violations,
            "the watch delivered every acknowledged write exactly once and in order",
        ),
        Err(message) => report_error(&message),
    }
}

async fn run_in_dir(args: &WatchArgs, dir: &Path) -> Result<Vec<String>, String> {
    let config = ClusterConfig::new(SHAPE, args.node_bin.clone(), dir, args.core_threads);
    let mut cluster = Cluster::launch(&config).await?;
    let zone = cluster.first_zone();
    let client = cluster.client(&zone, WRITE_TIME_MAX).await;
    let client = client.map_err(|error| error.to_string())?;
    let start = Instant::now();
    let (results_sender, key_results) = watch::channel(None);
    let watcher = CheckingWatcher::start(client.clone(), args, key_results).await?;
    let watching = tokio::spawn(watcher.run());
    let progress = WriterProgress::new(args.changes);
    let writers = start_writers(args.writers, &client, &progress);
    let changes = change_leaders(&mut cluster, args, &progress).await?;
    let written = join_writers(writers).await?;
    println!(
        "{} writes acknowledged in {:.0} s, with {changes} leader changes",
        progress.acknowledged(),
        start.elapsed().as_secs_f64()
    );
    results_sender.send_replace(Some(written));
    let (violations, summary) = watching.await.map_err(|error| error.to_string())?;
    println!("{summary} after {:.0} s", start.elapsed().as_secs_f64());
    Ok(violations)
}

fn start_writers(
    count: u32,
    client: &Client,
    progress: &Arc<WriterProgress>,
) -> Vec<JoinHandle<Vec<FinalKeyState>>> {
    let writer = |number: u32| {
        let write = writers::run_writer(number.to_string(), client.clone(), Arc::clone(progress));
        tokio::spawn(write)
    };
    (1..=count).map(writer).collect()
}

async fn join_writers(
    writers: Vec<JoinHandle<Vec<FinalKeyState>>>,
) -> Result<Vec<FinalKeyState>, String> {
    let mut written = Vec::new();
    for writer in writers {
        written.extend(writer.await.map_err(|error| error.to_string())?);
    }
    Ok(written)
}

/// Kills a shard leader at evenly spaced points of the workload, and waits each time until another
/// node leads the shard. Returns the number of leader changes.
async fn change_leaders(
    cluster: &mut Cluster,
    args: &WatchArgs,
    progress: &WriterProgress,
) -> Result<u64, String> {
    let nodes = cluster.topology.nodes();
    let zone = nodes
        .first()
        .map(|node| node.zone.clone())
        .unwrap_or_default();
    for number in 1..=args.leader_changes {
        let due = args.changes.saturating_mul(number) / (args.leader_changes + 1);
        while progress.acknowledged() < due {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // Look up the leader with a new client, because the writers' client has its own cached view
        // of the leaders.
        let client = cluster.client(&zone, CALL_TIME_MAX).await;
        let client = client.map_err(|error| error.to_string())?;
        let shard = u32::try_from(number % 4).unwrap_or(0);
        let leader = wait_for_leader(&client, shard, None).await?;
        let Some(node) = nodes.iter().find(|node| node.name == leader) else {
            return Err(format!(
                "the reported leader {leader} is not a node of the cluster"
            ));
        };
        let next = restart_leader(cluster, &client, shard, node).await?;
        println!(
            "leader change {number} after {} writes: shard {shard} moved from {leader} to {next}",
            progress.acknowledged()
        );
    }
    Ok(args.leader_changes)
}

async fn restart_leader(
    cluster: &mut Cluster,
    client: &Client,
    shard: u32,
    node: &TopologyNode,
) -> Result<String, String> {
    cluster.kill(&node.name)?;
    let next = wait_for_leader(client, shard, Some(&node.name)).await?;
    cluster.start(node).await?;
    Ok(next)
}

/// Waits until `shard` has a leader other than `former`, and returns the leader's name.
async fn wait_for_leader(
    client: &Client,
    shard: u32,
    former: Option<&str>,
) -> Result<String, String> {
    let deadline = Instant::now() + LEADER_TIME_MAX;
    while Instant::now() < deadline {
        let newest = newest_leader(&client.admin(), meridian_client::DEFAULT_KEYSPACE, shard).await;
        if let Some(leader) = newest.filter(|leader| Some(leader.as_str()) != former) {
            return Ok(leader);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(format!(
        "timed out waiting for shard {shard} to elect a leader"
    ))
}

/// A client that watches the writers' keys and checks the sequence of changes.
struct CheckingWatcher {
    client: Client,
    watch: Watch,
    sequence: SequenceChecker,
    /// Receives each key's last acknowledged value, after all writers have finished.
    key_results: watch::Receiver<Option<Vec<FinalKeyState>>>,
    /// The watch is dropped and resumed each time this many changes have been received.
    drop_every: u64,
    drops: u64,
    /// The name of the node that served the last batch of watch events.
    served_by: String,
    node_switches: u64,
}

impl CheckingWatcher {
    /// Starts the watch, and waits until it is established.
    async fn start(
        client: Client,
        args: &WatchArgs,
        key_results: watch::Receiver<Option<Vec<FinalKeyState>>>,
    ) -> Result<Self, String> {
        let mut watch = client.watch(WatchQuery::prefix(PREFIX));
        let first = watch.next_batch().await;
        let first = first.map_err(|error| error.to_string())?;
        Ok(Self {
            client,
            watch,
            sequence: SequenceChecker::default(),
            key_results,
            drop_every: (args.changes / args.drops.saturating_add(1)).max(1),
            drops: 0,
            served_by: first.served_by.node,
            node_switches: 0,
        })
    }

    /// Watches until all acknowledged writes have been received or a violation occurs. Returns the
    /// violations and a one-line summary.
    async fn run(mut self) -> (Vec<String>, String) {
        let mut violations = Vec::new();
        while violations.is_empty() && !self.is_done() {
            if let Err(finding) = self.step().await {
                violations.push(finding);
            }
        }
        violations.extend(self.sequence.find_missing());
        violations.extend(self.sequence.find_unwritten());
        let (acknowledged, unknown) = self.sequence.write_counts();
        let summary = format!(
            "the watch delivered {} changes for {acknowledged} acknowledged writes and {unknown} with unknown outcome; it \
             was restarted {} times and switched nodes {} times",
            self.sequence.changes_seen(),
            self.drops,
            self.node_switches
        );
        (violations, summary)
    }

    fn is_done(&mut self) -> bool {
        if self.key_results.has_changed().unwrap_or(true)
            && let Some(written) = self.key_results.borrow_and_update().as_ref()
        {
            for (key, acknowledged, unknown) in written {
                self.sequence
                    .record_key_result(key, *acknowledged, *unknown);
            }
        }
        let all_written = self.key_results.borrow().is_some();
        all_written && self.sequence.find_missing().is_empty()
    }

    async fn step(&mut self) -> Result<(), String> {
        let batch = tokio::select! {
            batch = self.watch.next_batch() => batch.map_err(|error| format!("the watch failed: {error}"))?,
            // All writers have finished. Return, so that the caller checks whether all their writes
            // have been received.
            Ok(()) = self.key_results.changed() => {
                self.key_results.mark_changed();
                return Ok(());
            }
            () = tokio::time::sleep(STALL_TIME_MAX) => return Err("timed out waiting for the next watch event".to_owned()),
        };
        if batch.served_by.node != self.served_by {
            self.served_by = batch.served_by.node;
            self.node_switches += 1;
        }
        for event in batch.events {
            let key = String::from_utf8_lossy(&event.key);
            let value = event.value.unwrap_or_default();
            let number = String::from_utf8_lossy(&value).parse::<u64>();
            let number = number
                .map_err(|error| format!("{key}: value {value:?} is not a number: {error}"))?;
            self.sequence.record_change(&key, number)?;
            if self.sequence.changes_seen().is_multiple_of(self.drop_every) {
                self.resume_after(event.revision);
                return Ok(());
            }
        }
        Ok(())
    }

    /// Replaces the watch with a new one that starts after `revision`. The rest of the current
    /// batch is discarded, so the new watch must deliver it again.
    fn resume_after(&mut self, revision: Revision) {
        self.drops += 1;
        let query = WatchQuery::prefix(PREFIX).after(revision);
        self.watch = self.client.watch(query);
    }
}
