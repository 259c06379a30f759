//! The `kv-chaos run` and `kv-chaos compare` commands.
//!
//! Exit codes:
//!
//! * 0: every required guarantee was exercised and held;
//! * 1: a guarantee was broken;
//! * 2: the experiment could not be run;
//! * 3: a required guarantee was not exercised.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command line tool reports on standard output, its errors on standard error"
)]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use az::SaturatingAs;
use clap::{Args, ValueEnum};
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::run::build_commit;
use meridian_sim::trace::TraceWriter;

use super::aliases::Alias;
use super::experiment::Experiment;
use super::outcome::{ExperimentOutcome, FORMAT, GuaranteeStatus, KeyspaceRun, ZoneSeries};
use super::real::{NodeOptions, RealTrial};
use super::simulated::SimulatedTrial;
use super::text_report::{check_writable, report_outcome};
use super::{builtin, file};

/// Runs an experiment and reports which guarantees held.
#[derive(Clone, Debug, Args)]
pub struct RunArgs {
    /// Path of an experiment file, or the name of a built-in experiment. Omit it to list the built-in experiments.
    experiment: Option<String>,
    /// Where to run the experiment.
    #[arg(long, value_enum, default_value_t = RunTarget::Sim, requires = "experiment")]
    on: RunTarget,
    /// Random seed for the clients' operations. In the simulator, it determines the entire run.
    #[arg(long, default_value_t = 1, requires = "experiment")]
    seed: u64,
    /// Number of consecutive seeds to run. The report covers the first seed that broke a guarantee, otherwise the first that did not
    /// exercise all required guarantees, otherwise the first seed.
    #[arg(long, default_value_t = 1, requires = "experiment", value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Write a self-contained HTML report to this file.
    #[arg(long, value_name = "FILE", requires = "experiment")]
    report: Option<PathBuf>,
    /// Print the result as JSON, for `kv-chaos compare` and for scripts.
    #[arg(long, requires = "experiment")]
    json: bool,
    /// Print the experiment's TOML definition instead of running it, for use as a template.
    #[arg(long, requires = "experiment", conflicts_with_all = ["report", "json", "seed", "seeds"])]
    show: bool,
    /// Inject a known bug, to verify that the experiment detects it (simulator only).
    #[arg(long, requires = "experiment")]
    plant: Option<InjectedBug>,
    /// Path of the `kv-node` binary for `--on local`. Default: `$KV_NODE_BIN`, or `kv-node` in this program's directory.
    #[arg(long, requires = "experiment")]
    node_bin: Option<PathBuf>,
}

impl RunArgs {
    /// Rejects the options that do not apply to the target.
    fn check_target(&self) -> Result<(), String> {
        let on = self.on.name();
        if self.plant.is_some() && self.on != RunTarget::Sim {
            return Err(format!(
                "--plant cannot be used with --on {on}, because only the simulator has injected bugs: use --on sim, or omit --plant"
            ));
        }
        if self.node_bin.is_some() && on != "local" {
            return Err(format!(
                "--node-bin cannot be used with --on {on}: use --on local, or omit --node-bin"
            ));
        }
        Ok(())
    }
}

/// Puts outcomes side by side.
#[derive(Clone, Debug, Args)]
pub struct CompareArgs {
    /// Two or more files with the output of `kv-chaos run --json`.
    #[arg(required = true, num_args = 2..)]
    outcomes: Vec<PathBuf>,
    /// Write a self-contained HTML report to this file.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Print the combined results as JSON.
    #[arg(long)]
    json: bool,
}

/// Where an experiment is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum RunTarget {
    /// In the deterministic simulator, in virtual time. The same seed reproduces the same run.
    Sim,
    /// On `kv-node` processes that are started on this machine for the experiment.
    Local,
    /// On the Docker containers started by `make up`.
    Docker,
}

impl RunTarget {
    const fn name(self) -> &'static str {
        match self {
            Self::Sim => "sim",
            Self::Local => "local",
            Self::Docker => "docker",
        }
    }
}

/// Implements `kv-chaos run`: runs an experiment and reports its outcome.
pub fn run(args: &RunArgs) -> ExitCode {
    let Some(name) = &args.experiment else {
        return list_builtin();
    };
    let result = load_experiment(name).and_then(|experiment| {
        args.check_target()?;
        if args.show {
            if args.plant.is_some() || args.on != RunTarget::Sim {
                eprintln!(
                    "note: --show runs nothing, so --plant, --on and --node-bin have no effect"
                );
            }
            print!("{}", experiment.text);
            return Ok(ExitCode::SUCCESS);
        }
        if let Some(setting) = experiment
            .local_setting()
            .filter(|_| args.on != RunTarget::Local)
        {
            return Err(format!(
                "{name} uses {setting}, which only local processes support: use --on local"
            ));
        }
        check_writable(args.report.as_deref())?;
        let experiment = match args.on {
            RunTarget::Docker => super::real::adapt_to_containers(&experiment)?,
            RunTarget::Sim | RunTarget::Local => experiment,
        };
        let outcome = run_seeds(args, &experiment)?;
        report_outcome(&outcome, args.report.as_deref(), args.json)
    });
    result.unwrap_or_else(report_error)
}

/// Implements a command that stands for a built-in experiment on local processes.
pub fn run_alias(alias: &Alias) -> ExitCode {
    let (name, common) = (alias.name(), alias.common());
    let run = || {
        let experiment = file::parse(name, &alias.definition()?)
            .map_err(|invalid| format!("{name}: {}", invalid.message))?;
        check_writable(common.report.as_deref())?;

        let nodes = alias.node_options();
        let runs = run_keyspaces(&experiment, common.seed, |trial| {
            trial.run_on_processes(&nodes)
        })?;
        let arguments: Vec<_> = std::env::args_os()
            .skip(1)
            .map(|word| word.display().to_string())
            .collect();
        let repeat = format!("kv-chaos {}", arguments.join(" "));
        let outcome = build_outcome(&experiment, RunTarget::Local, common.seed, repeat, runs);
        report_outcome(&outcome, common.report.as_deref(), common.json)
    };
    run().unwrap_or_else(report_error)
}

/// Implements `kv-chaos compare`: combines the saved results of several experiments into one
/// report.
pub fn compare(args: &CompareArgs) -> ExitCode {
    let read = args.outcomes.iter().map(|path| read_outcome(path));
    let merged = read.collect::<Result<Vec<_>, _>>().and_then(merge_outcomes);
    let result =
        merged.and_then(|outcome| report_outcome(&outcome, args.report.as_deref(), args.json));
    result.unwrap_or_else(report_error)
}

/// Implements `kv-chaos heal`: stops the nodes and restores the containers that killed experiments
/// left behind.
pub fn heal() -> ExitCode {
    let healed = super::real::kill_all().and_then(|stopped| {
        println!("stopped {stopped} nodes left behind by earlier experiments");
        if super::real::restore_containers()? {
            println!("restored the containers to their state before the experiment");
        }
        Ok(ExitCode::SUCCESS)
    });
    healed.unwrap_or_else(report_error)
}

fn report_error(message: String) -> ExitCode {
    eprintln!("error: {message}");
    ExitCode::from(2)
}

fn list_builtin() -> ExitCode {
    for (name, text) in builtin::ALL {
        let about = file::parse(name, text)
            .map_or_else(|error| error.to_string(), |experiment| experiment.about);
        println!("{name:24} {about}");
    }
    for alias in Alias::defaults() {
        let parsed = alias
            .definition()
            .and_then(|text| file::parse("", &text).map_err(|error| error.to_string()));
        let about = parsed.map_or_else(|error| error, |experiment| experiment.about);
        println!("{:24} {about} (--on local)", alias.name());
    }
    ExitCode::SUCCESS
}

/// Loads the experiment from the file `name`. If there is no such file, loads the built-in
/// experiment of that name.
fn load_experiment(name: &str) -> Result<Experiment, String> {
    let path = Path::new(name);
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) => match (
            builtin::find_definition(name),
            Alias::defaults().find(|alias| alias.name() == name),
        ) {
            (Some(text), _) => text.to_owned(),
            (None, Some(alias)) => alias.definition()?,
            (None, None) => {
                return Err(format!(
                    "cannot read {name}: {error}; it is not a built-in experiment either (list them with `kv-chaos run`)"
                ));
            }
        },
    };
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    file::parse(&stem, &text).map_err(|invalid| format!("{name}: {invalid}"))
}

/// Runs the experiment with each seed and returns the outcome to report.
///
/// The result is the outcome of the first seed that broke a guarantee, otherwise of the first that
/// did not exercise every required guarantee, otherwise of the first seed. The simulator runs one
/// seed per CPU in parallel.
fn run_seeds(args: &RunArgs, experiment: &Experiment) -> Result<ExperimentOutcome, String> {
    let parallelism = match args.on {
        RunTarget::Sim => std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
        RunTarget::Local | RunTarget::Docker => 1,
    };
    let seeds: Vec<u64> = (args.seed..).take(seed_count(args.seeds)).collect();
    let mut reported: Option<ExperimentOutcome> = None;
    for batch in seeds.chunks(parallelism) {
        for outcome in run_in_parallel(args, experiment, batch) {
            let outcome = outcome?;
            if outcome.verdict == GuaranteeStatus::Broken {
                return Ok(outcome);
            }
            let is_worse_than = |other: &ExperimentOutcome| {
                other.verdict == GuaranteeStatus::Held
                    && outcome.verdict == GuaranteeStatus::NotTried
            };
            if reported.as_ref().is_none_or(is_worse_than) {
                reported = Some(outcome);
            }
        }
    }
    reported.ok_or_else(|| "no seed was run".to_owned())
}

fn seed_count(seeds: u64) -> usize {
    seeds.saturating_as::<usize>()
}

fn run_in_parallel(
    args: &RunArgs,
    experiment: &Experiment,
    seeds: &[u64],
) -> Vec<Result<ExperimentOutcome, String>> {
    std::thread::scope(|scope| {
        let handles = seeds
            .iter()
            .map(|seed| scope.spawn(|| run_seed(args, experiment, *seed)));
        let handles: Vec<_> = handles.collect();
        let results = handles.into_iter().map(|handle| {
            let panicked = |_panic| Err("the experiment panicked".to_owned());
            handle.join().unwrap_or_else(panicked)
        });
        results.collect()
    })
}

fn run_seed(
    args: &RunArgs,
    experiment: &Experiment,
    seed: u64,
) -> Result<ExperimentOutcome, String> {
    let injected_bugs = args.plant.map(InjectedBug::switches).unwrap_or_default();
    let runs = match args.on {
        RunTarget::Sim => {
            let trials = experiment.keyspaces.iter().map(|keyspace| SimulatedTrial {
                experiment,
                keyspace,
                seed,
                injected_bugs,
            });
            trials
                .map(|trial| trial.run(TraceWriter::default()))
                .collect()
        }
        RunTarget::Docker => run_keyspaces(experiment, seed, |trial| trial.run_on_containers())?,
        RunTarget::Local => {
            let nodes = NodeOptions {
                program: args.node_bin.clone(),
                ..NodeOptions::default()
            };
            run_keyspaces(experiment, seed, |trial| trial.run_on_processes(&nodes))?
        }
    };

    let plant = args.plant.map(|plant| format!(" --plant {}", plant.name()));
    let (name, on) = (
        args.experiment.as_deref().unwrap_or_default(),
        args.on.name(),
    );
    let repeat = format!(
        "kv-chaos run {name} --on {on} --seed {seed}{}",
        plant.unwrap_or_default()
    );
    Ok(build_outcome(experiment, args.on, seed, repeat, runs))
}

/// Runs the experiment on real nodes, once for each keyspace.
fn run_keyspaces(
    experiment: &Experiment,
    seed: u64,
    run: impl Fn(RealTrial<'_>) -> Result<KeyspaceRun, String>,
) -> Result<Vec<KeyspaceRun>, String> {
    let keyspaces = experiment.keyspaces.iter();
    keyspaces
        .map(|keyspace| {
            run(RealTrial {
                experiment,
                keyspace,
                seed,
            })
        })
        .collect()
}

fn build_outcome(
    experiment: &Experiment,
    on: RunTarget,
    seed: u64,
    repeat: String,
    runs: Vec<KeyspaceRun>,
) -> ExperimentOutcome {
    let outcome = ExperimentOutcome {
        format: FORMAT,
        name: experiment.name.clone(),
        about: experiment.about.clone(),
        on: on.name().to_owned(),
        seed,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        commit: build_commit(),
        repeat,
        experiment: experiment.text.clone(),
        verdict: GuaranteeStatus::NotTried,
        runs,
    };
    outcome.with_verdict_and_summaries()
}

fn read_outcome(path: &Path) -> Result<ExperimentOutcome, String> {
    let with_path = |message: String| format!("{}: {message}", path.display());
    let text = std::fs::read_to_string(path).map_err(|error| with_path(error.to_string()))?;
    let mut outcome: ExperimentOutcome = serde_json::from_str(&text).map_err(|error| {
        with_path(format!(
            "the file does not contain the output of `kv-chaos run --json`: {error}"
        ))
    })?;
    if outcome.format > FORMAT {
        return Err(with_path(
            "the file was written by a newer release of kv-chaos; use that release to read it"
                .to_owned(),
        ));
    }
    for run in &mut outcome.runs {
        let zones = std::mem::take(&mut run.zones).into_iter();
        run.zones = zones.map(ZoneSeries::with_legacy_outages).collect();
    }
    Ok(outcome)
}

/// Merges the results of several experiments for a side-by-side report. Each keyspace's results are
/// labeled with the experiment name or backend that distinguishes them from the others.
fn merge_outcomes(outcomes: Vec<ExperimentOutcome>) -> Result<ExperimentOutcome, String> {
    let names: Vec<String> = outcomes.iter().map(|result| result.name.clone()).collect();
    let is_same_experiment = names.iter().all(|name| Some(name) == names.first());
    let backends: BTreeSet<String> = outcomes.iter().map(|result| result.on.clone()).collect();
    let first = outcomes.first().cloned().ok_or("no results to compare")?;
    let commands: Vec<String> = outcomes
        .iter()
        .map(|result| result.repeat.clone())
        .collect();
    let mut runs: Vec<KeyspaceRun> = Vec::new();
    for outcome in outcomes {
        runs.extend(outcome.runs.into_iter().map(|run| KeyspaceRun {
            label: match (is_same_experiment, backends.len()) {
                (true, 0 | 1) => run.label,
                (true, _) => format!("{} on {}", run.label, outcome.on),
                (false, _) => format!("{}: {}", outcome.name, run.label),
            },
            ..run
        }));
    }
    let merged = ExperimentOutcome {
        name: if is_same_experiment {
            first.name
        } else {
            names.join(", ")
        },
        about: if is_same_experiment {
            first.about
        } else {
            String::new()
        },
        repeat: commands.join(" && "),
        runs,
        ..first
    };
    Ok(merged.with_verdict_and_summaries())
}
