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
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinHandle;

use super::args::LocalArgs;
use super::cluster::{Cluster, Setting};
use super::converge::{check_zone, converged};
use super::ends::Ends;
use super::ledger::{Attempt, Ledger};
use super::lossy::{LossyDisk, disk::Lost, unavailable};
use super::plan::Node;
use super::process::last_lines;
use super::workload::Writer;

/// The timeout of a writer's operation.
const WRITE_TIME_MAX: Duration = Duration::from_secs(3);
/// The timeout of the calls that the final checks make.
const CALL_TIME_MAX: Duration = Duration::from_secs(30);
/// The maximum time for which a killed node stays down, in milliseconds.
const DOWN_MS_MAX: u64 = 1500;
/// The maximum number of violations that are printed.
const SHOWN_MAX: usize = 20;

/// Runs the experiment. The exit code is 0 if all guarantees held, 1 if one was violated, and 2 if
/// the experiment could not be run.
pub fn main(args: &LocalArgs) -> ExitCode {
    if args.lossy
        && let Some(why) = unavailable()
    {
        println!("SKIPPED: --lossy needs a FUSE file system, which cannot be mounted here: {why}");
        return ExitCode::from(2);
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => return cannot(&error.to_string()),
    };
    println!("seed {}", args.seed);
    match runtime.block_on(experiment(args)) {
        Ok(wrong) if wrong.is_empty() => {
            println!("no acknowledged write was lost");
            println!("{}", args.line());
            ExitCode::SUCCESS
        }
        Ok(wrong) => {
            println!("VIOLATION: {} checks failed", wrong.len());
            wrong
                .iter()
                .take(SHOWN_MAX)
                .for_each(|finding| println!("  {finding}"));
            println!("{}", args.line());
            ExitCode::FAILURE
        }
        Err(why) => cannot(&why),
    }
}

fn cannot(why: &str) -> ExitCode {
    println!("error: {why}");
    ExitCode::from(2)
}

/// The state of one run: the cluster and, with `--lossy`, the disks of its nodes.
struct World<'a> {
    args: &'a LocalArgs,
    rng: SmallRng,
    cluster: Cluster,
    disks: BTreeMap<String, LossyDisk>,
    lost: Lost,
}

/// Runs the experiment and returns the violations, or `Err` if the experiment could not be run.
async fn experiment(args: &LocalArgs) -> Result<Vec<String>, String> {
    let folder = tempfile::Builder::new()
        .prefix("kv-chaos-local-")
        .tempdir()
        .map_err(|error| error.to_string())?;
    // Handle signals, so that an interrupted experiment leaves no process and no mount behind.
    let mut ends = Ends::new().map_err(|error| error.to_string())?;
    let outcome = tokio::select! {
        outcome = experiment_in(args, folder.path()) => outcome,
        () = ends.any() => Err("interrupted".to_owned()),
    };
    if let Some(keep) = &args.keep {
        keep_logs(folder.path(), keep).map_err(|error| {
            format!("cannot copy the node logs to the --keep directory: {error}")
        })?;
    }
    outcome
}

async fn experiment_in(args: &LocalArgs, folder: &Path) -> Result<Vec<String>, String> {
    let mut world = World::start(args, folder).await?;
    let begun = Instant::now();
    let stop = Arc::new(AtomicBool::new(false));
    let writers = world.start_writers(&stop).await?;
    let disturbed = world.disturb().await;
    stop.store(true, Ordering::Relaxed);
    let mut ledger = Ledger::default();
    for writer in writers {
        for attempt in writer.await.map_err(|error| error.to_string())? {
            ledger.note(attempt);
        }
    }
    let totals = ledger.totals();
    println!(
        "{} kills in {:.0} s; writes: {} acknowledged, {} with unknown outcome, {} rejected, on {} keys",
        args.kills,
        begun.elapsed().as_secs_f64(),
        totals.acknowledged,
        totals.unknown,
        totals.refused,
        ledger.keys().count()
    );
    if args.lossy {
        println!(
            "changes discarded because they were not fsynced when a node was killed: {} file writes, {} directory changes",
            world.lost.writes, world.lost.entries
        );
    }
    if let Err(finding) = disturbed {
        return Ok(vec![finding]);
    }
    world.judge(&ledger).await
}

impl<'a> World<'a> {
    async fn start(args: &'a LocalArgs, folder: &Path) -> Result<Self, String> {
        let cluster = Cluster::create(&Setting {
            shape: args.cluster,
            program: args.node_bin.clone(),
            folder: folder.to_owned(),
            core_threads: args.core_threads,
            first_subnet: std::process::id().to_le_bytes()[0],
        })?;
        let mut disks = BTreeMap::new();
        if args.lossy {
            for node in cluster.plan.nodes() {
                let disk = LossyDisk::mount(&cluster.data(&node.name));
                let disk = disk
                    .map_err(|error| format!("cannot mount a disk for {}: {error}", node.name))?;
                disks.insert(node.name, disk);
            }
        }
        let rng = SmallRng::seed_from_u64(args.seed);
        let mut world = Self {
            args,
            rng,
            cluster,
            disks,
            lost: Lost::default(),
        };
        world.cluster.start_all().await?;
        world.deafen();
        Ok(world)
    }

    /// Makes the disks ignore fsync if `--deaf` is set. Call this only when the nodes are ready, so
    /// that the data that a node wrote during startup survives the next crash.
    fn deafen(&self) {
        if self.args.deaf {
            self.disks.values().for_each(LossyDisk::deafen);
        }
    }

    async fn start_writers(
        &self,
        stop: &Arc<AtomicBool>,
    ) -> Result<Vec<JoinHandle<Vec<Attempt>>>, String> {
        let mut writers = Vec::new();
        for zone in self.cluster.plan.zones() {
            let client = self
                .cluster
                .client(&zone, WRITE_TIME_MAX)
                .await
                .map_err(|error| error.to_string())?;
            for number in 1..=self.args.writers {
                let writer =
                    Writer::new(format!("{zone}.{number}"), client.clone(), Arc::clone(stop));
                writers.push(tokio::spawn(writer.run()));
            }
        }
        Ok(writers)
    }

    /// Kills and restarts random nodes. `Err` is a violation: a node exited unexpectedly or failed
    /// to restart.
    async fn disturb(&mut self) -> Result<(), String> {
        let nodes = self.cluster.plan.nodes();
        for number in 1..=self.args.kills {
            self.rest(self.args.every_ms / 2, self.args.every_ms).await;
            let ended = self.cluster.ended();
            if let Some(name) = ended.first() {
                return Err(format!(
                    "node {name} exited unexpectedly\n{}",
                    last_lines(&self.cluster.log(name))
                ));
            }
            let place = self.rng.random_range(0..nodes.len());
            let Some(node) = nodes.get(place) else {
                continue;
            };
            let down = Instant::now();
            self.kill(node)?;
            self.rest(0, DOWN_MS_MAX).await;
            self.cluster.start(node).await?;
            self.deafen();
            println!(
                "kill {number}: {} in {}, ready again after {} ms",
                node.name,
                node.zone,
                down.elapsed().as_millis()
            );
        }
        self.rest(self.args.every_ms / 2, self.args.every_ms).await;
        Ok(())
    }

    async fn rest(&mut self, least_ms: u64, most_ms: u64) {
        let time = self.rng.random_range(least_ms..=most_ms.max(least_ms));
        tokio::time::sleep(Duration::from_millis(time)).await;
    }

    /// Kills a node and, if it has a lossy disk, discards changes that it had not fsynced. In half
    /// of the kills all unsynced changes are lost. Otherwise a random part of them survives in each
    /// file and directory.
    fn kill(&mut self, node: &Node) -> Result<(), String> {
        self.cluster.kill(&node.name)?;
        let Some(disk) = self.disks.get_mut(&node.name) else {
            return Ok(());
        };
        let nothing = self.rng.random_bool(0.5);
        let rng = &mut self.rng;
        let lost = disk.crash(|changes| {
            if nothing {
                0
            } else {
                rng.random_range(0..=changes)
            }
        });
        let lost =
            lost.map_err(|error| format!("cannot remount the disk of {}: {error}", node.name))?;
        self.lost.writes += lost.writes;
        self.lost.entries += lost.entries;
        Ok(())
    }

    /// Waits for convergence, checks every zone against the ledger, and searches the node logs for
    /// panics. Returns the violations.
    async fn judge(&self, ledger: &Ledger) -> Result<Vec<String>, String> {
        let mut wrong = Vec::new();
        let zones = self.cluster.plan.zones();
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
            let begun = Instant::now();
            match converged(&client.admin(), DEFAULT_KEYSPACE).await {
                Ok(keys) => println!(
                    "converged after {:.1} s, {keys} keys in every zone",
                    begun.elapsed().as_secs_f64()
                ),
                Err(finding) => wrong.push(finding),
            }
        }
        for (zone, client) in zones.iter().zip(&clients) {
            wrong.extend(check_zone(zone, client, ledger).await?);
        }
        for node in self.cluster.plan.nodes() {
            let log = std::fs::read_to_string(self.cluster.log(&node.name)).unwrap_or_default();
            let panics = log.lines().filter(|line| line.contains("panicked at"));
            wrong.extend(panics.map(|line| format!("node {} panicked: {line}", node.name)));
        }
        Ok(wrong)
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
