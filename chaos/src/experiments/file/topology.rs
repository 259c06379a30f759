//! Parses the topology of an experiment: its zones, its nodes, and the network delays between the
//! zones.

use serde::Deserialize;
use toml::Spanned;

use super::RawFile;
use super::error::{ParseError, parse_in_range};
use super::value_parsers::{duration_ms, zone_indexes};
use crate::experiments::topology::ClusterTopology;

/// Maximum number of zones, limited by the capacity of the simulator and of a single machine.
const ZONES_MAX: usize = 5;
/// Maximum number of nodes per zone.
const NODES_MAX: u16 = 5;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawLink {
    between: Spanned<Vec<String>>,
    delay: Spanned<String>,
}

pub(super) fn parse_topology(raw: &RawFile) -> Result<ClusterTopology, ParseError> {
    let zones = match &raw.zones {
        None => ["a", "b", "c"].map(str::to_owned).to_vec(),
        Some(zones) => {
            check_zones(zones)?;
            zones.get_ref().clone()
        }
    };
    let delay_ms = match &raw.delay {
        None => 30,
        Some(delay) => parse_delay(delay)?,
    };
    let count = zones.len();
    let mut topology = ClusterTopology {
        delays_ms: vec![vec![delay_ms; count]; count],
        zones,
        nodes_per_zone: parse_in_range("nodes", raw.nodes.as_ref(), 1, (1, NODES_MAX))?,
    };
    for link in &raw.link {
        let ends = zone_indexes("between", &link.between, &topology.zones)?;
        let [a, b] = *ends.as_slice() else {
            return Err(ParseError::at(
                &link.between,
                "between: list exactly two zones",
            ));
        };
        let delay_ms = parse_delay(&link.delay)?;
        for (from, to) in [(a, b), (b, a)] {
            if let Some(delay) = topology
                .delays_ms
                .get_mut(from)
                .and_then(|row| row.get_mut(to))
            {
                *delay = delay_ms;
            }
        }
    }
    Ok(topology)
}

fn parse_delay(delay: &Spanned<String>) -> Result<u64, ParseError> {
    let ms = duration_ms("delay", delay)?;
    if ms > 1_000 {
        return Err(ParseError::at(
            delay,
            "delay: the one-way delay must be at most 1s",
        ));
    }
    Ok(ms)
}

/// Validates the zone names. A name may contain only letters, so that `a1` always denotes a node
/// and never a zone. `all` and `leader` are reserved as fault targets.
fn check_zones(zones: &Spanned<Vec<String>>) -> Result<(), ParseError> {
    let names = zones.get_ref();
    if names.is_empty() || names.len() > ZONES_MAX {
        let message = format!("zones: list 1 to {ZONES_MAX} zones, not {}", names.len());
        return Err(ParseError::at(zones, message));
    }
    for (index, name) in names.iter().enumerate() {
        let is_lowercase =
            |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_lowercase());
        let is_duplicate = names.iter().take(index).any(|other| other == name);
        if !is_lowercase(name) || is_duplicate || ["all", "leader"].contains(&name.as_str()) {
            let message = format!(
                "zones: invalid zone name {name:?}; names must be unique, use only the letters a-z, and not be \"all\" or \"leader\""
            );
            return Err(ParseError::at(zones, message));
        }
    }
    Ok(())
}
