//! The replication policy of a keyspace: the part of its record that operators choose and may
//! alter, and that determines its guarantees.
//!
//! The mode only determines the scope of each shard's groups: one group across all zones (`Sync`),
//! one group per zone (`Async`), or one group in the home zone with mirrors in the others
//! (`Snapshot`).
//!
//! Invariant: a policy in the catalog passed [`Policy::resolve`] when it was logged. Its zones
//! exist and are distinct, and it sets no option that does not apply to its mode.

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use crate::catalog::Catalog;
use crate::error::Error;
use crate::limits::{MAX_LAG_MS_MIN, MIRROR_INTERVAL_MS_MAX, MIRROR_INTERVAL_MS_MIN};

/// The minimum number of zones of a `sync` keyspace. With fewer, one zone would have at least half
/// of the voters, and some majority would lie within one zone (protocol rule 19).
pub(crate) const SYNC_ZONES_MIN: usize = 3;

/// The default interval between two cuts of a `snapshot` keyspace.
const INTERVAL_MS_DEFAULT: u64 = 5_000;

/// Specifies how a keyspace is replicated between zones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Each zone commits writes locally and replicates them later. Every zone stays writable.
    #[default]
    Async,
    /// A write is acknowledged when a majority of replicas in at least two zones has it.
    Sync,
    /// Only the home zone accepts writes. The other zones mirror consistent cuts.
    Snapshot,
}

impl Mode {
    /// Returns the mode's name in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Async => "async",
            Self::Sync => "sync",
            Self::Snapshot => "snapshot",
        }
    }

    /// Returns the mode with the given name, if there is one.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Async, Self::Sync, Self::Snapshot]
            .into_iter()
            .find(|mode| mode.name() == name)
    }
}

/// Specifies which replicas a `sync` write waits for, in addition to the majority that commits it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ack {
    /// Only a majority, which spans at least two zones.
    #[default]
    Majority,
    /// Every zone of the keyspace. This delays the response, but never the commit (protocol rule
    /// 20).
    All,
}

/// Specifies how writes with [`Ack::All`] are handled while a zone is unavailable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnZoneLoss {
    /// Writes are rejected with `ZONES_SHORT`.
    #[default]
    Refuse,
    /// A majority is sufficient until the zone is available again. Each receipt is marked as
    /// degraded.
    Degrade,
}

/// Specifies how writes to an `async` keyspace are handled while another zone exceeds the maximum
/// lag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnBreach {
    /// Writes are throttled according to the rate at which that zone receives them.
    #[default]
    Throttle,
    /// Writes are rejected with `RATE_LIMITED`.
    Reject,
}

/// The read level for reads that do not specify one. It is limited to the levels that a client may
/// request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DefaultLevel {
    /// Selects [`ReadLevel::Linearizable`].
    #[default]
    Linearizable,
    /// Selects [`ReadLevel::Session`].
    Session,
    /// Selects [`ReadLevel::Bounded`].
    Bounded {
        /// The maximum staleness in milliseconds. Must be greater than 0.
        max_age_ms: u64,
    },
    /// Selects [`ReadLevel::Eventual`].
    Eventual,
    /// Selects [`ReadLevel::Zones`].
    Zones {
        /// The number of the keyspace's zones to read from.
        count: u16,
    },
}

/// The replication settings that an operator has chosen for a keyspace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The replication mode.
    pub mode: Mode,
    /// The zones that store the keyspace, in ascending order. In a request, an empty list selects
    /// all zones of the cluster that can store data.
    pub zones: Vec<ZoneId>,
    /// The replicas that a write waits for. Applies only to `sync` keyspaces.
    pub ack: Ack,
    /// The behavior while a zone is unavailable. Applies only to `sync` keyspaces with
    /// [`Ack::All`].
    pub on_zone_loss: OnZoneLoss,
    /// In a `snapshot` keyspace, the zone that accepts writes. In a `sync` keyspace, the preferred
    /// zone for leaders, if any.
    pub home: Option<ZoneId>,
    /// The interval between two cuts, in milliseconds. Applies only to `snapshot` keyspaces.
    pub interval_ms: u64,
    /// The maximum age of an effect that another zone is missing, beyond which `on_breach` takes
    /// effect. `None` means no limit. Applies only to `async` keyspaces.
    pub max_lag_ms: Option<u64>,
    /// The behavior while `max_lag_ms` is exceeded. Applies only to `async` keyspaces with that
    /// limit.
    pub on_breach: OnBreach,
    /// The level for reads that do not specify one. It does not affect the groups.
    pub read_level: DefaultLevel,
    /// Increases with each alter, failover and promotion. Receipts, tokens and revisions are
    /// compared by epoch first.
    pub epoch: u64,
}

impl Policy {
    /// Fills in the defaults for unspecified options and rejects an invalid policy. `local_zone` is
    /// the zone of the node that received the request.
    pub(crate) fn settle(mut self, catalog: &Catalog, near: ZoneId) -> Result<Self, Error> {
        if self.zones.is_empty() {
            self.zones = catalog.peopled_zones().collect();
        }
        self.zones.sort();
        self.zones.dedup();
        if let Some(unknown) = self
            .zones
            .iter()
            .find(|zone| !catalog.zones.contains_key(zone))
        {
            return Err(refused(format!(
                "the cluster has no zone with id {unknown}"
            )));
        }
        let witnesses = &catalog.zone_states.witnesses;
        if let Some(witness) = self.zones.iter().find(|zone| witnesses.contains(zone)) {
            let name = catalog.zones.get(witness).map_or("", String::as_str);
            return Err(refused(format!(
                "zone {name} is a witness (a tiebreaker zone that only votes) and cannot store keys; remove it from --zones"
            )));
        }
        let peopled: Vec<ZoneId> = catalog.peopled_zones().collect();
        if let Some(empty) = self.zones.iter().find(|zone| !peopled.contains(zone)) {
            let empty = catalog.zones.get(empty).map_or("", String::as_str);
            return Err(refused(format!(
                "zone {empty} has no node that can store replicas; add a node to it (kv node add) or remove it from --zones"
            )));
        }
        if let Some(home) = self.home.filter(|home| !self.zones.contains(home)) {
            let home = catalog.zones.get(&home).map_or("", String::as_str);
            return Err(refused(format!(
                "the home zone {home} is not one of the keyspace's zones; include it in --zones or choose another --home"
            )));
        }
        self.check_read_level()?;
        match self.mode {
            Mode::Async => self.settle_async()?,
            Mode::Sync => self.settle_sync()?,
            Mode::Snapshot => self.settle_snapshot(near)?,
        }
        Ok(self)
    }

    fn check_read_level(&self) -> Result<(), Error> {
        match self.read_level {
            DefaultLevel::Zones { count }
                if count == 0 || usize::from(count) > self.zones.len() =>
            {
                Err(refused(format!(
                    "invalid read level zones:{count}: the number must be between 1 and {}, the number of zones of the keyspace",
                    self.zones.len()
                )))
            }
            DefaultLevel::Bounded { max_age_ms: 0 } => Err(refused(
                "the read level `bounded` needs a maximum staleness above 0 ms; to always read the latest data, use the level \
                 `linearizable`",
            )),
            DefaultLevel::Linearizable
            | DefaultLevel::Session
            | DefaultLevel::Bounded { .. }
            | DefaultLevel::Eventual
            | DefaultLevel::Zones { .. } => Ok(()),
        }
    }

    fn settle_async(&self) -> Result<(), Error> {
        self.only_sync()?;
        self.only_snapshot()?;
        if self.home.is_some() {
            return Err(refused(
                "--home does not apply to async keyspaces, because every zone accepts writes",
            ));
        }
        match self.max_lag_ms {
            Some(bound) if bound < MAX_LAG_MS_MIN => Err(refused(format!(
                "--max-lag of {bound} ms is too low: the minimum is {MAX_LAG_MS_MIN} ms"
            ))),
            Some(_) | None => Ok(()),
        }
    }

    fn settle_sync(&self) -> Result<(), Error> {
        self.only_async()?;
        self.only_snapshot()?;
        if self.zones.len() < SYNC_ZONES_MIN {
            return Err(refused(format!(
                "a sync keyspace needs at least {SYNC_ZONES_MIN} zones, but this one would have {}; with fewer zones, a single zone \
                 could form a quorum",
                self.zones.len()
            )));
        }
        if self.on_zone_loss == OnZoneLoss::Degrade && self.ack != Ack::All {
            return Err(refused("--on-zone-loss degrade requires --ack all"));
        }
        Ok(())
    }

    fn settle_snapshot(&mut self, near: ZoneId) -> Result<(), Error> {
        self.only_async()?;
        self.only_sync()?;
        if self.home.is_none() {
            self.home = self
                .zones
                .iter()
                .find(|zone| **zone == near)
                .or(self.zones.first())
                .copied();
        }
        if self.interval_ms == 0 {
            self.interval_ms = INTERVAL_MS_DEFAULT;
        }
        if !(MIRROR_INTERVAL_MS_MIN..=MIRROR_INTERVAL_MS_MAX).contains(&self.interval_ms) {
            return Err(refused(format!(
                "--interval of {} ms is out of range: it must be between {MIRROR_INTERVAL_MS_MIN} and {MIRROR_INTERVAL_MS_MAX} ms",
                self.interval_ms
            )));
        }
        Ok(())
    }

    fn only_sync(&self) -> Result<(), Error> {
        if self.ack != Ack::default() || self.on_zone_loss != OnZoneLoss::default() {
            return Err(refused(format!(
                "--ack and --on-zone-loss apply only to sync keyspaces, but the mode is {}",
                self.mode.name()
            )));
        }
        Ok(())
    }

    fn only_async(&self) -> Result<(), Error> {
        if self.max_lag_ms.is_some() || self.on_breach != OnBreach::default() {
            return Err(refused(format!(
                "--max-lag and --on-breach apply only to async keyspaces, but the mode is {}",
                self.mode.name()
            )));
        }
        Ok(())
    }

    fn only_snapshot(&self) -> Result<(), Error> {
        if self.interval_ms != 0 {
            return Err(refused(format!(
                "--interval applies only to snapshot keyspaces, but the mode is {}",
                self.mode.name()
            )));
        }
        Ok(())
    }

    /// Returns whether both policies place their groups in the same zones, so that changing from
    /// one to the other moves no group.
    pub(crate) fn same_walls(&self, other: &Self) -> bool {
        let home = |policy: &Self| policy.home.filter(|_| policy.mode == Mode::Snapshot);
        self.mode == other.mode && self.zones == other.zones && home(self) == home(other)
    }

    /// Returns the zones that accept writes independently. An alter needs each of them, both to
    /// move away from a keyspace's groups and to fill new ones.
    pub(crate) fn writers(&self) -> impl Iterator<Item = ZoneId> + '_ {
        let writes = |zone: &ZoneId| match self.mode {
            Mode::Async => true,
            Mode::Sync => false,
            Mode::Snapshot => self.home == Some(*zone),
        };
        self.zones.iter().copied().filter(writes)
    }

    /// Returns the zone whose groups serve the clients in `zone`.
    pub const fn serving_zone(&self, zone: ZoneId) -> ZoneId {
        match (self.mode, self.home) {
            (Mode::Sync, _) => ZoneId::GLOBAL,
            (Mode::Snapshot, Some(home)) => home,
            (Mode::Async | Mode::Snapshot, _) => zone,
        }
    }
}

/// The policy changes that an alter requests. An option that is `None` stays unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyChange {
    /// The new mode. Options that apply only to the old mode are reset.
    pub mode: Option<Mode>,
    /// The new set of zones.
    pub zones: Option<Vec<ZoneId>>,
    /// The new [`Policy::ack`].
    pub ack: Option<Ack>,
    /// The new [`Policy::on_zone_loss`].
    pub on_zone_loss: Option<OnZoneLoss>,
    /// The new [`Policy::home`].
    pub home: Option<ZoneId>,
    /// The new [`Policy::interval_ms`].
    pub interval_ms: Option<u64>,
    /// The new [`Policy::max_lag_ms`]. `Some(None)` removes the limit.
    pub max_lag_ms: Option<Option<u64>>,
    /// The new [`Policy::on_breach`].
    pub on_breach: Option<OnBreach>,
    /// The new [`Policy::read_level`].
    pub read_level: Option<DefaultLevel>,
}

impl PolicyChange {
    /// Applies the changes to `old`, and returns the resolved policy with the next epoch.
    pub(crate) fn apply(
        self,
        old: &Policy,
        catalog: &Catalog,
        near: ZoneId,
    ) -> Result<Policy, Error> {
        let mode = self.mode.unwrap_or(old.mode);
        let kept = if mode == old.mode {
            old.clone()
        } else {
            Policy {
                mode,
                zones: old.zones.clone(),
                read_level: old.read_level,
                ..Policy::default()
            }
        };
        let policy = Policy {
            mode,
            zones: self.zones.unwrap_or(kept.zones),
            ack: self.ack.unwrap_or(kept.ack),
            on_zone_loss: self.on_zone_loss.unwrap_or(kept.on_zone_loss),
            home: self.home.or(kept.home),
            interval_ms: self.interval_ms.unwrap_or(kept.interval_ms),
            max_lag_ms: self.max_lag_ms.unwrap_or(kept.max_lag_ms),
            on_breach: self.on_breach.unwrap_or(kept.on_breach),
            read_level: self.read_level.unwrap_or(kept.read_level),
            epoch: old.epoch.saturating_add(1),
        };
        policy.settle(catalog, near)
    }
}

fn refused(message: impl Into<String>) -> Error {
    Error::InvalidArgument {
        message: message.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn catalog(zones: u16) -> Catalog {
        Catalog {
            zones: (1..=zones)
                .map(|zone| (ZoneId(zone), format!("z{zone}")))
                .collect(),
            ..Catalog::default()
        }
    }

    fn settle(policy: Policy) -> Result<Policy, Error> {
        policy.settle(&catalog(3), ZoneId(2))
    }

    #[test]
    fn what_a_request_leaves_open_is_filled_in() {
        let all = vec![ZoneId(1), ZoneId(2), ZoneId(3)];
        assert_eq!(settle(Policy::default()).unwrap().zones, all);
        let snapshot = Policy {
            mode: Mode::Snapshot,
            ..Policy::default()
        };
        let settled = settle(snapshot).unwrap();
        assert_eq!(settled.home, Some(ZoneId(2)));
        assert_eq!(settled.interval_ms, INTERVAL_MS_DEFAULT);
    }

    #[test]
    fn a_sync_keyspace_of_two_zones_is_refused() {
        let sync = |zones: Vec<ZoneId>| {
            settle(Policy {
                mode: Mode::Sync,
                zones,
                ..Policy::default()
            })
        };
        assert!(sync(vec![ZoneId(1), ZoneId(2), ZoneId(3)]).is_ok());
        assert!(sync(vec![ZoneId(1), ZoneId(2)]).is_err());
        assert!(sync(vec![ZoneId(1), ZoneId(1), ZoneId(2)]).is_err());
    }

    #[test]
    fn what_a_mode_does_not_know_is_refused() {
        let bad = [
            Policy {
                ack: Ack::All,
                ..Policy::default()
            },
            Policy {
                interval_ms: 5_000,
                ..Policy::default()
            },
            Policy {
                mode: Mode::Sync,
                max_lag_ms: Some(5_000),
                ..Policy::default()
            },
            Policy {
                mode: Mode::Sync,
                on_zone_loss: OnZoneLoss::Degrade,
                ..Policy::default()
            },
            Policy {
                mode: Mode::Snapshot,
                interval_ms: 1,
                ..Policy::default()
            },
            Policy {
                zones: vec![ZoneId(9)],
                ..Policy::default()
            },
            Policy {
                read_level: DefaultLevel::Zones { count: 4 },
                ..Policy::default()
            },
            Policy {
                read_level: DefaultLevel::Zones { count: 0 },
                ..Policy::default()
            },
            Policy {
                read_level: DefaultLevel::Bounded { max_age_ms: 0 },
                ..Policy::default()
            },
            Policy {
                mode: Mode::Snapshot,
                zones: vec![ZoneId(1)],
                home: Some(ZoneId(2)),
                ..Policy::default()
            },
            Policy {
                max_lag_ms: Some(0),
                ..Policy::default()
            },
        ];
        for policy in bad {
            assert!(settle(policy.clone()).is_err(), "{policy:?}");
        }
    }

    #[test]
    fn clients_of_a_zone_are_served_where_the_mode_puts_the_groups() {
        let policy = |mode, home| Policy {
            mode,
            home,
            ..Policy::default()
        };
        let near = ZoneId(3);
        assert_eq!(policy(Mode::Async, None).serving_zone(near), near);
        assert_eq!(policy(Mode::Sync, None).serving_zone(near), ZoneId::GLOBAL);
        let home = Some(ZoneId(1));
        assert_eq!(policy(Mode::Snapshot, home).serving_zone(near), ZoneId(1));
    }

    #[test]
    fn an_alter_keeps_what_it_does_not_name_and_forgets_what_the_new_mode_does_not_know() {
        let catalog = catalog(3);
        let old = Policy {
            max_lag_ms: Some(5_000),
            ..Policy::default()
        };
        let old = settle(old).unwrap();
        let altered = |change: PolicyChange| change.apply(&old, &catalog, ZoneId(1));
        let kept = altered(PolicyChange::default()).unwrap();
        assert_eq!((kept.max_lag_ms, kept.epoch), (Some(5_000), 1));
        assert!(kept.same_walls(&old));
        let sync = PolicyChange {
            mode: Some(Mode::Sync),
            ..PolicyChange::default()
        };
        let sync = altered(sync).unwrap();
        assert_eq!((sync.mode, sync.max_lag_ms), (Mode::Sync, None));
        assert!(!sync.same_walls(&old));
        let bad = PolicyChange {
            ack: Some(Ack::All),
            ..PolicyChange::default()
        };
        assert!(altered(bad).is_err());
    }

    #[test]
    fn a_default_read_level_is_altered_without_moving_groups_and_outlives_a_change_of_mode() {
        let catalog = catalog(3);
        let read_level = DefaultLevel::Zones { count: 3 };
        let old = settle(Policy::default()).unwrap();
        let change = PolicyChange {
            read_level: Some(read_level),
            ..PolicyChange::default()
        };
        let altered = change.apply(&old, &catalog, ZoneId(1)).unwrap();
        assert!(altered.same_walls(&old));
        assert_eq!(altered.read_level, read_level);
        let mode = |mode, zones| PolicyChange {
            mode: Some(mode),
            zones,
            ..PolicyChange::default()
        };
        let sync = mode(Mode::Sync, None);
        let sync = sync.apply(&altered, &catalog, ZoneId(1)).unwrap();
        assert_eq!(sync.read_level, read_level);
        let fewer = mode(Mode::Snapshot, Some(vec![ZoneId(1), ZoneId(2)]));
        let refused = fewer.apply(&altered, &catalog, ZoneId(1));
        assert!(refused.is_err(), "three of two zones");
    }

    #[test]
    fn only_a_snapshot_keyspace_has_to_move_its_groups_with_its_home() {
        let policy = |mode, home| Policy {
            mode,
            home: Some(ZoneId(home)),
            ..Policy::default()
        };
        assert!(policy(Mode::Sync, 1).same_walls(&policy(Mode::Sync, 2)));
        assert!(!policy(Mode::Snapshot, 1).same_walls(&policy(Mode::Snapshot, 2)));
    }

    #[test]
    fn names_of_modes_are_read_back() {
        for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
            assert_eq!(Mode::named(mode.name()), Some(mode));
        }
        assert_eq!(Mode::named("quorum"), None);
    }
}
