//! Parses the topology of an experiment: its zones, its nodes, and the network delays between the
//! zones.

use serde::Deserialize;
use toml::Spanned;

use super::RawFile;
use super::mistake::{Mistake, within};
use super::units::{duration_ms, listed};
use crate::lab::experiment::Place;

/// Maximum number of zones, limited by the capacity of the simulator and of a single machine.
const ZONES_MAX: usize = 5;
/// Maximum number of nodes per zone.
const NODES_MAX: u16 = 3;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawLink {
    between: Spanned<Vec<String>>,
    delay: Spanned<String>,
}

pub(super) fn place(raw: &RawFile) -> Result<Place, Mistake> {
    let zones = match &raw.zones {
        None => ["a", "b", "c"].map(str::to_owned).to_vec(),
        Some(zones) => {
            check_zones(zones)?;
            zones.get_ref().clone()
        }
    };
    let delay_ms = match &raw.delay {
        None => 30,
        Some(delay) => delay_of(delay)?,
    };
    let count = zones.len();
    let mut place = Place {
        delays_ms: vec![vec![delay_ms; count]; count],
        zones,
        nodes: within("nodes", raw.nodes.as_ref(), 1, (1, NODES_MAX))?,
    };
    for link in &raw.link {
        let ends = listed("between", &link.between, &place.zones)?;
        let [a, b] = *ends.as_slice() else {
            return Err(Mistake::at(
                &link.between,
                "between: list exactly two zones",
            ));
        };
        let delay_ms = delay_of(&link.delay)?;
        for (from, to) in [(a, b), (b, a)] {
            if let Some(delay) = place
                .delays_ms
                .get_mut(from)
                .and_then(|row| row.get_mut(to))
            {
                *delay = delay_ms;
            }
        }
    }
    Ok(place)
}

fn delay_of(delay: &Spanned<String>) -> Result<u64, Mistake> {
    let ms = duration_ms("delay", delay)?;
    if ms > 1_000 {
        return Err(Mistake::at(
            delay,
            "delay: the one-way delay must be at most 1s",
        ));
    }
    Ok(ms)
}

/// Validates the zone names. A name may contain only letters, so that `a1` always denotes a node
/// and never a zone. `all` and `leader` are reserved as fault targets.
fn check_zones(zones: &Spanned<Vec<String>>) -> Result<(), Mistake> {
    let names = zones.get_ref();
    if names.is_empty() || names.len() > ZONES_MAX {
        let what = format!("zones: list 1 to {ZONES_MAX} zones, not {}", names.len());
        return Err(Mistake::at(zones, what));
    }
    for (place, name) in names.iter().enumerate() {
        let is_word = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_lowercase());
        let is_taken = names.iter().take(place).any(|other| other == name);
        if !is_word(name) || is_taken || ["all", "leader"].contains(&name.as_str()) {
            let what = format!(
                "zones: invalid zone name {name:?}; names must be unique, use only the letters a-z, and not be \"all\" or \"leader\""
            );
            return Err(Mistake::at(zones, what));
        }
    }
    Ok(())
}
