//! The `kv-chaos` command line. It runs one simulation, a swarm of simulations (many seeds), or a
//! test on real nodes.
#![expect(
    clippy::print_stdout,
    reason = "a command line tool reports on standard output"
)]

use std::fs::File;
use std::io::BufWriter;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Parser, Subcommand};
use meridian_chaos::experiments;
use meridian_chaos::histories::check::Workload;
use meridian_chaos::histories::check_output::check_file;
use meridian_chaos::histories::simulator_export;
use meridian_core::catalog::Mode;
use meridian_core::marks::Mark;
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::mark_counts::MarkCounts;
use meridian_sim::parallel_seeds::{SwarmLimits, SwarmTotals, run_seeds};
use meridian_sim::run::{RunReport, run};
use meridian_sim::scenario::{RunOptions, ScenarioKind, ScenarioToggle, Topology, unmet_toggles};
use meridian_sim::trace::TraceWriter;

/// The global allocator is jemalloc, because a simulation consists mostly of small allocations. It
/// runs 25 % more simulated seconds per second than with the system allocator.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Fault injection and consistency testing for Meridian, in a deterministic simulator or on real nodes.
#[derive(Debug, Parser)]
#[command(name = "kv-chaos", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one simulation with random faults, determined by a seed.
    Sim(SimArgs),
    /// Run simulations for a range of seeds, in parallel on all CPUs.
    Swarm(SwarmArgs),
    /// Measure sync latency, a saturated link and regions on simulated wide-area links.
    Wan,
    /// Measure messages per node and bytes per write in simulated clusters of 9, 27 and 81 nodes.
    Scale,
    /// Destroy a simulated zone under load, and compare plain transactions, write levels and hash tags.
    ZoneLoss {
        /// Number of seeds, each of which loses one zone.
        #[arg(long, default_value_t = 50)]
        seeds: u64,
    },
    /// Add up the counts that `swarm --marks` has written, and fail if any mark of the core was never reached.
    Marks {
        /// The file with the counts.
        file: PathBuf,
    },
    /// Run a workload against an existing cluster, record the history of operations, and check it for anomalies.
    Drive(meridian_chaos::workloads::DriveArgs),
    /// Check a recorded history of operations for consistency anomalies.
    Check(CheckArgs),
    /// Run a fault experiment defined in a TOML file, and report which guarantees held.
    Run(experiments::RunArgs),
    #[command(flatten)]
    Alias(experiments::Alias),
    /// Run a mixed load on three zones for an hour, through faults, a split, mode changes, a scrub and a restore.
    Soak(experiments::SoakArgs),
    /// Compare the results of several experiments in one report.
    Compare(experiments::CompareArgs),
    /// Clean up after killed experiments: stop their nodes, and undo their faults on containers.
    Heal,
    /// Internal: a worker process of `kv-chaos locks`.
    #[command(hide = true)]
    Contend(experiments::workloads::locks::ContendArgs),
    /// Measure latency, availability and data loss in each replication mode when a zone is partitioned and then lost.
    Modes(meridian_chaos::processes::modes::ModesArgs),
    /// Measure the replication lag between zones at half of the maximum write rate.
    Lag(meridian_chaos::processes::lag::LagArgs),
    /// Partition the zone that holds the leaders of a sync keyspace, and measure the failover time.
    Leader(meridian_chaos::processes::failover::FailoverArgs),
}

#[derive(Debug, Args)]
struct CheckArgs {
    /// Workload that produced the history: register, append, rw, bank or set. Default: detected from the file.
    #[arg(long)]
    workload: Option<Workload>,
    /// History file, as written by the --history option of `sim`, `drive` or `bank`.
    file: PathBuf,
}

#[derive(Debug, Args)]
struct CommonArgs {
    /// Duration of the load and faults, in simulated seconds.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Cluster size as ZONESxNODES: 3x1, 3x3, 3x4, 3x5, 5x1, 1x3 or 1x5. Default: chosen by the seed.
    #[arg(long)]
    topology: Option<Topology>,
    /// Replication mode of the keyspace: async, sync or snapshot.
    #[arg(long, default_value = "async", value_parser = mode)]
    mode: Mode,
    /// Whether the keyspace's mode is changed during a run: by-seed, always or never.
    #[arg(long, default_value = "by-seed")]
    alters: ScenarioToggle,
    /// Whether nodes are added and removed during a run: by-seed, always or never.
    #[arg(long, default_value = "by-seed")]
    members: ScenarioToggle,
    /// Whether backups are taken during a run and the latest is restored at the end: by-seed, always or never.
    #[arg(long, default_value = "by-seed")]
    backups: ScenarioToggle,
    /// Whether a zone fails permanently during a run and is removed from the cluster (retired): by-seed, always or never.
    #[arg(long, default_value = "by-seed")]
    retires: ScenarioToggle,
    /// Whether clients use caches during a run: by-seed, always or never.
    #[arg(long, default_value = "by-seed")]
    caches: ScenarioToggle,
    /// Whether the files that store large values are corrupted during a run: by-seed, always or never.
    #[arg(long, default_value = "by-seed")]
    corruption: ScenarioToggle,
    /// Whether nodes stay down for so long that the cluster replaces them: by-seed, always or never.
    #[arg(long, default_value = "by-seed")]
    deaths: ScenarioToggle,
    /// Whether the keyspace's shards are split during a run: by-seed, always or never.
    #[arg(long, default_value = "by-seed")]
    splits: ScenarioToggle,
    /// Whether to use read leases and regions, and to inject pauses, quick restarts, leadership
    /// transfers, late duplicates and narrow links: by-seed, always or never.
    #[arg(long, default_value = "by-seed")]
    wan: ScenarioToggle,
    /// Whether a run has no faults, lasts four times as long, and must come to rest: by-seed, always or never.
    #[arg(long, default_value = "by-seed")]
    steady: ScenarioToggle,
    /// Whether the faults may end early, after one has struck at a mark: by-seed, always or never.
    #[arg(long, default_value = "by-seed")]
    early_end: ScenarioToggle,
    /// Whether the nodes serve linearizable gets by the round: by-seed, always or never.
    #[arg(long, default_value = "by-seed")]
    get_rounds: ScenarioToggle,
    /// Whether clients use bounds, collections, reservations, retries, strict zones and other optional features: by-seed, always or never.
    #[arg(long, default_value = "by-seed")]
    features: ScenarioToggle,
    /// The kind of run. `witness` and `disaster` use a sync keyspace, whatever --mode is.
    #[arg(long, value_enum, default_value_t)]
    scenario: ScenarioKind,
    /// Inject a known bug, to verify that the checkers detect it.
    #[arg(long)]
    plant: Option<InjectedBug>,
}

#[derive(Debug, Args)]
struct SimArgs {
    /// Random seed. The same seed and options reproduce the same run.
    #[arg(long)]
    seed: u64,
    #[command(flatten)]
    common: CommonArgs,
    /// Write the history of one workload to this file, as JSON lines for registers or as EDN for transactions.
    #[arg(long)]
    history: Option<PathBuf>,
    /// Workload to write to the --history file: register, append or rw.
    #[arg(long, requires = "history", default_value = "register")]
    workload: Workload,
    /// Write all client requests and their responses to this file, as JSON lines.
    #[arg(long)]
    operations: Option<PathBuf>,
    /// Write every simulator event to this file.
    #[arg(long)]
    trace: Option<PathBuf>,
    /// Include the full contents of network messages, requests and responses in the trace.
    #[arg(long, requires = "trace")]
    whole: bool,
}

#[derive(Debug, Args)]
struct SwarmArgs {
    /// Stop starting new seeds after this many minutes of real time.
    #[arg(long, required_unless_present = "seeds")]
    minutes: Option<f64>,
    /// Number of seeds to run.
    #[arg(long)]
    seeds: Option<u64>,
    /// First seed of the range.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Number of simulations to run in parallel. Default: one per CPU.
    #[arg(long)]
    jobs: Option<usize>,
    /// Stop at the first failure.
    #[arg(long)]
    first: bool,
    /// Append how often each mark of the core was reached to this file, for `kv-chaos marks`.
    #[arg(long)]
    marks: Option<PathBuf>,
    #[command(flatten)]
    common: CommonArgs,
}

fn mode(name: &str) -> Result<Mode, String> {
    Mode::from_name(name)
        .ok_or_else(|| format!("unknown mode {name:?}, expected async, sync or snapshot"))
}

/// The number of seeds that a swarm examines to find an option that has no effect.
const SEEDS_EXAMINED: u64 = 1000;

impl CommonArgs {
    /// Describes the options that have no effect on any of `seeds` seeds, starting at `first`.
    fn unused_options(&self, first: u64, seeds: u64) -> Option<String> {
        let toggles = unmet_toggles(&self.options(first), seeds).into_iter();
        let mut unused: Vec<String> = toggles.map(|flag| format!("{flag} always")).collect();
        if self.mode == Mode::Snapshot
            && matches!(
                self.scenario,
                ScenarioKind::Witness | ScenarioKind::Disaster
            )
        {
            unused.push("--mode snapshot".to_owned());
        }
        if self.mode != Mode::Async && self.scenario == ScenarioKind::ZoneLoss {
            unused.push(format!("--mode {}", self.mode.name()));
        }
        (!unused.is_empty()).then(|| unused.join(", "))
    }

    fn options(&self, seed: u64) -> RunOptions {
        let injected_bugs = self.plant.map(InjectedBug::switches).unwrap_or_default();
        RunOptions {
            seed,
            seconds: self.seconds,
            topology: self.topology,
            mode: self.mode,
            alters: self.alters,
            members: self.members,
            backups: self.backups,
            retires: self.retires,
            caches: self.caches,
            corruption: self.corruption,
            deaths: self.deaths,
            splits: self.splits,
            wan: self.wan,
            steady: self.steady,
            early_end: self.early_end,
            get_rounds: self.get_rounds,
            features: self.features,
            kind: self.scenario,
            injected_bugs,
        }
    }
}

fn print_report(lines: Result<Vec<String>, String>) -> std::io::Result<bool> {
    println!("{}", lines.map_err(std::io::Error::other)?.join("\n"));
    Ok(true)
}

fn main() -> ExitCode {
    let result = match Cli::parse().command {
        Command::Wan => print_report(meridian_sim::wan::report()),
        Command::Scale => print_report(meridian_sim::scale::report()),
        Command::Sim(sim) => run_sim(&sim),
        Command::Marks { file } => check_marks(&file),
        Command::Swarm(swarm) => run_swarm(&swarm),
        Command::Drive(args) => return meridian_chaos::workloads::main(&args),
        Command::Contend(args) => return experiments::workloads::locks::contend(&args),
        Command::Modes(args) => return meridian_chaos::processes::modes::main(&args),
        Command::Leader(args) => return meridian_chaos::processes::failover::main(&args),
        Command::Lag(args) => return meridian_chaos::processes::lag::main(&args),
        Command::ZoneLoss { seeds } => Ok(compare_zone_losses(seeds)),
        Command::Check(check) => return check_file(&check.file, check.workload),
        Command::Run(args) => return experiments::run(&args),
        Command::Alias(alias) => return experiments::run_alias(&alias),
        Command::Compare(args) => return experiments::compare(&args),
        Command::Heal => return experiments::heal(),
        Command::Soak(args) => return experiments::soak(&args),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            println!("error: {error}");
            ExitCode::from(2)
        }
    }
}

fn run_sim(args: &SimArgs) -> Result<bool, std::io::Error> {
    println!("seed {}", args.seed);
    // This is no error, because the line that reproduces a failure repeats the options of its swarm.
    if let Some(unused) = args.common.unused_options(args.seed, 1) {
        println!("note: this seed and the other options rule out {unused}");
    }
    let trace = match &args.trace {
        Some(path) => {
            TraceWriter::with_writer(Box::new(BufWriter::new(File::create(path)?)), args.whole)
        }
        None => TraceWriter::default(),
    };
    let started = Instant::now();
    let report = run(args.common.options(args.seed), trace);
    if let Some(path) = &args.history {
        let mut file = BufWriter::new(File::create(path)?);
        simulator_export::write(&report, args.workload, &mut file)?;
    }
    if let Some(path) = &args.operations {
        report
            .history
            .write(&mut BufWriter::new(File::create(path)?))?;
    }
    report
        .stats
        .summary_lines()
        .iter()
        .for_each(|line| println!("{line}"));
    println!(
        "topology {}, elapsed real time {:.3} s",
        report.topology,
        started.elapsed().as_secs_f64()
    );
    Ok(print_violation(&report))
}

/// Prints the guarantee violation that a simulation found, if any, followed by a line that shows
/// how to reproduce it. Returns true if the simulation passed.
fn print_violation(report: &RunReport) -> bool {
    let (Some(line), Some(violation)) = (report.failure_line(), &report.violation) else {
        return true;
    };
    violation
        .details
        .iter()
        .for_each(|detail| println!("  {detail}"));
    println!("{}: {}", violation.check, violation.message);
    println!("{line}");
    false
}

fn run_swarm(args: &SwarmArgs) -> Result<bool, std::io::Error> {
    if let Some(unused) = args.common.unused_options(args.from, SEEDS_EXAMINED) {
        return Err(std::io::Error::other(format!(
            "the other options rule out {unused}: omit that, or change --scenario, --mode or --topology"
        )));
    }

    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let limits = SwarmLimits {
        time: args.minutes.map(|minutes| {
            Duration::try_from_secs_f64(minutes.max(0.0) * 60.0).unwrap_or(Duration::MAX)
        }),
        seeds: args.seeds,
        jobs: args.jobs.unwrap_or(cpus),
        stop_on_failure: args.first,
    };
    println!("starting at seed {}", args.from);
    let totals = run_seeds(args.common.options(args.from), limits, &print_progress);
    print_summary(&totals);
    if let Some(path) = &args.marks {
        let mut file = std::fs::File::options()
            .create(true)
            .append(true)
            .open(path)?;
        std::io::Write::write_all(&mut file, totals.stats.marks.to_string().as_bytes())?;
    }
    totals
        .failures
        .iter()
        .for_each(|(_, message)| println!("  {message}"));
    totals
        .failures
        .iter()
        .for_each(|(line, _)| println!("{line}"));
    Ok(totals.failures.is_empty())
}

/// Prints the counts in `file`. Returns whether every mark was reached.
fn check_marks(file: &std::path::Path) -> std::io::Result<bool> {
    let counts =
        MarkCounts::parse(&std::fs::read_to_string(file)?).map_err(std::io::Error::other)?;
    print!(
        "{:<28} {:>7} {:>11} {:>7}\n{counts}",
        "mark", "runs", "reached", "struck"
    );

    let missed: Vec<_> = Mark::ALL
        .iter()
        .filter(|mark| !counts.has_reached(**mark))
        .collect();
    if !missed.is_empty() {
        println!("never reached: {missed:?}");
    }
    Ok(missed.is_empty())
}

fn print_progress(totals: &SwarmTotals) {
    if totals.seeds.is_multiple_of(50) {
        println!(
            "{} seeds, {} failures, {:.0} simulated seconds per second per CPU",
            totals.seeds,
            totals.failures.len(),
            totals.speed()
        );
    }
}

fn print_summary(totals: &SwarmTotals) {
    let topologies: Vec<String> = totals
        .topologies
        .iter()
        .map(|(name, count)| format!("{name}={count}"))
        .collect();
    println!(
        "seeds={} failures={} {}",
        totals.seeds,
        totals.failures.len(),
        topologies.join(" ")
    );
    totals
        .stats
        .summary_lines()
        .iter()
        .for_each(|line| println!("{line}"));
    if let Some((rate, seed)) = totals.lowest_throughput {
        println!(
            "lowest throughput: {rate} completed operations per simulated second, with seed {seed}"
        );
    }
    println!(
        "speed: {:.0} simulated seconds per second per CPU",
        totals.speed()
    );
}

/// Prints what the loss of a zone does to each kind of transaction. Returns whether all guarantees held.
fn compare_zone_losses(seeds: u64) -> bool {
    let options = RunOptions {
        kind: ScenarioKind::ZoneLoss,
        ..RunOptions::plain(1, 0, Mode::Async)
    };
    let limits = SwarmLimits {
        time: None,
        seeds: Some(seeds),
        jobs: std::thread::available_parallelism().map_or(1, usize::from),
        stop_on_failure: false,
    };
    let totals = run_seeds(options, limits, &|_| {});

    println!("{}", totals.stats.zone_losses);
    for (line, message) in &totals.failures {
        println!("{line}\n{message}");
    }
    totals.failures.is_empty()
}
