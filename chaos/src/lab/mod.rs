//! The lab: partition experiments that are files, made on the simulator or on real nodes, with a verdict and a report.
//!
//! What it is not: a judge of its own. What was promised is held against histories by `checkers` and `serial`.
//!
//! Read `experiment` (what one is), `file` (how it is written), `promise` (what may hold), `evidence` (what it takes to say so),
//! `simulated` and `real` (how it is made), `outcome` (what comes of it), `outages` and `summary` (how that is told), `command` (what people
//! call).

mod command;
mod evidence;
pub mod experiment;
pub mod file;
mod one_zone;
mod outages;
pub mod outcome;
mod page;
pub mod promise;
mod proof;
#[cfg(feature = "local")]
mod real;
mod series;
mod shipped;
mod simulated;
mod summary;
mod told;
mod tried;

#[cfg(feature = "local")]
pub use command::heal;
pub use command::{CompareArgs, RunArgs, compare, run};

use experiment::{Experiment, Keyspace};
use meridian_core::catalog::{Ack, Mode, OnZoneLoss};
use outcome::{FaultTold, Run};

/// What a report says of a run before it is made.
fn run_of(experiment: &Experiment, keyspace: &Keyspace) -> Run {
    let place = &experiment.place;
    let names = |zones: Vec<usize>| {
        let names = zones.into_iter().filter_map(|zone| place.zones.get(zone));
        names.cloned().collect()
    };
    let faults = experiment.faults.iter().map(|fault| FaultTold {
        what: fault.told(place),
        from_ms: fault.at_ms,
        to_ms: fault.at_ms + fault.for_ms,
        zones: names(fault.zones(place)),
    });
    let load = &experiment.load;
    Run {
        label: keyspace.label.clone(),
        mode: keyspace.policy.mode.name().to_owned(),
        settings: settings(experiment, keyspace),
        load: format!(
            "in each zone, {} clients run single-key operations and {} clients run {}",
            load.clients,
            load.transactors,
            if load.is_bank {
                "bank transfers"
            } else {
                "transactions"
            }
        ),
        length_ms: experiment.length_ms,
        step_ms: series::step_ms(experiment.length_ms),
        faults: faults.collect(),
        ..Run::default()
    }
}

fn settings(experiment: &Experiment, keyspace: &Keyspace) -> String {
    let policy = &keyspace.policy;
    let home = policy
        .home
        .map(|home| usize::from(home.0).saturating_sub(1));
    let home = home.and_then(|home| experiment.place.zones.get(home));
    let mut settings = vec![policy.mode.name().to_owned()];
    if policy.mode == Mode::Sync {
        let all = policy.ack == Ack::All;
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
