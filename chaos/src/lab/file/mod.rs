//! Parses experiment files. The TOML is read with the position of every value, so that an error can
//! report its line.
//!
//! The modules `topology`, `load`, `keyspaces` and `faults` each parse one part of the file and
//! enforce its limits.

mod faults;
mod keyspaces;
mod load;
mod mistake;
mod place;
#[cfg(test)]
mod tests;
mod units;

use std::fmt;

use serde::Deserialize;
use toml::Spanned;

use super::experiment::{Deed, Experiment, Fault, Place};
use super::promise::Promise;
pub(super) use faults::RESTART_EVERY_MS;
use faults::{RawFault, faults};
use keyspaces::{RawKeyspace, keyspaces};
use load::{RawLoad, load};
use mistake::Mistake;
use place::{RawLink, place};
use units::{LENGTH_MS_MAX, duration_ms};

/// Maximum number of operations in an experiment. The checkers keep all of them in memory.
const OPERATIONS_MAX: u64 = 2_000_000;
/// How long the load continues after the last fault, if the file specifies no `length`.
const AFTER_MS: u64 = 10_000;
const LENGTH_MS_MIN: u64 = 20_000;

/// An error in an experiment file, with its line number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadFile {
    /// The line number, starting at 1.
    pub line: usize,
    /// A description of the problem and of the expected input.
    pub what: String,
}

impl fmt::Display for BadFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.what)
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
    link: Vec<RawLink>,
    #[serde(default)]
    load: RawLoad,
    #[serde(default)]
    keyspace: Vec<Spanned<RawKeyspace>>,
    #[serde(default)]
    fault: Vec<Spanned<RawFault>>,
}

/// Parses and validates the experiment file `text`.
pub fn read(name: &str, text: &str) -> Result<Experiment, BadFile> {
    read_as(name, text, None)
}

/// Parses `experiment` again, with `nodes` nodes in each zone.
#[cfg(feature = "local")]
pub(super) fn with_nodes(of: &Experiment, nodes: u16) -> Result<Experiment, BadFile> {
    read_as(&of.name, &of.text, Some(nodes))
}

fn read_as(name: &str, text: &str, nodes: Option<u16>) -> Result<Experiment, BadFile> {
    let raw: RawFile = toml::from_str(text).map_err(|error| BadFile {
        line: line_of(text, error.span().map_or(0, |span| span.start)),
        what: error.message().to_owned(),
    })?;
    experiment(name, text, &raw, nodes).map_err(|mistake| BadFile {
        line: line_of(text, mistake.at.start),
        what: mistake.what,
    })
}

fn line_of(text: &str, at: usize) -> usize {
    let before = text.get(..at).unwrap_or(text);
    before.matches('\n').count() + 1
}

fn experiment(
    name: &str,
    text: &str,
    raw: &RawFile,
    nodes: Option<u16>,
) -> Result<Experiment, Mistake> {
    let place = place(raw)?;
    let place = Place {
        nodes: nodes.unwrap_or(place.nodes),
        ..place
    };
    let faults = faults(&raw.fault, &place)?;
    let ends = faults.iter().map(|fault| fault.at_ms + fault.for_ms);
    let last_ms = ends.max().unwrap_or(0);
    let length_ms = match &raw.length {
        None => (last_ms + AFTER_MS).max(LENGTH_MS_MIN),
        Some(length) => {
            let ms = duration_ms("length", length)?;
            if ms < last_ms || ms > LENGTH_MS_MAX {
                let what = format!(
                    "length: {} is out of range; the experiment must last until its last fault ends (at {last_ms} ms), and \
                     at most one hour",
                    length.get_ref()
                );
                return Err(Mistake::at(length, what));
            }
            ms
        }
    };
    if length_ms > LENGTH_MS_MAX {
        let at = raw.fault.last().map_or(0..0, Spanned::span);
        let what = "fault: the experiment would exceed the limit of one hour; reduce `at` or `for`, or set `length`".to_owned();
        return Err(Mistake { at, what });
    }
    let load = load(&raw.load)?;
    let clients = u64::from(load.clients + load.transactors) * u64::from(place.zone_count());
    let operations = clients * load.rate * length_ms.div_ceil(1_000);
    if operations > OPERATIONS_MAX {
        let at = raw.load.at().unwrap_or(0..0);
        let what = format!(
            "load: {operations} operations exceed the limit of {OPERATIONS_MAX}; reduce `clients`, `rate` or `length`"
        );
        return Err(Mistake { at, what });
    }
    let mut keyspaces = keyspaces(&raw.keyspace, &place, &load)?;
    let is_moved = |fault: &Fault| matches!(fault.deed, Deed::Alter(_) | Deed::Promote(_));
    if !faults.iter().any(is_moved) {
        // No fault would exercise `moves`, so omit it by default. If the file lists it explicitly,
        // it is reported as not tried.
        let unnamed = keyspaces.iter_mut().filter(|keyspace| !keyspace.is_named);
        unnamed.for_each(|keyspace| keyspace.promises.retain(|one| *one != Promise::Moves));
    }
    Ok(Experiment {
        name: name.to_owned(),
        about: raw.about.clone(),
        text: text.to_owned(),
        keyspaces,
        load,
        place,
        length_ms,
        faults,
    })
}
