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
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::{MAX_LAG_MS_MIN, MIRROR_INTERVAL_MS_MAX, MIRROR_INTERVAL_MS_MIN};

/// The minimum number of zones of a `sync` keyspace, including a witness. With fewer, one zone would
/// have at least half of the voters, and some majority would lie within one zone (protocol rule 19).
pub(crate) const SYNC_ZONES_MIN: usize = 3;

/// The default interval at which the home zone of a `snapshot` keyspace takes snapshots for its
/// mirrors.
const INTERVAL_MS_DEFAULT: u64 = 5_000;

/// Specifies how a keyspace is replicated between zones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Each zone commits writes locally and replicates them later. Every zone stays writable.
    #[default]
    Async,
    /// A write is acknowledged when a majority of replicas in at least two zones has it.
    Sync,
    /// Only the home zone accepts writes. The other zones mirror consistent snapshots of it.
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
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Async, Self::Sync, Self::Snapshot]
            .into_iter()
            .find(|mode| mode.name() == name)
    }
}

/// Specifies which replicas a `sync` write waits for, in addition to the majority that commits it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AckRequirement {
    /// Only a majority, which spans at least two zones.
    #[default]
    Majority,
    /// Every zone of the keyspace. This delays the response, but never the commit (protocol rule
    /// 20).
    All,
}

/// Specifies how writes are handled while a zone is unavailable, if they need every zone
/// ([`AckRequirement::All`]) or if the witness's log is full.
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
pub enum OnLagExceeded {
    /// Writes are throttled according to the rate at which the lagging zone receives them.
    #[default]
    Throttle,
    /// Writes are rejected with `RATE_LIMITED`.
    Reject,
}

/// The read level for reads that do not specify one. It is limited to the levels that a client may
/// request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DefaultReadLevel {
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
    pub ack: AckRequirement,
    /// The behavior while a zone is unavailable. Applies only to `sync` keyspaces with
    /// [`AckRequirement::All`] or a witness.
    pub on_zone_loss: OnZoneLoss,
    /// In a `snapshot` keyspace, the zone that accepts writes. In a `sync` keyspace, the preferred
    /// zone for leaders, if any.
    pub home: Option<ZoneId>,
    /// The interval at which the home zone takes snapshots for its mirrors, in milliseconds.
    /// Applies only to `snapshot` keyspaces.
    pub interval_ms: u64,
    /// The maximum age of a write that another zone is missing, beyond which `on_breach` takes
    /// effect. `None` means no limit. Applies only to `async` keyspaces.
    pub max_lag_ms: Option<u64>,
    /// The behavior while `max_lag_ms` is exceeded. Applies only to `async` keyspaces with that
    /// limit.
    pub on_breach: OnLagExceeded,
    /// The consistency level for reads that do not specify one. Changing it does not affect the
    /// keyspace's Raft groups.
    pub read_level: DefaultReadLevel,
    /// The version number of the policy, which increases with each alter, failover and promotion.
    /// Write receipts, tokens and watch revisions are compared by this number first.
    pub epoch: u64,
    /// The witness zone of a `sync` keyspace with two zones. A request names it among `zones`, and
    /// the catalog stores it separately (`format::catalog`).
    #[serde(skip)]
    pub witness: Option<ZoneId>,
}

impl Policy {
    /// Returns whether several zones accept writes without seeing each other's.
    pub fn has_concurrent_zones(&self) -> bool {
        self.mode == Mode::Async && self.zones.len() > 1
    }

    /// Fills in the defaults for unspecified options and rejects an invalid policy. `local_zone` is
    /// the zone of the node that received the request.
    pub(crate) fn resolve(mut self, catalog: &Catalog, local_zone: ZoneId) -> Result<Self, Error> {
        if self.zones.is_empty() {
            self.zones = catalog.data_zones().collect();
        }
        self.zones.sort();
        self.zones.dedup();
        if let Some(unknown) = self
            .zones
            .iter()
            .find(|zone| !catalog.zones.contains_key(zone))
        {
            return Err(invalid_policy(format!(
                "the cluster has no zone with id {unknown}"
            )));
        }
        self.resolve_witness(catalog)?;
        let data_zones: Vec<ZoneId> = catalog.data_zones().collect();
        if let Some(empty) = self.zones.iter().find(|zone| !data_zones.contains(zone)) {
            let empty = catalog.zones.get(empty).map_or("", String::as_str);
            return Err(invalid_policy(format!(
                "zone {empty} has no node that can store replicas; add a node to it (kv node add) or remove it from --zones"
            )));
        }
        if let Some(home) = self.home.filter(|home| !self.zones.contains(home)) {
            let home = catalog.zones.get(&home).map_or("", String::as_str);
            return Err(invalid_policy(format!(
                "the home zone {home} is not one of the keyspace's zones; include it in --zones or choose another --home"
            )));
        }
        self.check_read_level()?;
        match self.mode {
            Mode::Async => self.validate_async()?,
            Mode::Sync => self.validate_sync()?,
            Mode::Snapshot => self.resolve_snapshot(local_zone)?,
        }
        Ok(self)
    }

    /// Moves a witness that `zones` names to `witness`. A `sync` keyspace with two zones that names
    /// none keeps its witness, or gets the cluster's only one.
    fn resolve_witness(&mut self, catalog: &Catalog) -> Result<(), Error> {
        let witnesses = &catalog.zone_states.witnesses;
        let named: Vec<ZoneId> = self
            .zones
            .extract_if(.., |zone| witnesses.contains(zone))
            .collect();
        let name = |zone: &ZoneId| catalog.zones.get(zone).map_or("", String::as_str);
        let needs_witness = self.mode == Mode::Sync && self.zones.len() + 1 == SYNC_ZONES_MIN;
        let is_supported = catalog.level >= FeatureLevel::WITNESS_REPLICAS;
        if !needs_witness || !is_supported {
            self.witness = None;
            let remedy = if needs_witness {
                "it can vote for a sync keyspace once the upgrade is finished: kv upgrade finish"
            } else {
                "remove it from --zones. Only a sync keyspace with two zones takes --witness"
            };
            return named.first().map_or(Ok(()), |witness| {
                Err(invalid_policy(format!(
                    "zone {} is a witness (a tiebreaker zone that only votes) and cannot store keys; {remedy}",
                    name(witness)
                )))
            });
        }
        let has_node = |zone: &ZoneId| catalog.eligible_nodes(*zone).next().is_some();
        let candidates = match self.witness.filter(has_node) {
            _ if !named.is_empty() => named,
            Some(current) => vec![current],
            None => witnesses.iter().copied().filter(has_node).collect(),
        };
        self.witness = candidates.first().copied();
        if candidates.len() > 1 {
            let names: Vec<&str> = candidates.iter().map(name).collect();
            return Err(invalid_policy(format!(
                "a keyspace has only one witness; choose one of {} with --witness",
                names.join(", ")
            )));
        }
        match self.witness.filter(|zone| !has_node(zone)) {
            Some(empty) => Err(invalid_policy(format!(
                "the witness {} has no node; add one first: kv node add",
                name(&empty)
            ))),
            None => Ok(()),
        }
    }

    fn check_read_level(&self) -> Result<(), Error> {
        match self.read_level {
            DefaultReadLevel::Zones { count }
                if count == 0 || usize::from(count) > self.zones.len() =>
            {
                Err(invalid_policy(format!(
                    "invalid read level zones:{count}: the number must be between 1 and {}, the number of zones of the keyspace",
                    self.zones.len()
                )))
            }
            DefaultReadLevel::Bounded { max_age_ms: 0 } => Err(invalid_policy(
                "the read level `bounded` needs a maximum staleness above 0 ms; to always read the latest data, use the level \
                 `linearizable`",
            )),
            DefaultReadLevel::Linearizable
            | DefaultReadLevel::Session
            | DefaultReadLevel::Bounded { .. }
            | DefaultReadLevel::Eventual
            | DefaultReadLevel::Zones { .. } => Ok(()),
        }
    }

    fn validate_async(&self) -> Result<(), Error> {
        self.reject_sync_options()?;
        self.reject_snapshot_options()?;
        if self.home.is_some() {
            return Err(invalid_policy(
                "--home does not apply to async keyspaces, because every zone accepts writes",
            ));
        }
        match self.max_lag_ms {
            Some(bound) if bound < MAX_LAG_MS_MIN => Err(invalid_policy(format!(
                "--max-lag of {bound} ms is too low: the minimum is {MAX_LAG_MS_MIN} ms"
            ))),
            Some(_) | None => Ok(()),
        }
    }

    fn validate_sync(&self) -> Result<(), Error> {
        self.reject_async_options()?;
        self.reject_snapshot_options()?;
        if self.voting_zones().count() < SYNC_ZONES_MIN {
            return Err(invalid_policy(format!(
                "a sync keyspace needs at least {SYNC_ZONES_MIN} zones, but this one would have {}; with fewer zones, a single zone \
                 could form a quorum. Two zones are enough with a witness (kv zone add NAME --witness) that has a node",
                self.zones.len()
            )));
        }
        let can_degrade = self.ack == AckRequirement::All || self.witness.is_some();
        if self.on_zone_loss == OnZoneLoss::Degrade && !can_degrade {
            return Err(invalid_policy(
                "--on-zone-loss degrade requires --ack all or a witness",
            ));
        }
        Ok(())
    }

    fn resolve_snapshot(&mut self, local_zone: ZoneId) -> Result<(), Error> {
        self.reject_async_options()?;
        self.reject_sync_options()?;
        if self.home.is_none() {
            self.home = self
                .zones
                .iter()
                .find(|zone| **zone == local_zone)
                .or(self.zones.first())
                .copied();
        }
        if self.interval_ms == 0 {
            self.interval_ms = INTERVAL_MS_DEFAULT;
        }
        if !(MIRROR_INTERVAL_MS_MIN..=MIRROR_INTERVAL_MS_MAX).contains(&self.interval_ms) {
            return Err(invalid_policy(format!(
                "--interval of {} ms is out of range: it must be between {MIRROR_INTERVAL_MS_MIN} and {MIRROR_INTERVAL_MS_MAX} ms",
                self.interval_ms
            )));
        }
        Ok(())
    }

    fn reject_sync_options(&self) -> Result<(), Error> {
        if self.ack != AckRequirement::default() || self.on_zone_loss != OnZoneLoss::default() {
            return Err(invalid_policy(format!(
                "--ack and --on-zone-loss apply only to sync keyspaces, but the mode is {}",
                self.mode.name()
            )));
        }
        Ok(())
    }

    fn reject_async_options(&self) -> Result<(), Error> {
        if self.max_lag_ms.is_some() || self.on_breach != OnLagExceeded::default() {
            return Err(invalid_policy(format!(
                "--max-lag and --on-breach apply only to async keyspaces, but the mode is {}",
                self.mode.name()
            )));
        }
        Ok(())
    }

    fn reject_snapshot_options(&self) -> Result<(), Error> {
        if self.interval_ms != 0 {
            return Err(invalid_policy(format!(
                "--interval applies only to snapshot keyspaces, but the mode is {}",
                self.mode.name()
            )));
        }
        Ok(())
    }

    /// Returns whether both policies place their groups in the same zones, so that changing from
    /// one to the other moves no group.
    pub(crate) fn has_same_placement(&self, other: &Self) -> bool {
        let home = |policy: &Self| policy.home.filter(|_| policy.mode == Mode::Snapshot);
        self.mode == other.mode
            && self.voting_zones().eq(other.voting_zones())
            && home(self) == home(other)
    }

    /// Returns the zones that store the keyspace, followed by its witness.
    pub fn voting_zones(&self) -> impl Iterator<Item = ZoneId> + '_ {
        self.zones.iter().copied().chain(self.witness)
    }

    /// Returns the zones that accept writes independently of other zones. A keyspace alter needs
    /// each of them to be available, both to stop the old groups and to fill the new ones.
    pub(crate) fn writable_zones(&self) -> impl Iterator<Item = ZoneId> + '_ {
        let is_writable = |zone: &ZoneId| match self.mode {
            Mode::Async => true,
            Mode::Sync => false,
            Mode::Snapshot => self.home == Some(*zone),
        };
        self.zones.iter().copied().filter(is_writable)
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

/// The requested changes to a keyspace's replication policy. An option that is `None` stays
/// unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyChange {
    /// The new mode. Options that apply only to the old mode are reset.
    pub mode: Option<Mode>,
    /// The new set of zones.
    pub zones: Option<Vec<ZoneId>>,
    /// The new [`Policy::ack`].
    pub ack: Option<AckRequirement>,
    /// The new [`Policy::on_zone_loss`].
    pub on_zone_loss: Option<OnZoneLoss>,
    /// The new [`Policy::home`].
    pub home: Option<ZoneId>,
    /// The new [`Policy::interval_ms`].
    pub interval_ms: Option<u64>,
    /// The new [`Policy::max_lag_ms`]. `Some(None)` removes the limit.
    pub max_lag_ms: Option<Option<u64>>,
    /// The new [`Policy::on_breach`].
    pub on_breach: Option<OnLagExceeded>,
    /// The new [`Policy::read_level`].
    pub read_level: Option<DefaultReadLevel>,
}

impl PolicyChange {
    /// Applies the changes to `old`, and returns the new policy: validated, with its defaults
    /// filled in and its `epoch` incremented.
    pub(crate) fn apply(
        self,
        old: &Policy,
        catalog: &Catalog,
        local_zone: ZoneId,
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
            witness: kept.witness,
        };
        policy.resolve(catalog, local_zone)
    }
}

fn invalid_policy(message: impl Into<String>) -> Error {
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

    fn resolve(policy: Policy) -> Result<Policy, Error> {
        policy.resolve(&catalog(3), ZoneId(2))
    }

    #[test]
    fn unspecified_options_get_defaults() {
        let all = vec![ZoneId(1), ZoneId(2), ZoneId(3)];
        assert_eq!(resolve(Policy::default()).unwrap().zones, all);
        let snapshot = Policy {
            mode: Mode::Snapshot,
            ..Policy::default()
        };
        let resolved = resolve(snapshot).unwrap();
        assert_eq!(resolved.home, Some(ZoneId(2)));
        assert_eq!(resolved.interval_ms, INTERVAL_MS_DEFAULT);
    }

    #[test]
    fn sync_keyspace_with_two_zones_is_rejected() {
        let sync = |zones: Vec<ZoneId>| {
            resolve(Policy {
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
    fn invalid_or_inapplicable_options_are_rejected() {
        let bad = [
            Policy {
                ack: AckRequirement::All,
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
                read_level: DefaultReadLevel::Zones { count: 4 },
                ..Policy::default()
            },
            Policy {
                read_level: DefaultReadLevel::Zones { count: 0 },
                ..Policy::default()
            },
            Policy {
                read_level: DefaultReadLevel::Bounded { max_age_ms: 0 },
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
            assert!(resolve(policy.clone()).is_err(), "{policy:?}");
        }
    }

    #[test]
    fn serving_zone_depends_on_the_mode() {
        let policy = |mode, home| Policy {
            mode,
            home,
            ..Policy::default()
        };
        let local_zone = ZoneId(3);
        assert_eq!(
            policy(Mode::Async, None).serving_zone(local_zone),
            local_zone
        );
        assert_eq!(
            policy(Mode::Sync, None).serving_zone(local_zone),
            ZoneId::GLOBAL
        );
        let home = Some(ZoneId(1));
        assert_eq!(
            policy(Mode::Snapshot, home).serving_zone(local_zone),
            ZoneId(1)
        );
    }

    #[test]
    fn alter_keeps_unspecified_options_and_resets_those_of_the_old_mode() {
        let catalog = catalog(3);
        let old = Policy {
            max_lag_ms: Some(5_000),
            ..Policy::default()
        };
        let old = resolve(old).unwrap();
        let altered = |change: PolicyChange| change.apply(&old, &catalog, ZoneId(1));
        let kept = altered(PolicyChange::default()).unwrap();
        assert_eq!((kept.max_lag_ms, kept.epoch), (Some(5_000), 1));
        assert!(kept.has_same_placement(&old));
        let sync = PolicyChange {
            mode: Some(Mode::Sync),
            ..PolicyChange::default()
        };
        let sync = altered(sync).unwrap();
        assert_eq!((sync.mode, sync.max_lag_ms), (Mode::Sync, None));
        assert!(!sync.has_same_placement(&old));
        let bad = PolicyChange {
            ack: Some(AckRequirement::All),
            ..PolicyChange::default()
        };
        assert!(altered(bad).is_err());
    }

    #[test]
    fn default_read_level_changes_without_moving_groups_and_survives_a_mode_change() {
        let catalog = catalog(3);
        let read_level = DefaultReadLevel::Zones { count: 3 };
        let old = resolve(Policy::default()).unwrap();
        let change = PolicyChange {
            read_level: Some(read_level),
            ..PolicyChange::default()
        };
        let altered = change.apply(&old, &catalog, ZoneId(1)).unwrap();
        assert!(altered.has_same_placement(&old));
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
        let result = fewer.apply(&altered, &catalog, ZoneId(1));
        assert!(result.is_err(), "three of two zones");
    }

    #[test]
    fn changing_the_home_zone_moves_groups_only_in_snapshot_mode() {
        let policy = |mode, home| Policy {
            mode,
            home: Some(ZoneId(home)),
            ..Policy::default()
        };
        assert!(policy(Mode::Sync, 1).has_same_placement(&policy(Mode::Sync, 2)));
        assert!(!policy(Mode::Snapshot, 1).has_same_placement(&policy(Mode::Snapshot, 2)));
    }

    #[test]
    fn mode_names_round_trip() {
        for mode in [Mode::Async, Mode::Sync, Mode::Snapshot] {
            assert_eq!(Mode::from_name(mode.name()), Some(mode));
        }
        assert_eq!(Mode::from_name("quorum"), None);
    }
}
