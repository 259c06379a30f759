//! Parses the `[[keyspace]]` tables: the keyspaces to test, and the guarantees to check for each.

use meridian_causal::ZoneId;
use meridian_core::catalog::wan_settings::{ALL_LEASES_ZONES, ReadLeases};
use meridian_core::catalog::{AckRequirement, Mode, OnZoneLoss, Policy};
use serde::Deserialize;
use toml::Spanned;

use super::error::{ParseError, parse_choice, parse_in_range};
use super::faults::SHARDS_MAX;
use super::value_parsers::duration_ms;
use crate::experiments::experiment::{ExperimentKeyspace, ExperimentLoad, ReadConsistency};
use crate::experiments::guarantee::Guarantee;
use crate::experiments::topology::ClusterTopology;

/// Maximum number of keyspaces in an experiment. It is small because the report displays them side
/// by side.
const KEYSPACES_MAX: usize = 6;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct RawKeyspace {
    mode: Spanned<String>,
    label: Option<String>,
    ack: Option<Spanned<String>>,
    on_zone_loss: Option<Spanned<String>>,
    home: Option<Spanned<String>>,
    interval: Option<Spanned<String>>,
    read_leases: Option<Spanned<String>>,
    shards: Option<Spanned<u32>>,
    hold: Option<Spanned<Vec<String>>>,
}

pub(super) fn parse_keyspaces(
    raw: &[Spanned<RawKeyspace>],
    topology: &ClusterTopology,
    load: &ExperimentLoad,
) -> Result<Vec<ExperimentKeyspace>, ParseError> {
    if let Some(excess) = raw.get(KEYSPACES_MAX) {
        let message = format!("keyspace: an experiment can have at most {KEYSPACES_MAX} keyspaces");
        return Err(ParseError::at(excess, message));
    }
    if raw.is_empty() {
        return Ok(vec![ExperimentKeyspace {
            label: Mode::Async.name().to_owned(),
            policy: Policy::default(),
            shards: None,
            guarantees: parse_guarantees(None, Mode::Async, load)?,
            has_hold_list: false,
            read_leases: ReadLeases::Off,
        }]);
    }
    raw.iter()
        .map(|raw| parse_keyspace(raw.get_ref(), topology, load))
        .collect()
}

fn parse_read_leases(
    raw: &RawKeyspace,
    mode: Mode,
    topology: &ClusterTopology,
) -> Result<ReadLeases, ParseError> {
    check_applies("read-leases", raw.read_leases.as_ref(), mode, &[Mode::Sync])?;
    let is_supported = |leases: &ReadLeases| {
        *leases != ReadLeases::All || topology.zones.len() == ALL_LEASES_ZONES
    };
    let choices: Vec<_> = ReadLeases::ALL
        .into_iter()
        .filter(is_supported)
        .map(|leases| (leases.name(), leases))
        .collect();
    raw.read_leases
        .as_ref()
        .map_or(Ok(ReadLeases::Off), |given| {
            parse_choice("read-leases", given, &choices)
        })
}

fn parse_keyspace(
    raw: &RawKeyspace,
    topology: &ClusterTopology,
    load: &ExperimentLoad,
) -> Result<ExperimentKeyspace, ParseError> {
    let modes = [Mode::Async, Mode::Sync, Mode::Snapshot].map(|mode| (mode.name(), mode));
    let mode = parse_choice("mode", &raw.mode, &modes)?;
    let zones_min = match mode {
        Mode::Async => 1,
        Mode::Sync => 3,
        Mode::Snapshot => 2,
    };
    if topology.zones.len() < zones_min {
        let message = format!("mode: {} needs at least {zones_min} zones", mode.name());
        return Err(ParseError::at(&raw.mode, message));
    }
    check_applies("ack", raw.ack.as_ref(), mode, &[Mode::Sync])?;
    check_applies(
        "on-zone-loss",
        raw.on_zone_loss.as_ref(),
        mode,
        &[Mode::Sync],
    )?;
    check_applies(
        "home",
        raw.home.as_ref(),
        mode,
        &[Mode::Sync, Mode::Snapshot],
    )?;
    check_applies("interval", raw.interval.as_ref(), mode, &[Mode::Snapshot])?;
    let mut policy = Policy {
        mode,
        ..Policy::default()
    };
    if mode == Mode::Snapshot {
        (policy.home, policy.interval_ms) = (Some(ZoneId(1)), 1_000);
    }
    if let Some(ack) = &raw.ack {
        policy.ack = parse_choice(
            "ack",
            ack,
            &[
                ("majority", AckRequirement::Majority),
                ("all", AckRequirement::All),
            ],
        )?;
    }
    if let Some(loss) = &raw.on_zone_loss {
        let all = [
            ("refuse", OnZoneLoss::Refuse),
            ("degrade", OnZoneLoss::Degrade),
        ];
        policy.on_zone_loss = parse_choice("on-zone-loss", loss, &all)?;
    }
    if let Some(home) = &raw.home {
        let zones: Vec<(&str, u16)> = topology.zones.iter().map(String::as_str).zip(1..).collect();
        policy.home = Some(ZoneId(parse_choice("home", home, &zones)?));
    }
    if let Some(interval) = &raw.interval {
        policy.interval_ms = duration_ms("interval", interval)?.max(1);
    }
    let label = raw.label.clone().unwrap_or_else(|| default_label(&policy));
    Ok(ExperimentKeyspace {
        read_leases: parse_read_leases(raw, mode, topology)?,
        label,
        policy,
        shards: parse_shards(raw)?,
        guarantees: parse_guarantees(raw.hold.as_ref(), mode, load)?,
        has_hold_list: raw.hold.is_some(),
    })
}

fn parse_shards(raw: &RawKeyspace) -> Result<Option<u32>, ParseError> {
    let parse = |shards| parse_in_range("shards", Some(shards), 1, (1, SHARDS_MAX));
    raw.shards.as_ref().map(parse).transpose()
}

fn default_label(policy: &Policy) -> String {
    let all = if policy.ack == AckRequirement::All {
        ", all zones"
    } else {
        ""
    };
    format!("{}{all}", policy.mode.name())
}

/// Rejects a keyspace setting that does not apply to the replication mode `mode`, because the
/// file's author would expect it to have an effect. `modes` lists the modes that it applies to.
fn check_applies<T>(
    field: &str,
    given: Option<&Spanned<T>>,
    mode: Mode,
    modes: &[Mode],
) -> Result<(), ParseError> {
    match given {
        Some(given) if !modes.contains(&mode) => {
            let message = format!(
                "{field}: this setting does not apply to mode {}; remove it",
                mode.name()
            );
            Err(ParseError::at(given, message))
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns the guarantees to check for a keyspace: those listed in its `hold` setting, or else all
/// that `mode` provides at the load's read level.
fn parse_guarantees(
    hold: Option<&Spanned<Vec<String>>>,
    mode: Mode,
    load: &ExperimentLoad,
) -> Result<Vec<Guarantee>, ParseError> {
    let Some(hold) = hold else {
        let mut guarantees = Guarantee::for_mode(mode);
        guarantees.retain(|guarantee| {
            *guarantee != Guarantee::Linearizable || load.reads == ReadConsistency::Linearizable
        });
        return Ok(guarantees);
    };
    let parsed = hold.get_ref().iter().map(|name| {
        Guarantee::from_name(name).ok_or_else(|| {
            let names = Guarantee::ALL.map(Guarantee::name).join(", ");
            ParseError::at(
                hold,
                format!(
                    "hold: unknown guarantee {name:?} in this setting, expected one of {names}"
                ),
            )
        })
    });
    parsed.collect()
}
