//! Runs one simulation, and builds the command line that reproduces a failure.

use std::panic::{AssertUnwindSafe, catch_unwind};

use meridian_core::catalog::Mode;
use meridian_core::ids::KeyspaceId;

use crate::history::OperationHistory;
use crate::injected_bugs::InjectedBug;
use crate::replication_lag::EffectArrivals;
use crate::run_result::RunStats;
use crate::scenario::{RunOptions, Scenario, ScenarioKind, ScenarioToggle, Topology};
use crate::trace::TraceWriter;
use crate::violation::Violation;
use crate::world::World;
use crate::{catch_up, disaster, feed, idle, zone_loss};

/// The result of a simulation run.
#[derive(Debug)]
pub struct RunReport {
    /// The options of the run.
    pub options: RunOptions,
    /// The size of the simulated cluster.
    pub topology: Topology,
    /// The statistics of the run.
    pub stats: RunStats,
    /// The client requests and their responses. Empty after a panic.
    pub history: OperationHistory,
    /// The transactions of the run. Empty after a panic.
    pub records: Vec<crate::transact::anomaly_checks::TxnRecord>,
    /// The first keyspace that was created by promoting a mirror to be the home zone, if any.
    pub first_promoted: Option<KeyspaceId>,
    /// The violated guarantee, if the run failed.
    pub violation: Option<Box<Violation>>,
    /// The time at which each replicated write arrived in each zone. It is recorded only in runs
    /// with scripted faults.
    pub arrivals: Option<EffectArrivals>,
}

/// Runs the scenario that `options` and their seed determine.
pub fn run(options: RunOptions, trace: TraceWriter) -> RunReport {
    run_scenario(options, Scenario::draw(&options), trace)
}

/// Runs the given scenario. A panic in the code under test is reported as a violation like any
/// other.
pub fn run_scenario(options: RunOptions, scenario: Scenario, trace: TraceWriter) -> RunReport {
    let topology = scenario.topology;
    meridian_core::marks::take_counts();
    let result = catch_unwind(AssertUnwindSafe(|| match options.kind {
        ScenarioKind::Ordinary | ScenarioKind::Witness | ScenarioKind::Collections => {
            World::new(scenario, trace).run()
        }
        ScenarioKind::Disaster => disaster::run(&scenario, trace),
        ScenarioKind::Feed => feed::run(scenario, options.mode, trace),
        ScenarioKind::Idle => idle::run(&scenario, options.seed, trace),
        ScenarioKind::ZoneLoss => zone_loss::run(&scenario, trace),
        ScenarioKind::CatchUp => catch_up::run(&scenario, catch_up::draw_plan(options.seed), trace),
    }));
    match result {
        Ok(mut finished) => {
            finished.stats.marks.record_run();
            let trace_error = finished.trace.finish().err();
            let trace_violation =
                trace_error.map(|error| Violation::new("trace", 0, error.to_string()));
            let violation = finished.violation.or(trace_violation);
            RunReport {
                options,
                topology,
                stats: finished.stats,
                history: finished.history,
                records: finished.records,
                first_promoted: finished.promoted,
                violation,
                arrivals: finished.arrivals,
            }
        }
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text
                .or_else(|| panic.downcast_ref::<&str>().copied())
                .unwrap_or("a panic without a message");
            let violation = Some(Violation::new("panic", 0, text.to_string()));
            RunReport {
                options,
                topology,
                stats: RunStats::default(),
                history: OperationHistory::default(),
                records: Vec::new(),
                first_promoted: None,
                violation,
                arrivals: None,
            }
        }
    }
}

impl RunReport {
    /// Returns the line that describes the failure and contains the command to reproduce it, or
    /// `None` if the run passed.
    pub fn failure_line(&self) -> Option<String> {
        let violation = self.violation.as_ref()?;
        let plant_flag = InjectedBug::from_switches(self.options.injected_bugs)
            .map_or_else(String::new, |bug| format!(" --plant {}", bug.name()));
        Some(format!(
            "FAIL seed={seed} topology={topology} check={check} at_ms={at} commit={commit} reproduce: kv-chaos sim --seed \
             {seed} --seconds {seconds} --topology {topology} --mode {mode}{alters}{members}{backups}{retires}{caches}{corruption}{plant_flag}{wan}{deaths}{splits}{steady}{early_end}{get_rounds}{features}{kind}",
            kind = match self.options.kind {
                ScenarioKind::Ordinary => String::new(),
                kind @ (ScenarioKind::Witness
                | ScenarioKind::Disaster
                | ScenarioKind::Collections
                | ScenarioKind::CatchUp
                | ScenarioKind::Feed
                | ScenarioKind::Idle
                | ScenarioKind::ZoneLoss) => format!(" --scenario {}", kind.name()),
            },
            seed = self.options.seed,
            topology = self.topology,
            check = violation.check,
            at = violation.at_ns / crate::rng::MS,
            commit = build_commit(),
            seconds = self.options.seconds,
            mode = if matches!(
                self.options.kind,
                ScenarioKind::Ordinary
                    | ScenarioKind::Collections
                    | ScenarioKind::CatchUp
                    | ScenarioKind::Feed
                    | ScenarioKind::Idle
                    | ScenarioKind::ZoneLoss
            ) {
                self.options.mode
            } else {
                Mode::Sync
            }
            .name(),
            alters = format_flag("alters", self.options.alters),
            members = format_flag("members", self.options.members),
            backups = format_flag("backups", self.options.backups),
            retires = format_flag("retires", self.options.retires),
            wan = format_flag("wan", self.options.wan),
            deaths = format_flag("deaths", self.options.deaths),
            splits = format_flag("splits", self.options.splits),
            steady = format_flag("steady", self.options.steady),
            early_end = format_flag("early-end", self.options.early_end),
            get_rounds = format_flag("get-rounds", self.options.get_rounds),
            features = format_flag("features", self.options.features),
            caches = format_flag("caches", self.options.caches),
            corruption = format_flag("corruption", self.options.corruption),
        ))
    }
}

/// Formats an option as a command-line flag. Returns an empty string if the option has its default
/// value.
fn format_flag(name: &str, occurrence: ScenarioToggle) -> String {
    match occurrence {
        ScenarioToggle::BySeed => String::new(),
        ScenarioToggle::Always | ScenarioToggle::Never => {
            format!(" --{name} {}", occurrence.name())
        }
    }
}

/// Returns the commit that this binary was built from. It is taken from `KV_COMMIT` at build time,
/// or else by running `git` in the source directory.
pub fn build_commit() -> String {
    if let Some(commit) = option_env!("KV_COMMIT").filter(|commit| !commit.is_empty()) {
        return commit.to_string();
    }
    let git_output = std::process::Command::new("git")
        .args([
            "-C",
            env!("CARGO_MANIFEST_DIR"),
            "rev-parse",
            "--short",
            "HEAD",
        ])
        .output();
    let text = git_output
        .ok()
        .filter(|output| output.status.success())
        .and_then(|output| String::from_utf8(output.stdout).ok());
    text.map_or_else(|| "unknown".to_string(), |text| text.trim().to_string())
}
