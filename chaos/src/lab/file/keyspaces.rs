//! Parses the `[[keyspace]]` tables: the keyspaces to test, and the guarantees to check for each.

use meridian_causal::ZoneId;
use meridian_core::catalog::{Ack, Mode, OnZoneLoss, Policy};
use serde::Deserialize;
use toml::Spanned;

use super::mistake::{Mistake, one_of};
use super::units::duration_ms;
use crate::lab::experiment::{Keyspace, Load, Place, Reads};
use crate::lab::promise::Promise;

/// Maximum number of keyspaces, because the report displays them side by side.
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
    hold: Option<Spanned<Vec<String>>>,
}

pub(super) fn keyspaces(
    raw: &[Spanned<RawKeyspace>],
    place: &Place,
    load: &Load,
) -> Result<Vec<Keyspace>, Mistake> {
    if let Some(beyond) = raw.get(KEYSPACES_MAX) {
        let what = format!("keyspace: an experiment can have at most {KEYSPACES_MAX} keyspaces");
        return Err(Mistake::at(beyond, what));
    }
    if raw.is_empty() {
        return Ok(vec![Keyspace {
            label: Mode::Async.name().to_owned(),
            policy: Policy::default(),
            promises: promises(None, Mode::Async, load)?,
            is_named: false,
        }]);
    }
    raw.iter()
        .map(|raw| keyspace(raw.get_ref(), place, load))
        .collect()
}

fn keyspace(raw: &RawKeyspace, place: &Place, load: &Load) -> Result<Keyspace, Mistake> {
    let modes = [Mode::Async, Mode::Sync, Mode::Snapshot].map(|mode| (mode.name(), mode));
    let mode = one_of("mode", &raw.mode, &modes)?;
    let least = match mode {
        Mode::Async => 1,
        Mode::Sync => 3,
        Mode::Snapshot => 2,
    };
    if place.zones.len() < least {
        let what = format!("mode: {} needs at least {least} zones", mode.name());
        return Err(Mistake::at(&raw.mode, what));
    }
    only("ack", raw.ack.as_ref(), mode, &[Mode::Sync])?;
    only(
        "on-zone-loss",
        raw.on_zone_loss.as_ref(),
        mode,
        &[Mode::Sync],
    )?;
    only(
        "home",
        raw.home.as_ref(),
        mode,
        &[Mode::Sync, Mode::Snapshot],
    )?;
    only("interval", raw.interval.as_ref(), mode, &[Mode::Snapshot])?;
    let mut policy = Policy {
        mode,
        ..Policy::default()
    };
    if mode == Mode::Snapshot {
        (policy.home, policy.interval_ms) = (Some(ZoneId(1)), 1_000);
    }
    if let Some(ack) = &raw.ack {
        policy.ack = one_of(
            "ack",
            ack,
            &[("majority", Ack::Majority), ("all", Ack::All)],
        )?;
    }
    if let Some(loss) = &raw.on_zone_loss {
        let all = [
            ("refuse", OnZoneLoss::Refuse),
            ("degrade", OnZoneLoss::Degrade),
        ];
        policy.on_zone_loss = one_of("on-zone-loss", loss, &all)?;
    }
    if let Some(home) = &raw.home {
        let zones: Vec<(&str, u16)> = place.zones.iter().map(String::as_str).zip(1..).collect();
        policy.home = Some(ZoneId(one_of("home", home, &zones)?));
    }
    if let Some(interval) = &raw.interval {
        policy.interval_ms = duration_ms("interval", interval)?.max(1);
    }
    let label = raw.label.clone().unwrap_or_else(|| label_of(&policy));
    Ok(Keyspace {
        label,
        policy,
        promises: promises(raw.hold.as_ref(), mode, load)?,
        is_named: raw.hold.is_some(),
    })
}

fn label_of(policy: &Policy) -> String {
    let all = if policy.ack == Ack::All {
        ", all zones"
    } else {
        ""
    };
    format!("{}{all}", policy.mode.name())
}

/// Rejects a setting unless `mode` is one of the `modes` that it applies to, because the file's
/// author would expect it to have an effect.
fn only<T>(
    field: &str,
    given: Option<&Spanned<T>>,
    mode: Mode,
    modes: &[Mode],
) -> Result<(), Mistake> {
    match given {
        Some(given) if !modes.contains(&mode) => {
            let what = format!(
                "{field}: this setting does not apply to mode {}; remove it",
                mode.name()
            );
            Err(Mistake::at(given, what))
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns the guarantees listed in `hold`. Without `hold`, returns all guarantees that `mode`
/// provides at the load's read level.
fn promises(
    hold: Option<&Spanned<Vec<String>>>,
    mode: Mode,
    load: &Load,
) -> Result<Vec<Promise>, Mistake> {
    let Some(hold) = hold else {
        let mut promises = Promise::of(mode);
        promises.retain(|one| *one != Promise::Linearizable || load.reads == Reads::Linearizable);
        return Ok(promises);
    };
    let found = hold.get_ref().iter().map(|name| {
        Promise::named(name).ok_or_else(|| {
            let names = Promise::ALL.map(Promise::name).join(", ");
            Mistake::at(
                hold,
                format!(
                    "hold: unknown guarantee {name:?} in this setting, expected one of {names}"
                ),
            )
        })
    });
    found.collect()
}
