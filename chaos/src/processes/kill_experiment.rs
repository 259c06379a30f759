//! The entry point of `kv-chaos local`: starts the cluster and the writers, kills and restarts
//! nodes, lets the cluster settle and converge, and checks the data.
#![expect(
    clippy::print_stdout,
    reason = "a command line tool reports on standard output"
)]

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use meridian_client::DEFAULT_KEYSPACE;
use meridian_cluster::topology::TopologyNode;
use meridian_cluster::{Cluster, ClusterConfig};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinHandle;

use super::acked_writes::{WriteAttempt, WriteLedger};
use super::convergence_checks::{check_zone, wait_for_convergence};
use super::harness::{ClientThreads, Harness, report_error, report_violations};
use super::kill_experiment_args::KillExperimentArgs;
use super::lossy_fs::disk::LostChanges;
use super::lossy_fs::{LossyDisk, unavailable_reason};
use super::recording_writer::RecordingWriter;

/// The timeout of a writer's operation.
const WRITE_TIME_MAX: Duration = Duration::from_secs(3);
/// The timeout of the calls that the final checks make.
const CALL_TIME_MAX: Duration = Duration::from_secs(30);
/// The maximum time for which a killed node stays down, in milliseconds.
const DOWN_MS_MAX: u64 = 1500;
/// Runs the experiment. The exit code is 0 if all guarantees held, 1 if one was violated, and 2 if
/// the experiment could not be run.
pub fn main(args: &KillExperimentArgs) -> ExitCode {
    if args.lossy
        && let Some(message) = unavailable_reason()
    {
        println!(
            "SKIPPED: --lossy needs a FUSE file system, which cannot be mounted here: {message}"
        );
        return ExitCode::from(2);
    }

    println!("seed {}", args.seed);
    let violations = match run_experiment(args) {
        Ok(violations) => violations,
        Err(message) => return report_error(&message),
    };

    let code = report_violations(&violations, "no acknowledged write was lost");
    println!("{}", args.command_line());
    code
}

/// The state of one run of `kv-chaos local`: the cluster and, with `--lossy`, the nodes' disks,
/// which lose unsynced data in a kill.
struct KillExperiment<'a> {
    args: &'a KillExperimentArgs,
    rng: SmallRng,
    cluster: Cluster,
    disks: BTreeMap<String, LossyDisk>,
    lost: LostChanges,
}

/// Runs the experiment and returns the violations, or `Err` if the experiment could not be run.
fn run_experiment(args: &KillExperimentArgs) -> Result<Vec<String>, String> {
    let harness = Harness::new("local", ClientThreads::Workers(1))?;
    let outcome = harness.run(async |dir| run_in_dir(args, dir).await);

    if let Some(keep) = &args.keep {
        keep_logs(harness.dir(), keep).map_err(|error| {
            format!("cannot copy the node logs to the --keep directory: {error}")
        })?;
    }
    outcome
}

async fn run_in_dir(args: &KillExperimentArgs, dir: &Path) -> Result<Vec<String>, String> {
    let mut run = KillExperiment::start(args, dir).await?;
    let start = Instant::now();
    let stop = Arc::new(AtomicBool::new(false));
    let writers = run.start_writers(&stop).await?;
    let fault_result = run.kill_and_restart().await;
    stop.store(true, Ordering::Relaxed);
    let mut ledger = WriteLedger::default();
    for writer in writers {
        for attempt in writer.await.map_err(|error| error.to_string())? {
            ledger.record(attempt);
        }
    }
    let totals = ledger.totals();
    println!(
        "{} kills in {:.0} s; writes: {} acknowledged, {} with unknown outcome, {} rejected, on {} keys",
        args.kills,
        start.elapsed().as_secs_f64(),
        totals.acknowledged,
        totals.unknown,
        totals.rejected,
        ledger.keys().count()
    );
    if args.lossy {
        println!(
            "changes discarded because they were not fsynced when a node was killed: {} file writes, {} directory changes",
            run.lost.writes, run.lost.entries
        );
    }
    if let Err(finding) = fault_result {
        return Ok(vec![finding]);
    }
    run.check_final_state(&ledger).await
}

impl<'a> KillExperiment<'a> {
    async fn start(args: &'a KillExperimentArgs, dir: &Path) -> Result<Self, String> {
        let cluster = Cluster::create(&ClusterConfig::new(
            args.cluster,
            args.node_bin.clone(),
            dir,
            args.core_threads,
        ))?;
        let mut disks = BTreeMap::new();
        if args.lossy {
            for node in cluster.topology.nodes() {
                let disk = LossyDisk::mount(&cluster.data_dir(&node.name));
                let disk = disk
                    .map_err(|error| format!("cannot mount a disk for {}: {error}", node.name))?;
                disks.insert(node.name, disk);
            }
        }
        let rng = SmallRng::seed_from_u64(args.seed);
        let mut run = Self {
            args,
            rng,
            cluster,
            disks,
            lost: LostChanges::default(),
        };
        run.cluster.start_all().await?;
        run.ignore_fsync_if_requested();
        Ok(run)
    }

    /// Makes the disks ignore fsync if the flag `--deaf` is set, to verify that the experiment
    /// detects lost writes. Call this only when the nodes are ready, so that the data that a node
    /// wrote during startup survives the next crash.
    fn ignore_fsync_if_requested(&self) {
        if self.args.deaf {
            self.disks.values().for_each(LossyDisk::ignore_fsync);
        }
    }

    async fn start_writers(
        &self,
        stop: &Arc<AtomicBool>,
    ) -> Result<Vec<JoinHandle<Vec<WriteAttempt>>>, String> {
        let mut writers = Vec::new();
        for zone in self.cluster.topology.zones() {
            let client = self
                .cluster
                .client(&zone, WRITE_TIME_MAX)
                .await
                .map_err(|error| error.to_string())?;
            for number in 1..=self.args.writers {
                let writer = RecordingWriter::new(
                    format!("{zone}.{number}"),
                    client.clone(),
                    Arc::clone(stop),
                );
                writers.push(tokio::spawn(writer.run()));
            }
        }
        Ok(writers)
    }

    /// Kills and restarts random nodes. Returns `Err`, which counts as a violated guarantee, if a
    /// node exited unexpectedly or failed to restart.
    async fn kill_and_restart(&mut self) -> Result<(), String> {
        for number in 1..=self.args.kills {
            self.pause().await;

            let killed_at = Instant::now();
            let lose_power = |node: &TopologyNode, rng: &mut SmallRng| {
                let Some(disk) = self.disks.get_mut(&node.name) else {
                    return Ok(());
                };
                let lost = disk.lose_power(rng).map_err(|error| {
                    format!("cannot remount the disk of {}: {error}", node.name)
                })?;
                self.lost.writes += lost.writes;
                self.lost.entries += lost.entries;
                Ok(())
            };
            let node = self
                .cluster
                .kill_and_restart(&mut self.rng, 0..=DOWN_MS_MAX, lose_power)
                .await?;
            self.ignore_fsync_if_requested();

            println!(
                "kill {number}: {} in {}, ready again after {} ms",
                node.name,
                node.zone,
                killed_at.elapsed().as_millis()
            );
        }
        self.pause().await;
        Ok(())
    }

    async fn pause(&mut self) {
        let pause_ms = self
            .rng
            .random_range(self.args.every_ms / 2..=self.args.every_ms);
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }

    /// Waits until the zones have converged, checks every zone against the writes recorded in
    /// `ledger`, and searches the node logs for panics. Returns the violations.
    async fn check_final_state(&self, ledger: &WriteLedger) -> Result<Vec<String>, String> {
        let mut violations = Vec::new();
        let zones = self.cluster.topology.zones();
        let mut clients = Vec::new();
        for zone in &zones {
            clients.push(
                self.cluster
                    .client(zone, CALL_TIME_MAX)
                    .await
                    .map_err(|error| error.to_string())?,
            );
        }
        if let Some(client) = clients.first() {
            let start = Instant::now();
            match wait_for_convergence(&client.admin(), DEFAULT_KEYSPACE).await {
                Ok(keys) => println!(
                    "converged after {:.1} s, {keys} keys in every zone",
                    start.elapsed().as_secs_f64()
                ),
                Err(finding) => violations.push(finding),
            }
        }
        for (zone, client) in zones.iter().zip(&clients) {
            violations.extend(check_zone(zone, client, ledger).await?);
        }
        for node in self.cluster.topology.nodes() {
            let log =
                std::fs::read_to_string(self.cluster.log_path(&node.name)).unwrap_or_default();
            let panics = log.lines().filter(|line| line.contains("panicked at"));
            violations.extend(panics.map(|line| format!("node {} panicked: {line}", node.name)));
        }
        Ok(violations)
    }
}

fn keep_logs(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let path = entry?.path();
        let is_log = path.extension().is_some_and(|extension| extension == "log");
        if let Some(name) = path.file_name().filter(|_| is_log) {
            std::fs::copy(&path, to.join(name))?;
        }
    }
    Ok(())
}
