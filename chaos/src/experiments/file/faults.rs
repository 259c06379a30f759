//! Parses the `[[fault]]` tables. Each has a start (`at` or `after`), exactly one fault type, and
//! a duration (`for`).

use az::SaturatingAs;
use serde::Deserialize;
use toml::Spanned;

use super::error::{ParseError, parse_in_range};
use super::targets::{RawTargetNames, chosen_target, parse_links, parse_nodes, parse_target};
use super::value_parsers::{LENGTH_MS_MAX, duration_ms, offset_ms, parse_ms};
use crate::experiments::fault::{Fault, FaultType, Wait};
use crate::experiments::topology::ClusterTopology;
use meridian_core::catalog::Mode;

/// The interval between the nodes of a rolling restart. It is long enough for each node to be
/// running and reachable again before the next one stops.
pub(in crate::experiments) const RESTART_EVERY_MS: u64 = 5_000;

/// The default downtime of a node that loses its disk.
const DISK_LOSS_DOWNTIME_MS: u64 = 2_000;

/// Maximum number of faults in an experiment.
const FAULTS_MAX: usize = 1_000;

/// Maximum number of shards of an experiment's keyspace, whose nodes share one machine.
pub(super) const SHARDS_MAX: u32 = 256;

const FAULT_KEYS: &str = "cut, loss, slow, kill, pause, restart, lose-disk, fill-disk, slow-disk, clock, alter, split, promote";

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct RawFault {
    at: Option<Spanned<String>>,
    after: Option<Spanned<toml::Value>>,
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
    split: Option<Spanned<u32>>,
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
    let mut faults: Vec<Fault> = Vec::new();
    for table in raw {
        let mut first = parse_fault(table, topology)?;
        if let Some(previous) = faults.last() {
            if previous.after.is_some() != first.after.is_some() {
                let message =
                    "fault: `at` and `after` cannot be mixed; use one of them for all faults";
                return Err(ParseError::at(table, message));
            }
            if first.after.is_some() {
                first.at_ms += previous.at_ms + previous.for_ms;
            }
        }

        faults.extend(repeat(table, first)?);
        if faults.len() > FAULTS_MAX {
            let message = format!("fault: an experiment can have at most {FAULTS_MAX} faults");
            return Err(ParseError::at(table, message));
        }
    }
    Ok(faults)
}

/// Returns the occurrences that `every` and `times` specify, starting with `first`.
fn repeat(table: &Spanned<RawFault>, first: Fault) -> Result<Vec<Fault>, ParseError> {
    let raw = table.get_ref();
    let every_ms = match (first.after, &raw.every, &raw.times) {
        (Some(Wait::Time(pause_ms)), None, _) => pause_ms + first.for_ms,
        (Some(Wait::Writes(_) | Wait::Transfer), None, _) => first.for_ms,
        (Some(_), Some(every), _) => {
            let message =
                "every: this setting needs `at`; with `after`, `times` alone repeats the fault";
            return Err(ParseError::at(every, message));
        }
        (None, None, None) => return Ok(vec![first]),
        (None, Some(every), Some(_)) => parse_interval(every, first.for_ms)?,
        (None, Some(_), None) | (None, None, Some(_)) => {
            let message = "fault: a repeated fault needs both `every` and `times`";
            return Err(ParseError::at(table, message));
        }
    };

    let times = parse_in_range("times", raw.times.as_ref(), 1, (1, FAULTS_MAX))?;
    let occurrence = |nth: u64| Fault {
        at_ms: first.at_ms + nth * every_ms,
        ..first.clone()
    };
    Ok((0..).take(times).map(occurrence).collect())
}

fn parse_interval(every: &Spanned<String>, for_ms: u64) -> Result<u64, ParseError> {
    let every_ms = duration_ms("every", every)?;
    if every_ms <= for_ms || every_ms > LENGTH_MS_MAX {
        let message = format!(
            "every: the interval must be longer than the fault ({for_ms} ms), and at most one hour"
        );
        return Err(ParseError::at(every, message));
    }
    Ok(every_ms)
}

/// Returns the start time of a fault, which with `after` is relative to the end of the previous one.
fn parse_start(table: &Spanned<RawFault>) -> Result<(u64, Option<Wait>), ParseError> {
    match (&table.get_ref().at, &table.get_ref().after) {
        (Some(at), None) => Ok((duration_ms("at", at)?, None)),
        (None, Some(after)) => {
            let wait = parse_wait(after)?;
            Ok((
                if let Wait::Time(pause_ms) = wait {
                    pause_ms
                } else {
                    0
                },
                Some(wait),
            ))
        }
        (Some(_), Some(_)) | (None, None) => Err(ParseError::at(
            table,
            "fault: each [[fault]] needs either `at` or `after`",
        )),
    }
}

fn parse_wait(after: &Spanned<toml::Value>) -> Result<Wait, ParseError> {
    let wait = match (after.get_ref().as_integer(), after.get_ref().as_str()) {
        (Some(writes @ 1..), _) => Some(Wait::Writes(writes.unsigned_abs())),
        (_, Some("transfer")) => Some(Wait::Transfer),
        (_, text) => text.and_then(parse_ms).map(Wait::Time),
    };
    let message = "after: expected a duration such as \"5s\", a number of writes such as 1000, or \"transfer\"";
    wait.ok_or_else(|| ParseError::at(after, message))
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
    let (at_ms, after) = parse_start(spanned)?;
    if at_ms.saturating_add(for_ms) > LENGTH_MS_MAX {
        let message =
            "fault: the experiment would exceed the limit of one hour; reduce `at` or `for`";
        return Err(ParseError::at(spanned, message));
    }
    Ok(Fault {
        at_ms,
        after,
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
        let chosen = self
            .cut
            .as_ref()
            .and_then(|zones| match zones.get_ref().as_slice() {
                [name] => chosen_target(name),
                [..] => None,
            });
        if let Some(target) = chosen {
            kinds.push((FaultType::Isolate(target), DurationRule::Required));
        } else if let Some(zones) = &self.cut {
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
        if let Some(shards) = &self.split {
            let shards = parse_in_range("split", Some(shards), 2, (2, SHARDS_MAX))?;
            kinds.push((FaultType::Split(shards), DurationRule::Fixed(0)));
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
            FaultType::Isolate(_)
            | FaultType::Split(_)
            | FaultType::Kill(_)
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
