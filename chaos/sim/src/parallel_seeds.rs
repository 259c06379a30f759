//! Runs a swarm: many seeds in parallel on several threads.
//!
//! Each run is single-threaded and shares no state with other runs. The threads only coordinate
//! which seed to run next.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::nemesis::FaultKind;
use crate::rng::SEC;
use crate::run::{RunReport, run};
use crate::run_result::RunStats;
use crate::scenario::RunOptions;
use crate::trace::TraceWriter;

/// The stop conditions and the parallelism of a swarm (a batch of simulation runs with consecutive
/// seeds).
#[derive(Clone, Copy, Debug)]
pub struct SwarmLimits {
    /// No new seed is started after this much wall-clock time.
    pub time: Option<Duration>,
    /// The maximum number of seeds to run.
    pub seeds: Option<u64>,
    /// The number of concurrent runs.
    pub jobs: usize,
    /// If true, no new seed is started after a failure.
    pub stop_on_failure: bool,
}

/// The combined results of a swarm.
#[derive(Debug, Default)]
pub struct SwarmTotals {
    /// The number of seeds run.
    pub seeds: u64,
    /// The number of seeds per topology.
    pub topologies: BTreeMap<String, u64>,
    /// The statistics, summed over all seeds.
    pub stats: RunStats,
    /// The CPU time spent on runs, summed over all threads. Wall-clock time is used if the system
    /// does not report CPU time.
    pub cpu_time: Duration,
    /// The lowest throughput of any seed that passed, in successful operations per simulated second
    /// of load, and that seed.
    pub lowest_throughput: Option<(u64, u64)>,
    /// For each failed run, the line that reproduces it and the violation message.
    pub failures: Vec<(String, String)>,
}

/// Runs consecutive seeds starting at `first.seed`, and calls `progress` after each run.
pub fn run_seeds(
    first: RunOptions,
    limits: SwarmLimits,
    progress: &(dyn Fn(&SwarmTotals) + Sync),
) -> SwarmTotals {
    let swarm_start = Instant::now();
    let next = AtomicU64::new(0);
    let stopped = AtomicBool::new(false);
    let totals = Mutex::new(SwarmTotals::default());
    thread::scope(|scope| {
        for _ in 0..limits.jobs.max(1) {
            scope.spawn(|| {
                while limits.time.is_none_or(|time| swarm_start.elapsed() < time)
                    && !stopped.load(Ordering::Relaxed)
                {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if limits.seeds.is_some_and(|seeds| number >= seeds) {
                        break;
                    }
                    let options = RunOptions {
                        seed: first.seed.wrapping_add(number),
                        ..first
                    };
                    let started = (Instant::now(), cpu_time());
                    let report = run(options, TraceWriter::default());
                    let wall = started.0.elapsed();
                    let elapsed = cpu_time()
                        .zip(started.1)
                        .map_or(wall, |(now, then)| now.saturating_sub(then));
                    if limits.stop_on_failure && report.violation.is_some() {
                        stopped.store(true, Ordering::Relaxed);
                    }
                    let mut totals = totals.lock();
                    totals.add(&report, elapsed);
                    progress(&totals);
                }
            });
        }
    });
    totals.into_inner()
}

/// Returns the CPU time of the current thread. Unlike wall-clock time, it does not make the
/// simulator look slow on a busy machine.
fn cpu_time() -> Option<Duration> {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    let nanos = stat.split_ascii_whitespace().next()?.parse().ok()?;
    Some(Duration::from_nanos(nanos))
}

impl SwarmTotals {
    fn add(&mut self, report: &RunReport, elapsed: Duration) {
        self.seeds += 1;
        self.cpu_time += elapsed;
        *self
            .topologies
            .entry(report.topology.to_string())
            .or_default() += 1;
        self.stats.add(&report.stats);
        let rate = report
            .stats
            .ok
            .checked_div(report.options.seconds)
            .unwrap_or(0);
        if report.violation.is_none() {
            let slowest = self.lowest_throughput.unwrap_or((u64::MAX, 0));
            self.lowest_throughput = Some(slowest.min((rate, report.options.seed)));
        }
        if let (Some(line), Some(violation)) = (report.failure_line(), &report.violation) {
            self.failures.push((line, violation.message.clone()));
        }
    }

    /// Returns the simulated seconds per second of CPU time.
    pub fn speed(&self) -> f64 {
        let simulated = Duration::from_nanos(self.stats.simulated_ns).as_secs_f64();
        simulated / self.cpu_time.as_secs_f64().max(1e-9)
    }
}

impl RunStats {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: &Self) {
        self.events += other.events;
        self.messages += other.messages;
        self.ok += other.ok;
        self.fail += other.fail;
        self.info += other.info;
        self.batches_lost += other.batches_lost;
        self.tails_lost += other.tails_lost;
        self.restore_disks_lost += other.restore_disks_lost;
        self.anti_entropy_rounds += other.anti_entropy_rounds;
        self.snapshots += other.snapshots;
        self.values_damaged += other.values_damaged;
        self.damage_found += other.damage_found;
        self.nodes_marked_dead += other.nodes_marked_dead;
        self.permanent_deaths += other.permanent_deaths;
        self.pages_compared += other.pages_compared;
        self.rebuilds += other.rebuilds;
        self.values_repaired += other.values_repaired;
        self.mirror_reads += other.mirror_reads;
        self.generations += other.generations;
        self.leaders += other.leaders;
        self.read_leases += other.read_leases;
        self.recoveries.add(other.recoveries);
        self.zone_losses.add(&other.zone_losses);
        self.alters.started += other.alters.started;
        self.alters.completed += other.alters.completed;
        self.alters.promoted += other.alters.promoted;
        self.alters.splits += other.alters.splits;
        self.alters.cancelled += other.alters.cancelled;
        self.alters.sealing_timeouts += other.alters.sealing_timeouts;
        self.backups.completed += other.backups.completed;
        self.backups.full_reads += other.backups.full_reads;
        self.backups.incremental_reads += other.backups.incremental_reads;
        self.backups.views_lost += other.backups.views_lost;
        self.backups.restored += other.backups.restored;
        self.simulated_ns += other.simulated_ns;
        self.settled_ns = self.settled_ns.max(other.settled_ns);
        for (name, count) in &other.features {
            *self.features.entry(name).or_default() += count;
        }
        for (name, count) in &other.transactions {
            *self.transactions.entry(name).or_default() += count;
        }
        for (level, (ok, failed)) in &other.levels {
            let sum = self.levels.entry(level).or_default();
            sum.0 += ok;
            sum.1 += failed;
        }
        self.marks.add(&other.marks);
        for (kind, count) in &other.faults {
            *self.faults.entry(*kind).or_default() += count;
        }
    }

    fn transactions_line(&self) -> String {
        let counts = self.transactions.iter();
        let counts: Vec<String> = counts
            .map(|(name, count)| format!("{name}={count}"))
            .collect();
        format!("transactions: {}", counts.join(" "))
    }

    /// Formats the number of reads per read level: the successful ones, followed by the
    /// unsuccessful ones in parentheses.
    fn levels_line(&self) -> String {
        let levels = self.levels.iter();
        let levels = levels.map(|(name, (ok, failed))| format!("{name}={ok}({failed})"));
        format!("levels: {}", levels.collect::<Vec<_>>().join(" "))
    }

    fn alters_line(&self) -> String {
        let alters = &self.alters;
        format!(
            "replication mode changes: started={} completed={} completed-by-failover={} canceled={} switchover-timeouts={} splits={}",
            alters.started,
            alters.completed,
            alters.promoted,
            alters.cancelled,
            alters.sealing_timeouts,
            alters.splits
        )
    }

    fn backups_line(&self) -> String {
        let backups = &self.backups;
        format!(
            "backups: completed={} full-shard-copies={} incremental-shard-copies={} snapshots-lost-while-copying={} restored={}",
            backups.completed,
            backups.full_reads,
            backups.incremental_reads,
            backups.views_lost,
            backups.restored
        )
    }

    /// Formats the statistics as a few lines of text.
    pub fn summary_lines(&self) -> Vec<String> {
        let seconds = self.simulated_ns / SEC;
        let per_second = self.ok.checked_div(seconds).unwrap_or(0);
        let faults = FaultKind::ALL
            .iter()
            .filter_map(|kind| Some(format!("{}={}", kind.name(), self.faults.get(kind)?)));
        let mut lines = vec![
            format!(
                "ops: ok={} fail={} unknown-outcome={} ({per_second} successful per simulated second)",
                self.ok, self.fail, self.info
            ),
            format!("faults: {}", faults.collect::<Vec<_>>().join(" ")),
            self.transactions_line(),
            self.levels_line(),
            self.marks.summary_line(),
            self.alters_line(),
            self.backups_line(),
            format!(
                "self-healing: marked-dead={} permanent-deaths={} pages-compared={} rebuilds={} values-repaired={}",
                self.nodes_marked_dead,
                self.permanent_deaths,
                self.pages_compared,
                self.rebuilds,
                self.values_repaired
            ),
            format!(
                "events={} messages={} leaders-elected={} read-leases-checked={} anti-entropy-rounds={} raft-snapshots-installed={} values-corrupted={} \
                 corruption-detections={} mirror-reads-checked={} mirror-snapshots-checked={} write-batches-lost-in-crashes={} \
                 journal-tails-lost={} disks-lost-in-restores={} \
                 simulated={seconds}s longest-recovery={}ms",
                self.events,
                self.messages,
                self.leaders,
                self.read_leases,
                self.anti_entropy_rounds,
                self.snapshots,
                self.values_damaged,
                self.damage_found,
                self.mirror_reads,
                self.generations,
                self.batches_lost,
                self.tails_lost,
                self.restore_disks_lost,
                self.settled_ns / crate::rng::MS
            ),
        ];
        let features: Vec<_> = self
            .features
            .iter()
            .map(|(name, count)| format!("{name}={count}"))
            .collect();
        lines.extend((!features.is_empty()).then(|| format!("features: {}", features.join(" "))));
        lines.extend((self.recoveries.runs > 0).then(|| self.recoveries.to_string()));
        lines.extend((self.zone_losses.losses() > 0).then(|| self.zone_losses.to_string()));
        lines
    }
}
