//! Parses experiment files. The TOML is read with the position of every value, so that an error can
//! report its line.
//!
//! The modules `topology`, `load`, `workload`, `keyspaces` and `faults` each parse one part of the file and
//! enforce its limits.

mod error;
mod faults;
mod keyspaces;
mod load;
mod targets;
#[cfg(test)]
mod tests;
mod topology;
mod value_parsers;
mod workload;

use std::fmt;

use serde::Deserialize;
use toml::Spanned;

use super::experiment::Experiment;
use super::fault::{Fault, FaultType, Wait};
use super::guarantee::Guarantee;
use super::topology::ClusterTopology;
use super::workloads::NamedWorkload;
use error::{ParseError, parse_in_range};
pub(super) use faults::RESTART_EVERY_MS;
use faults::{RawFault, parse_faults};
use keyspaces::{RawKeyspace, parse_keyspaces};
use load::{RawLoad, parse_load};
use topology::{RawLink, parse_topology};
pub(super) use value_parsers::parse_ms;
use value_parsers::{LENGTH_MS_MAX, duration_ms};

/// Maximum number of operations in an experiment. The checkers keep all of them in memory.
const OPERATIONS_MAX: u64 = 2_000_000;
/// Maximum number of writes that an experiment waits for. The report keeps all of them in memory.
const AWAITED_WRITES_MAX: u64 = 10_000_000;
/// How long the load continues after the last fault, if the file specifies no `length`.
const LOAD_AFTER_FAULTS_MS: u64 = 10_000;
const LENGTH_MS_MIN: u64 = 20_000;

/// An error in an experiment file, with its line number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileError {
    /// The line number, starting at 1.
    pub line: usize,
    /// A description of the problem and of the expected input.
    pub message: String,
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.message)
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct RawFile {
    about: String,
    length: Option<Spanned<String>>,
    zones: Option<Spanned<Vec<String>>>,
    nodes: Option<Spanned<u16>>,
    delay: Option<Spanned<String>>,
    #[serde(default)]
    power_loss: bool,
    #[serde(default)]
    link: Vec<RawLink>,
    load: Option<RawLoad>,
    workload: Option<Spanned<NamedWorkload>>,
    min_writes: Option<Spanned<u64>>,
    #[serde(default)]
    keyspace: Vec<Spanned<RawKeyspace>>,
    #[serde(default)]
    fault: Vec<Spanned<RawFault>>,
}

/// Parses and validates the experiment file `text`.
pub fn parse(name: &str, text: &str) -> Result<Experiment, FileError> {
    parse_with_nodes(name, text, None)
}

/// Parses `experiment` again, with `nodes` nodes in each zone.
pub(super) fn with_nodes(experiment: &Experiment, nodes: u16) -> Result<Experiment, FileError> {
    parse_with_nodes(&experiment.name, &experiment.text, Some(nodes))
}

fn parse_with_nodes(name: &str, text: &str, nodes: Option<u16>) -> Result<Experiment, FileError> {
    let raw: RawFile = toml::from_str(text).map_err(|error| FileError {
        line: line_number(text, error.span().map_or(0, |span| span.start)),
        message: error.message().to_owned(),
    })?;
    build_experiment(name, text, &raw, nodes).map_err(|invalid| FileError {
        line: line_number(text, invalid.span.start),
        message: invalid.message,
    })
}

fn line_number(text: &str, offset: usize) -> usize {
    let before = text.get(..offset).unwrap_or(text);
    before.matches('\n').count() + 1
}

fn build_experiment(
    name: &str,
    text: &str,
    raw: &RawFile,
    nodes: Option<u16>,
) -> Result<Experiment, ParseError> {
    let topology = parse_topology(raw)?;
    let topology = ClusterTopology {
        nodes_per_zone: nodes.unwrap_or(topology.nodes_per_zone),
        ..topology
    };
    let faults = parse_faults(&raw.fault, &topology)?;
    let length_ms = parse_length(raw, &faults)?;
    let no_load = RawLoad::default();
    let raw_load = raw.load.as_ref().unwrap_or(&no_load);
    let load = parse_load(raw_load)?;
    let clients = u64::from(load.clients + load.txn_clients) * u64::from(topology.zone_count());
    let operations = clients * load.rate * length_ms.div_ceil(1_000);
    if operations > OPERATIONS_MAX && raw.workload.is_none() {
        let span = raw_load.volume_span().unwrap_or(0..0);
        let message = format!(
            "load: {operations} operations exceed the limit of {OPERATIONS_MAX}; reduce `clients`, `rate` or `length`"
        );
        return Err(ParseError { span, message });
    }
    let mut keyspaces = parse_keyspaces(&raw.keyspace, &topology, &load)?;
    let is_move =
        |fault: &Fault| matches!(fault.kind, FaultType::ChangeMode(_) | FaultType::Promote(_));
    if !faults.iter().any(is_move) {
        // No fault would exercise `moves`, so omit it by default. If the file lists it explicitly,
        // it is reported as not tried.
        let defaulted = keyspaces
            .iter_mut()
            .filter(|keyspace| !keyspace.has_hold_list);
        defaulted.for_each(|keyspace| {
            keyspace
                .guarantees
                .retain(|one| *one != Guarantee::SurvivesModeChange);
        });
    }
    let mut experiment = Experiment {
        workload: None,
        writes_min: parse_writes_min(raw, &faults)?,
        name: name.to_owned(),
        about: raw.about.clone(),
        text: text.to_owned(),
        has_power_loss: raw.power_loss,
        keyspaces,
        load,
        topology,
        length_ms,
        faults,
    };
    parse_workload(raw, &mut experiment)?;
    Ok(experiment)
}

fn parse_workload(raw: &RawFile, experiment: &mut Experiment) -> Result<(), ParseError> {
    let awaits_transfer = experiment
        .faults
        .iter()
        .any(|fault| fault.after == Some(Wait::Transfer));
    let named = raw.workload.as_ref().map(Spanned::get_ref);
    if awaits_transfer && !matches!(named, Some(NamedWorkload::Mirrors(_))) {
        let span = raw.fault.first().map_or(0..0, Spanned::span);
        let message = "after: \"transfer\" needs [workload.mirrors]".to_owned();
        return Err(ParseError { span, message });
    }

    match &raw.workload {
        Some(workload) if raw.load.is_some() => Err(ParseError::at(
            workload,
            "workload: it replaces [load]; remove one of them",
        )),
        Some(workload) => workload::add_workload(experiment, workload),
        None => Ok(()),
    }
}

fn parse_writes_min(raw: &RawFile, faults: &[Fault]) -> Result<u64, ParseError> {
    let writes = |fault: &Fault| match fault.after {
        Some(Wait::Writes(writes)) => writes,
        Some(Wait::Time(_) | Wait::Transfer) | None => 0,
    };
    if faults.iter().map(writes).fold(0, u64::saturating_add) > AWAITED_WRITES_MAX {
        let span = raw.fault.last().map_or(0..0, Spanned::span);
        let message =
            format!("after: the faults can wait for at most {AWAITED_WRITES_MAX} writes in total");
        return Err(ParseError { span, message });
    }
    parse_in_range(
        "min-writes",
        raw.min_writes.as_ref(),
        0,
        (0, AWAITED_WRITES_MAX),
    )
}

fn parse_length(raw: &RawFile, faults: &[Fault]) -> Result<u64, ParseError> {
    let ends = faults.iter().map(|fault| fault.at_ms + fault.for_ms);
    let last_ms = ends.max().unwrap_or(0);
    let length_ms = match &raw.length {
        None => (last_ms + LOAD_AFTER_FAULTS_MS).max(LENGTH_MS_MIN),
        Some(length) => {
            let ms = duration_ms("length", length)?;
            if ms < last_ms || ms > LENGTH_MS_MAX {
                let message = format!(
                    "length: {} is out of range; the experiment must last until its last fault ends (at {last_ms} ms), and \
                     at most one hour",
                    length.get_ref()
                );
                return Err(ParseError::at(length, message));
            }
            ms
        }
    };
    if length_ms > LENGTH_MS_MAX {
        let span = raw.fault.last().map_or(0..0, Spanned::span);
        let message = "fault: the experiment would exceed the limit of one hour; reduce `at` or `for`, or set `length`".to_owned();
        return Err(ParseError { span, message });
    }
    Ok(length_ms)
}
