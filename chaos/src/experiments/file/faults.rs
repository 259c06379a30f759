//! Parses the `[[fault]]` tables. Each has a start time (`at`), exactly one fault type, and a
//! duration (`for`).

use az::SaturatingAs;
use serde::Deserialize;
use toml::Spanned;

use super::error::{ParseError, parse_in_range};
use super::value_parsers::{LENGTH_MS_MAX, duration_ms, offset_ms, zone_indexes};
use crate::experiments::experiment::{ClusterTopology, Fault, FaultTarget, FaultType};
use meridian_core::catalog::Mode;

/// The interval between the nodes of a rolling restart. It is long enough for each node to be
/// running and reachable again before the next one stops.
pub(in crate::experiments) const RESTART_EVERY_MS: u64 = 5_000;

/// The default downtime of a node that loses its disk.
const DISK_LOSS_DOWNTIME_MS: u64 = 2_000;

/// Maximum number of faults in an experiment.
const FAULTS_MAX: usize = 100;

const FAULT_KEYS: &str =
    "cut, loss, slow, kill, pause, restart, lose-disk, fill-disk, slow-disk, clock, alter, promote";

#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum RawTargetNames {
    One(String),
    Several(Vec<String>),
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct RawFault {
    at: Spanned<String>,
    r#for: Option<Spanned<String>>,
    every: Option<Spanned<String>>,
    times: Option<Spanned<usize>>,
    cut: Option<Spanned<Vec<String>>>,
    loss: Option<Spanned<Vec<String>>>,
    slow: Option<Spanned<Vec<String>>>,
    one_way: Option<Spanned<bool>>,
    flap: Option<Spanned<String>>,
    by: Option<Spanned<String>>,
    kill: Option<Spanned<RawTargetNames>>,
    pause: Option<Spanned<RawTargetNames>>,
    restart: Option<Spanned<RawTargetNames>>,
    lose_disk: Option<Spanned<RawTargetNames>>,
    fill_disk: Option<Spanned<RawTargetNames>>,
    slow_disk: Option<Spanned<RawTargetNames>>,
    clock: Option<Spanned<RawTargetNames>>,
    alter: Option<Spanned<String>>,
    promote: Option<Spanned<String>>,
}

/// How a fault type determines its duration.
#[derive(Clone, Copy)]
enum DurationRule {
    /// The file must specify the duration.
    Required,
    /// The file may specify the duration, which defaults to this many milliseconds.
    Optional(u64),
    /// The duration is this many milliseconds, and the file must not specify one.
    Fixed(u64),
}

/// Returns each occurrence of each fault.
pub(super) fn parse_faults(
    raw: &[Spanned<RawFault>],
    topology: &ClusterTopology,
) -> Result<Vec<Fault>, ParseError> {
    let mut faults = Vec::new();
    for table in raw {
        faults.extend(repeat(table, parse_fault(table, topology)?)?);
        if faults.len() > FAULTS_MAX {
            let message = format!("fault: an experiment can have at most {FAULTS_MAX} faults");
            return Err(ParseError::at(table, message));
        }
    }
    Ok(faults)
}

/// Returns the occurrences that `every` and `times` specify, starting with `first`.
fn repeat(table: &Spanned<RawFault>, first: Fault) -> Result<Vec<Fault>, ParseError> {
    let (every, times) = match (&table.get_ref().every, &table.get_ref().times) {
        (None, None) => return Ok(vec![first]),
        (Some(every), Some(times)) => (every, times),
        (Some(_), None) | (None, Some(_)) => {
            return Err(ParseError::at(
                table,
                "fault: a repeated fault needs both `every` and `times`",
            ));
        }
    };

    let every_ms = duration_ms("every", every)?;
    if every_ms <= first.for_ms || every_ms > LENGTH_MS_MAX {
        let message = format!(
            "every: the interval must be longer than the fault ({} ms), and at most one hour",
            first.for_ms
        );
        return Err(ParseError::at(every, message));
    }

    let times = parse_in_range("times", Some(times), 1, (1, FAULTS_MAX))?;
    let occurrence = |nth: u64| Fault {
        at_ms: first.at_ms + nth * every_ms,
        ..first.clone()
    };
    Ok((0..).take(times).map(occurrence).collect())
}

fn parse_fault(
    spanned: &Spanned<RawFault>,
    topology: &ClusterTopology,
) -> Result<Fault, ParseError> {
    let raw = spanned.get_ref();
    let mut kinds = raw.fault_types(topology)?.into_iter();
    let (Some((kind, duration)), None) = (kinds.next(), kinds.next()) else {
        let message =
            format!("fault: each [[fault]] needs exactly one of these keys: {FAULT_KEYS}");
        return Err(ParseError::at(spanned, message));
    };
    raw.check_options(&kind)?;
    let for_ms = match (duration, &raw.r#for) {
        (DurationRule::Required | DurationRule::Optional(_), Some(duration)) => {
            duration_ms("for", duration)?
        }
        (DurationRule::Optional(ms) | DurationRule::Fixed(ms), None) => ms,
        (DurationRule::Required, None) => {
            return Err(ParseError::at(
                spanned,
                "fault: `for` is missing; add a duration such as for = \"10s\"",
            ));
        }
        (DurationRule::Fixed(_), Some(duration)) => {
            return Err(ParseError::at(
                duration,
                "for: this kind of fault has no duration; remove the `for` setting",
            ));
        }
    };
    let at_ms = duration_ms("at", &raw.at)?;
    if at_ms.saturating_add(for_ms) > LENGTH_MS_MAX {
        let message =
            "fault: the experiment would exceed the limit of one hour; reduce `at` or `for`";
        return Err(ParseError::at(spanned, message));
    }
    Ok(Fault {
        at_ms,
        for_ms,
        kind,
    })
}

impl RawFault {
    /// Returns every fault type that this `[[fault]]` table of the experiment file specifies. A
    /// valid table has exactly one.
    fn fault_types(
        &self,
        topology: &ClusterTopology,
    ) -> Result<Vec<(FaultType, DurationRule)>, ParseError> {
        let mut kinds = self.link_faults(topology)?;
        kinds.extend(self.node_faults(topology)?);
        kinds.extend(self.operator_faults(topology)?);
        Ok(kinds)
    }

    fn link_faults(
        &self,
        topology: &ClusterTopology,
    ) -> Result<Vec<(FaultType, DurationRule)>, ParseError> {
        let mut kinds = Vec::new();
        let one_way = self
            .one_way
            .as_ref()
            .is_some_and(|one_way| *one_way.get_ref());
        let links = |field, zones| parse_links(field, zones, one_way, topology);
        if let Some(zones) = &self.cut {
            let flap = self.flap.as_ref().map(|flap| duration_ms("flap", flap));
            let flap = flap.transpose()?.map(|ms| ms.max(10));
            kinds.push((
                FaultType::Partition(links("cut", zones)?, flap),
                DurationRule::Required,
            ));
        }
        if let Some(zones) = &self.loss {
            kinds.push((
                FaultType::MessageLoss(links("loss", zones)?),
                DurationRule::Required,
            ));
        }
        if let Some(zones) = &self.slow {
            let by = self.by.as_ref();
            let by = by.ok_or_else(|| {
                ParseError::at(
                    zones,
                    "slow: `by` is missing; add a delay such as by = \"200ms\"",
                )
            })?;
            let slow = FaultType::Delay(links("slow", zones)?, duration_ms("by", by)?.min(10_000));
            kinds.push((slow, DurationRule::Required));
        }
        Ok(kinds)
    }

    fn node_faults(
        &self,
        topology: &ClusterTopology,
    ) -> Result<Vec<(FaultType, DurationRule)>, ParseError> {
        let mut kinds = Vec::new();
        if let Some(names) = &self.kill {
            kinds.push((
                FaultType::Kill(parse_target("kill", names, topology)?),
                DurationRule::Required,
            ));
        }
        if let Some(names) = &self.pause {
            kinds.push((
                FaultType::Pause(parse_target("pause", names, topology)?),
                DurationRule::Required,
            ));
        }
        if let Some(names) = &self.restart {
            let nodes = parse_nodes("restart", names, topology)?;
            let total_ms = nodes.len().saturating_as::<u64>() * RESTART_EVERY_MS;
            kinds.push((FaultType::Restart(nodes), DurationRule::Fixed(total_ms)));
        }
        if let Some(names) = &self.lose_disk {
            let lost = FaultType::LoseDisk(parse_target("lose-disk", names, topology)?);
            kinds.push((lost, DurationRule::Optional(DISK_LOSS_DOWNTIME_MS)));
        }
        if let Some(names) = &self.fill_disk {
            kinds.push((
                FaultType::FillDisk(parse_target("fill-disk", names, topology)?),
                DurationRule::Required,
            ));
        }
        if let Some(names) = &self.slow_disk {
            let slow = FaultType::SlowDisk(parse_target("slow-disk", names, topology)?);
            kinds.push((slow, DurationRule::Required));
        }
        if let Some(names) = &self.clock {
            let by = self.by.as_ref();
            let by = by.ok_or_else(|| {
                ParseError::at(
                    names,
                    "clock: `by` is missing; add an offset such as by = \"+2h\"",
                )
            })?;
            let set =
                FaultType::SetClock(parse_nodes("clock", names, topology)?, offset_ms("by", by)?);
            kinds.push((set, DurationRule::Fixed(0)));
        }
        Ok(kinds)
    }

    fn operator_faults(
        &self,
        topology: &ClusterTopology,
    ) -> Result<Vec<(FaultType, DurationRule)>, ParseError> {
        let mut kinds = Vec::new();
        if let Some(mode) = &self.alter {
            let found = Mode::from_name(mode.get_ref());
            let found = found.ok_or_else(|| {
                let message = format!(
                    "alter: unknown mode {:?}, expected async, sync or snapshot",
                    mode.get_ref()
                );
                ParseError::at(mode, message)
            })?;
            kinds.push((FaultType::ChangeMode(found), DurationRule::Fixed(0)));
        }
        if let Some(zone) = &self.promote {
            let found = topology
                .zones
                .iter()
                .position(|name| name == zone.get_ref());
            let found = found.ok_or_else(|| {
                let message = format!(
                    "promote: unknown zone {:?}, expected one of {}",
                    zone.get_ref(),
                    topology.zones.join(", ")
                );
                ParseError::at(zone, message)
            })?;
            kinds.push((FaultType::Promote(found), DurationRule::Fixed(0)));
        }
        Ok(kinds)
    }

    /// Rejects settings that do not apply to this fault type, because the file's author would
    /// expect them to have an effect.
    fn check_options(&self, kind: &FaultType) -> Result<(), ParseError> {
        let (uses_one_way, uses_flap, uses_by) = match kind {
            FaultType::Partition(..) => (true, true, false),
            FaultType::MessageLoss(_) => (true, false, false),
            FaultType::Delay(..) => (true, false, true),
            FaultType::SetClock(..) => (false, false, true),
            FaultType::Kill(_)
            | FaultType::Pause(_)
            | FaultType::Restart(_)
            | FaultType::LoseDisk(_)
            | FaultType::FillDisk(_)
            | FaultType::SlowDisk(_)
            | FaultType::ChangeMode(_)
            | FaultType::Promote(_) => (false, false, false),
        };
        let options = [
            (
                "one-way",
                uses_one_way,
                self.one_way.as_ref().map(Spanned::span),
            ),
            ("flap", uses_flap, self.flap.as_ref().map(Spanned::span)),
            ("by", uses_by, self.by.as_ref().map(Spanned::span)),
        ];
        let unused = options
            .into_iter()
            .find_map(|(field, applies, span)| span.filter(|_| !applies).map(|span| (field, span)));
        match unused {
            Some((field, span)) => Err(ParseError {
                span,
                message: format!(
                    "{field}: this setting does not apply to this kind of fault; remove it"
                ),
            }),
            None => Ok(()),
        }
    }
}

/// Returns the links between the listed zones. If only one zone is listed, returns its links to all
/// other zones.
fn parse_links(
    field: &str,
    zones: &Spanned<Vec<String>>,
    one_way: bool,
    topology: &ClusterTopology,
) -> Result<Vec<(usize, usize)>, ParseError> {
    let indexes = zone_indexes(field, zones, &topology.zones)?;
    let mut links = Vec::new();
    match *indexes.as_slice() {
        [] => {
            return Err(ParseError::at(
                zones,
                format!("{field}: list at least one zone"),
            ));
        }
        [zone] => {
            let others = (0..topology.zones.len()).filter(|other| *other != zone);
            links.extend(others.map(|other| (zone, other)));
        }
        [_, _, _, ..] if one_way => {
            let message = format!(
                "{field}: with one-way = true, list one zone (the sender) or two (the sender and the receiver)"
            );
            return Err(ParseError::at(zones, message));
        }
        [..] => {
            for (nth, from) in indexes.iter().enumerate() {
                links.extend(indexes.iter().skip(nth + 1).map(|to| (*from, *to)));
            }
        }
    }
    if links.is_empty() || links.iter().any(|(from, to)| from == to) {
        let message = format!("{field}: this fault needs two different zones");
        return Err(ParseError::at(zones, message));
    }
    if !one_way {
        let reversed: Vec<(usize, usize)> = links.iter().map(|(from, to)| (*to, *from)).collect();
        links.extend(reversed);
    }
    Ok(links)
}

/// Parses a list of target nodes like `parse_target`, but rejects `leader`.
fn parse_nodes(
    field: &str,
    names: &Spanned<RawTargetNames>,
    topology: &ClusterTopology,
) -> Result<Vec<usize>, ParseError> {
    match parse_target(field, names, topology)? {
        FaultTarget::Nodes(nodes) => Ok(nodes),
        FaultTarget::Leader => {
            let message = format!(
                "{field}: \"leader\" is not supported here; specify nodes, zones or \"all\""
            );
            Err(ParseError::at(names, message))
        }
    }
}

/// Parses the target of a fault: node names, zone names (which select all nodes of the zone),
/// `all`, or `leader`.
fn parse_target(
    field: &str,
    names: &Spanned<RawTargetNames>,
    topology: &ClusterTopology,
) -> Result<FaultTarget, ParseError> {
    let given = match names.get_ref() {
        RawTargetNames::One(name) => std::slice::from_ref(name),
        RawTargetNames::Several(names) => names.as_slice(),
    };
    if given.iter().any(|name| name == "leader") {
        let problem = "\"leader\" cannot be combined with other targets";
        return match given {
            [_] => Ok(FaultTarget::Leader),
            [..] => Err(ParseError::at(names, format!("{field}: {problem}"))),
        };
    }
    let mut nodes = Vec::new();
    for name in given {
        let all = 0..topology.node_count();
        let matching: Vec<usize> = match topology.zones.iter().position(|zone| zone == name) {
            Some(zone) => topology.zone_nodes(zone).collect(),
            None if name == "all" => all.collect(),
            None => all
                .filter(|node| topology.node_name(*node) == *name)
                .collect(),
        };
        if matching.is_empty() {
            let zone = topology.zones.first().map_or("", String::as_str);
            let message = format!(
                "{field}: unknown target {name:?}, expected a node such as {zone}1, a zone ({}), \"all\" or \"leader\"",
                topology.zones.join(", ")
            );
            return Err(ParseError::at(names, message));
        }
        nodes.extend(matching);
    }
    nodes.sort_unstable();
    nodes.dedup();
    if nodes.is_empty() {
        return Err(ParseError::at(
            names,
            format!("{field}: list at least one node"),
        ));
    }
    Ok(FaultTarget::Nodes(nodes))
}
