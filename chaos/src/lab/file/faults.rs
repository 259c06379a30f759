//! Parses the `[[fault]]` tables. Each has a start time (`at`), exactly one fault type, and a
//! duration (`for`).

use serde::Deserialize;
use toml::Spanned;

use super::mistake::Mistake;
use super::units::{LENGTH_MS_MAX, duration_ms, listed, offset_ms};
use crate::lab::experiment::{Deed, Fault, Place, Whom};
use meridian_core::catalog::Mode;

/// The interval between the nodes of a rolling restart. It is long enough for each node to be
/// running and reachable again before the next one stops.
pub(in crate::lab) const RESTART_EVERY_MS: u64 = 5_000;

/// The default downtime of a node that loses its disk.
const REPLACED_AFTER_MS: u64 = 2_000;

/// Maximum number of faults in an experiment.
const FAULTS_MAX: usize = 100;

const DEEDS: &str =
    "cut, loss, slow, kill, pause, restart, lose-disk, fill-disk, clock, alter, promote";

#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum Names {
    One(String),
    Several(Vec<String>),
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct RawFault {
    at: Spanned<String>,
    r#for: Option<Spanned<String>>,
    cut: Option<Spanned<Vec<String>>>,
    loss: Option<Spanned<Vec<String>>>,
    slow: Option<Spanned<Vec<String>>>,
    one_way: Option<Spanned<bool>>,
    flap: Option<Spanned<String>>,
    by: Option<Spanned<String>>,
    kill: Option<Spanned<Names>>,
    pause: Option<Spanned<Names>>,
    restart: Option<Spanned<Names>>,
    lose_disk: Option<Spanned<Names>>,
    fill_disk: Option<Spanned<Names>>,
    clock: Option<Spanned<Names>>,
    alter: Option<Spanned<String>>,
    promote: Option<Spanned<String>>,
}

/// How a fault type determines its duration.
#[derive(Clone, Copy)]
enum Lasts {
    /// The file must specify the duration.
    AsLong,
    /// The file may specify the duration, which defaults to this many milliseconds.
    Or(u64),
    /// The duration is this many milliseconds, and the file must not specify one.
    Fixed(u64),
}

pub(super) fn faults(raw: &[Spanned<RawFault>], place: &Place) -> Result<Vec<Fault>, Mistake> {
    if let Some(beyond) = raw.get(FAULTS_MAX) {
        return Err(Mistake::at(
            beyond,
            format!("fault: an experiment can have at most {FAULTS_MAX} faults"),
        ));
    }
    raw.iter().map(|raw| fault(raw, place)).collect()
}

fn fault(spanned: &Spanned<RawFault>, place: &Place) -> Result<Fault, Mistake> {
    let raw = spanned.get_ref();
    let mut found = raw.deeds(place)?.into_iter();
    let (Some((deed, lasts)), None) = (found.next(), found.next()) else {
        let what = format!("fault: each [[fault]] needs exactly one of these keys: {DEEDS}");
        return Err(Mistake::at(spanned, what));
    };
    raw.check_extras(&deed)?;
    let for_ms = match (lasts, &raw.r#for) {
        (Lasts::AsLong | Lasts::Or(_), Some(lasts)) => duration_ms("for", lasts)?,
        (Lasts::Or(ms) | Lasts::Fixed(ms), None) => ms,
        (Lasts::AsLong, None) => {
            return Err(Mistake::at(
                spanned,
                "fault: `for` is missing; add a duration such as for = \"10s\"",
            ));
        }
        (Lasts::Fixed(_), Some(lasts)) => {
            return Err(Mistake::at(
                lasts,
                "for: this kind of fault has no duration; remove the `for` setting",
            ));
        }
    };
    let at_ms = duration_ms("at", &raw.at)?;
    if at_ms.saturating_add(for_ms) > LENGTH_MS_MAX {
        let what = "fault: the experiment would exceed the limit of one hour; reduce `at` or `for`";
        return Err(Mistake::at(spanned, what));
    }
    Ok(Fault {
        at_ms,
        for_ms,
        deed,
    })
}

impl RawFault {
    /// Returns every fault type that this table specifies. A valid table has exactly one.
    fn deeds(&self, place: &Place) -> Result<Vec<(Deed, Lasts)>, Mistake> {
        let mut deeds = self.of_links(place)?;
        deeds.extend(self.of_nodes(place)?);
        deeds.extend(self.of_operators(place)?);
        Ok(deeds)
    }

    fn of_links(&self, place: &Place) -> Result<Vec<(Deed, Lasts)>, Mistake> {
        let mut deeds = Vec::new();
        let one_way = self
            .one_way
            .as_ref()
            .is_some_and(|one_way| *one_way.get_ref());
        let links = |field, zones| links(field, zones, one_way, place);
        if let Some(zones) = &self.cut {
            let flap = self.flap.as_ref().map(|flap| duration_ms("flap", flap));
            let flap = flap.transpose()?.map(|ms| ms.max(10));
            deeds.push((Deed::Cut(links("cut", zones)?, flap), Lasts::AsLong));
        }
        if let Some(zones) = &self.loss {
            deeds.push((Deed::Loss(links("loss", zones)?), Lasts::AsLong));
        }
        if let Some(zones) = &self.slow {
            let by = self.by.as_ref();
            let by = by.ok_or_else(|| {
                Mistake::at(
                    zones,
                    "slow: `by` is missing; add a delay such as by = \"200ms\"",
                )
            })?;
            let slow = Deed::Slow(links("slow", zones)?, duration_ms("by", by)?.min(10_000));
            deeds.push((slow, Lasts::AsLong));
        }
        Ok(deeds)
    }

    fn of_nodes(&self, place: &Place) -> Result<Vec<(Deed, Lasts)>, Mistake> {
        let mut deeds = Vec::new();
        if let Some(names) = &self.kill {
            deeds.push((Deed::Kill(whom("kill", names, place)?), Lasts::AsLong));
        }
        if let Some(names) = &self.pause {
            deeds.push((Deed::Pause(whom("pause", names, place)?), Lasts::AsLong));
        }
        if let Some(names) = &self.restart {
            let nodes = nodes("restart", names, place)?;
            let all_ms = u64::try_from(nodes.len()).unwrap_or(u64::MAX) * RESTART_EVERY_MS;
            deeds.push((Deed::Restart(nodes), Lasts::Fixed(all_ms)));
        }
        if let Some(names) = &self.lose_disk {
            let lost = Deed::LoseDisk(whom("lose-disk", names, place)?);
            deeds.push((lost, Lasts::Or(REPLACED_AFTER_MS)));
        }
        if let Some(names) = &self.fill_disk {
            deeds.push((
                Deed::FillDisk(whom("fill-disk", names, place)?),
                Lasts::AsLong,
            ));
        }
        if let Some(names) = &self.clock {
            let by = self.by.as_ref();
            let by = by.ok_or_else(|| {
                Mistake::at(
                    names,
                    "clock: `by` is missing; add an offset such as by = \"+2h\"",
                )
            })?;
            let set = Deed::SetClock(nodes("clock", names, place)?, offset_ms("by", by)?);
            deeds.push((set, Lasts::Fixed(0)));
        }
        Ok(deeds)
    }

    fn of_operators(&self, place: &Place) -> Result<Vec<(Deed, Lasts)>, Mistake> {
        let mut deeds = Vec::new();
        if let Some(mode) = &self.alter {
            let found = Mode::named(mode.get_ref());
            let found = found.ok_or_else(|| {
                let what = format!(
                    "alter: unknown mode {:?}, expected async, sync or snapshot",
                    mode.get_ref()
                );
                Mistake::at(mode, what)
            })?;
            deeds.push((Deed::Alter(found), Lasts::Fixed(0)));
        }
        if let Some(zone) = &self.promote {
            let found = place.zones.iter().position(|name| name == zone.get_ref());
            let found = found.ok_or_else(|| {
                let what = format!(
                    "promote: unknown zone {:?}, expected one of {}",
                    zone.get_ref(),
                    place.zones.join(", ")
                );
                Mistake::at(zone, what)
            })?;
            deeds.push((Deed::Promote(found), Lasts::Fixed(0)));
        }
        Ok(deeds)
    }

    /// Rejects settings that do not apply to this fault type, because the file's author would
    /// expect them to have an effect.
    fn check_extras(&self, deed: &Deed) -> Result<(), Mistake> {
        let (of_links, flaps, by) = match deed {
            Deed::Cut(..) => (true, true, false),
            Deed::Loss(_) => (true, false, false),
            Deed::Slow(..) => (true, false, true),
            Deed::SetClock(..) => (false, false, true),
            Deed::Kill(_)
            | Deed::Pause(_)
            | Deed::Restart(_)
            | Deed::LoseDisk(_)
            | Deed::FillDisk(_)
            | Deed::Alter(_)
            | Deed::Promote(_) => (false, false, false),
        };
        let extras = [
            (
                "one-way",
                of_links,
                self.one_way.as_ref().map(Spanned::span),
            ),
            ("flap", flaps, self.flap.as_ref().map(Spanned::span)),
            ("by", by, self.by.as_ref().map(Spanned::span)),
        ];
        let idle = extras
            .into_iter()
            .find_map(|(field, means, at)| at.filter(|_| !means).map(|at| (field, at)));
        match idle {
            Some((field, at)) => Err(Mistake {
                at,
                what: format!(
                    "{field}: this setting does not apply to this kind of fault; remove it"
                ),
            }),
            None => Ok(()),
        }
    }
}

/// Returns the links between the listed zones. If only one zone is listed, returns its links to all
/// other zones.
fn links(
    field: &str,
    zones: &Spanned<Vec<String>>,
    one_way: bool,
    place: &Place,
) -> Result<Vec<(usize, usize)>, Mistake> {
    let named = listed(field, zones, &place.zones)?;
    let mut links = Vec::new();
    match *named.as_slice() {
        [] => {
            return Err(Mistake::at(
                zones,
                format!("{field}: list at least one zone"),
            ));
        }
        [zone] => {
            let others = (0..place.zones.len()).filter(|other| *other != zone);
            links.extend(others.map(|other| (zone, other)));
        }
        [_, _, _, ..] if one_way => {
            let what = format!(
                "{field}: with one-way = true, list one zone (the sender) or two (the sender and the receiver)"
            );
            return Err(Mistake::at(zones, what));
        }
        [..] => {
            for (nth, from) in named.iter().enumerate() {
                links.extend(named.iter().skip(nth + 1).map(|to| (*from, *to)));
            }
        }
    }
    if links.is_empty() || links.iter().any(|(from, to)| from == to) {
        let what = format!("{field}: this fault needs two different zones");
        return Err(Mistake::at(zones, what));
    }
    if !one_way {
        let back: Vec<(usize, usize)> = links.iter().map(|(from, to)| (*to, *from)).collect();
        links.extend(back);
    }
    Ok(links)
}

/// Parses a list of target nodes like `parse_target`, but rejects `leader`.
fn nodes(field: &str, names: &Spanned<Names>, place: &Place) -> Result<Vec<usize>, Mistake> {
    match whom(field, names, place)? {
        Whom::Nodes(nodes) => Ok(nodes),
        Whom::Leader => {
            let what = format!(
                "{field}: \"leader\" is not supported here; specify nodes, zones or \"all\""
            );
            Err(Mistake::at(names, what))
        }
    }
}

/// Parses the target of a fault: node names, zone names (which select all nodes of the zone),
/// `all`, or `leader`.
fn whom(field: &str, names: &Spanned<Names>, place: &Place) -> Result<Whom, Mistake> {
    let given = match names.get_ref() {
        Names::One(name) => std::slice::from_ref(name),
        Names::Several(names) => names.as_slice(),
    };
    if given.iter().any(|name| name == "leader") {
        let alone = "\"leader\" cannot be combined with other targets";
        return match given {
            [_] => Ok(Whom::Leader),
            [..] => Err(Mistake::at(names, format!("{field}: {alone}"))),
        };
    }
    let mut nodes = Vec::new();
    for name in given {
        let all = 0..place.node_count();
        let named: Vec<usize> = match place.zones.iter().position(|zone| zone == name) {
            Some(zone) => place.nodes_of(zone).collect(),
            None if name == "all" => all.collect(),
            None => all.filter(|node| place.node_name(*node) == *name).collect(),
        };
        if named.is_empty() {
            let zone = place.zones.first().map_or("", String::as_str);
            let what = format!(
                "{field}: unknown target {name:?}, expected a node such as {zone}1, a zone ({}), \"all\" or \"leader\"",
                place.zones.join(", ")
            );
            return Err(Mistake::at(names, what));
        }
        nodes.extend(named);
    }
    nodes.sort_unstable();
    nodes.dedup();
    if nodes.is_empty() {
        return Err(Mistake::at(
            names,
            format!("{field}: list at least one node"),
        ));
    }
    Ok(Whom::Nodes(nodes))
}
