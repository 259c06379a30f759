//! Fault-injection experiments. An experiment is defined in a file, runs on the simulator or on
//! real nodes, and produces verdicts and a report.
//!
//! * `experiment`, `topology` and `fault`: the definition of an experiment;
//! * `file`: the TOML format;
//! * `guarantee`: the guarantees that an experiment can check;
//! * `guarantee_coverage`: the evidence needed to report that a guarantee held;
//! * `simulated` and `real`: the two ways to run an experiment;
//! * `workloads`: the workloads that a file can name, with their checkers;
//! * `outcome`: the results;
//! * `outages` and `summary`: the outages and the summary line in the report;
//! * `command` and `aliases`: the `kv-chaos` subcommands.

mod aliases;
mod builtin;
mod command;
mod counterexample;
pub mod experiment;
pub mod fault;
pub mod file;
pub mod guarantee;
mod guarantee_coverage;
mod html_report;
mod outages;
pub mod outcome;
mod real;
mod recorded_op;
mod simulated;
mod summary;
mod text_report;
mod time_series;
pub mod topology;
mod unreplicated_writes;
pub mod workloads;

pub use aliases::Alias;
pub use command::{CompareArgs, RunArgs, compare, run};
pub use command::{heal, run_alias};
pub use real::soak::{SoakArgs, soak};

use experiment::{Experiment, ExperimentKeyspace};
use meridian_core::catalog::{AckRequirement, Mode, OnZoneLoss};
use outcome::{FaultSummary, KeyspaceRun};

/// Creates the result record for one keyspace of an experiment, with only the fields that are known
/// before the experiment starts.
fn new_run(experiment: &Experiment, keyspace: &ExperimentKeyspace) -> KeyspaceRun {
    let topology = &experiment.topology;
    let zone_names = |zones: Vec<usize>| {
        let zone_names = zones
            .into_iter()
            .filter_map(|zone| topology.zones.get(zone));
        zone_names.cloned().collect()
    };
    let faults = experiment.faults.iter().map(|fault| FaultSummary {
        what: fault.describe(topology),
        from_ms: fault.at_ms,
        to_ms: fault.at_ms + fault.for_ms,
        zones: zone_names(fault.affected_zones(topology)),
    });
    let load = &experiment.load;
    KeyspaceRun {
        label: keyspace.label.clone(),
        mode: keyspace.policy.mode.name().to_owned(),
        settings: describe_settings(experiment, keyspace),
        load: format!(
            "in each zone, {} clients run single-key operations and {} clients run {}",
            load.clients,
            load.txn_clients,
            if load.is_bank {
                "bank transfers"
            } else {
                "transactions"
            }
        ),
        length_ms: experiment.length_ms,
        step_ms: time_series::step_ms(experiment.length_ms),
        faults: faults.collect(),
        ..KeyspaceRun::default()
    }
}

fn describe_settings(experiment: &Experiment, keyspace: &ExperimentKeyspace) -> String {
    let policy = &keyspace.policy;
    let home = policy
        .home
        .map(|home| usize::from(home.0).saturating_sub(1));
    let home = home.and_then(|home| experiment.topology.zones.get(home));
    let mut settings = vec![policy.mode.name().to_owned()];
    if policy.mode == Mode::Sync {
        let all = policy.ack == AckRequirement::All;
        settings.push(format!("ack {}", if all { "all" } else { "majority" }));
        if policy.on_zone_loss == OnZoneLoss::Degrade {
            settings.push("degrades on zone loss".to_owned());
        }
    }
    if policy.mode == Mode::Snapshot {
        settings.push(format!("snapshot every {} ms", policy.interval_ms));
    }
    settings.extend(home.map(|home| format!("home zone {home}")));
    settings.join(", ")
}
