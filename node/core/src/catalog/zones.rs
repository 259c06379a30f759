//! What is known of zones beside their names: which keep no keys, which are given up, and the last number that was given.
//!
//! Invariants:
//! * a zone's number is never given to another one: writes and contexts name it;
//! * the groups of a zone that is retired stay on record until every other zone has fenced its late writes and has compared with all
//!   others since: until then all of them keep what they kept for it (protocol rules 14 and 15).

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use super::{Catalog, GroupRecord, Keyspace};
use crate::ids::GroupId;

/// See the module. Stored from [`Level::AGREED_TIME`](crate::catalog::level::Level::AGREED_TIME) on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Zones {
    /// No zone has, or ever had, a greater number than this or the greatest there is.
    pub last: ZoneId,
    /// Zones whose nodes vote on the catalog and keep no keys.
    pub witnesses: BTreeSet<ZoneId>,
    /// Zones that are lost for good, and how far the others are.
    pub retiring: BTreeMap<ZoneId, Retiring>,
}

/// How far the other zones are without one that is lost for good.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retiring {
    /// The revision of the catalog with which the stage began.
    pub since: u64,
    /// What the stage is.
    pub stage: Stage,
    /// Zones that are through with it.
    pub ready: BTreeSet<ZoneId>,
}

/// What the other zones do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// Each logs that it takes no more writes of the lost zone.
    #[default]
    Fencing,
    /// Each compares with all others, so that all have the same of them.
    Comparing,
}

impl Stage {
    /// Its name on the wire.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Fencing => "fencing",
            Self::Comparing => "comparing",
        }
    }
}

impl Keyspace {
    /// Whether a zone has groups of its own in it.
    pub(crate) fn has_groups_in(&self, zone: ZoneId) -> bool {
        self.groups.iter().any(|group| group.id.zone == zone)
    }
}

impl Catalog {
    /// The zones that have to do something before `zone` is gone.
    pub fn survivors(&self, zone: ZoneId) -> BTreeSet<ZoneId> {
        let keyspaces = self.keyspaces.values();
        let shared = keyspaces.filter(|keyspace| keyspace.has_groups_in(zone));
        let zones = shared.flat_map(|keyspace| &keyspace.groups);
        let zones = zones.map(|group| group.id.zone);
        zones.filter(|zone| !self.is_retiring(*zone)).collect()
    }

    /// Returns the command that promotes the first mirror of a snapshot keyspace, for use in error messages.
    pub(crate) fn promote_hint(&self, keyspace: &Keyspace) -> String {
        let policy = &keyspace.policy;
        let mirror = policy.zones.iter().find(|zone| policy.home != Some(**zone));
        let mirror = mirror.and_then(|zone| self.zones.get(zone));
        let mirror = mirror.map_or("ZONE", String::as_str);
        format!("kv promote {} --zone {mirror} --force", keyspace.name)
    }

    /// Whether a zone is lost for good, and some other has not finished with it.
    pub fn is_retiring(&self, zone: ZoneId) -> bool {
        self.zone_states.retiring.contains_key(&zone)
    }

    /// Whether a zone was retired or removed. A zone that is newer than this catalog was not: numbers are assigned in ascending order.
    pub fn has_removed_zone(&self, zone: ZoneId) -> bool {
        let greatest = self.zones.keys().next_back().copied();
        let last = greatest.unwrap_or_default().max(self.zone_states.last);
        zone != ZoneId::GLOBAL && zone <= last && !self.zones.contains_key(&zone)
    }

    /// The groups of a shard in zones that are retired, and how far that is.
    pub(crate) fn retiring_beside(
        &self,
        id: GroupId,
    ) -> impl Iterator<Item = (&GroupRecord, &Retiring)> {
        let retiring = self.zone_states.retiring.iter();
        retiring.filter_map(move |(zone, retiring)| {
            let lost = self.group_of(id.keyspace, id.shard, *zone)?;
            Some((lost, retiring))
        })
    }
}
