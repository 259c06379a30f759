//! The catalog's state for zones other than their names: the witnesses, the retirements in progress
//! and the last assigned zone id.
//!
//! Invariants:
//! * a zone id is never reused, because dots and contexts contain it;
//! * the groups of a retired zone stay on record until every other zone has fenced its late writes
//!   and has then completed anti-entropy with all remaining zones. Until then, they all retain the
//!   data that they kept for the retired zone (protocol rules 14 and 15).

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use super::{Catalog, GroupRecord, Keyspace};
use crate::ids::{GroupId, NodeId};

/// The witness zones, the lost zones that are being removed, and the last assigned zone id. Stored
/// from [`FeatureLevel::AGREED_TIME`](crate::catalog::feature_level::FeatureLevel::AGREED_TIME) on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneStates {
    /// The high-water mark of zone ids. No zone has ever had an id above the maximum of this value
    /// and the ids of the current zones.
    pub last_id: ZoneId,
    /// The witness zones, whose nodes vote in Raft groups but serve no keys.
    pub witnesses: BTreeSet<ZoneId>,
    /// The permanently lost zones that are being retired, each with the progress of its retirement.
    pub retiring: BTreeMap<ZoneId, RetirementProgress>,
}

/// The progress of the remaining zones in retiring a permanently lost zone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetirementProgress {
    /// The catalog revision at which the current stage started.
    pub since: u64,
    /// The current stage.
    pub stage: RetirementStage,
    /// The zones that have completed the current stage.
    pub ready: BTreeSet<ZoneId>,
}

/// A stage in the removal (retirement) of a permanently lost zone, which each remaining zone must
/// complete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetirementStage {
    /// Each remaining zone logs that it accepts no more writes of the retired zone.
    #[default]
    Fencing,
    /// Each remaining zone runs anti-entropy with all others, so that all have the same writes of
    /// the retired zone.
    AntiEntropy,
}

impl RetirementStage {
    /// Returns the stage's name in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Fencing => "fencing",
            Self::AntiEntropy => "comparing",
        }
    }
}

impl Keyspace {
    /// Returns whether a zone has its own groups in this keyspace.
    pub(crate) fn has_groups_in(&self, zone: ZoneId) -> bool {
        self.groups.iter().any(|group| group.id.zone == zone)
    }
}

impl Catalog {
    /// Returns whether `node` is in a witness zone, so that its replicas have a log but no keys.
    pub fn is_witness_node(&self, node: NodeId) -> bool {
        let record = self.nodes.get(&node);
        record.is_some_and(|record| self.zone_states.witnesses.contains(&record.zone))
    }

    /// Returns the nodes of the voters of `group` that store its keys.
    pub fn data_nodes<'a>(&'a self, group: &'a GroupRecord) -> impl Iterator<Item = NodeId> + 'a {
        let nodes = group.voters.iter().map(|voter| voter.node());
        nodes.filter(|node| !self.is_witness_node(*node))
    }

    /// Returns the zones that must complete the retirement stages before `zone` can be removed.
    pub fn surviving_zones(&self, zone: ZoneId) -> BTreeSet<ZoneId> {
        let keyspaces = self.keyspaces.values();
        let shared = keyspaces.filter(|keyspace| keyspace.has_groups_in(zone));
        let zones = shared.flat_map(|keyspace| &keyspace.groups);
        let zones = zones.map(|group| group.id.zone);
        zones.filter(|zone| !self.is_zone_lost(*zone)).collect()
    }

    /// Returns the command that promotes the first mirror of a snapshot keyspace, for use in error
    /// messages.
    pub(crate) fn promote_hint(&self, keyspace: &Keyspace) -> String {
        let policy = &keyspace.policy;
        let mirror = policy.zones.iter().find(|zone| policy.home != Some(**zone));
        let mirror = mirror.and_then(|zone| self.zones.get(zone));
        let mirror = mirror.map_or("ZONE", String::as_str);
        format!("kv promote {} --zone {mirror} --force", keyspace.name)
    }

    /// Returns whether a zone is being retired, and some remaining zone has not completed the
    /// retirement yet.
    pub fn is_retiring(&self, zone: ZoneId) -> bool {
        self.zone_states.retiring.contains_key(&zone)
    }

    /// Returns whether a zone was retired or removed. A zone that is newer than this catalog does
    /// not count as removed, because ids are assigned in ascending order.
    pub fn has_removed_zone(&self, zone: ZoneId) -> bool {
        let highest = self.zones.keys().next_back().copied();
        let last = highest.unwrap_or_default().max(self.zone_states.last_id);
        zone != ZoneId::GLOBAL && zone <= last && !self.zones.contains_key(&zone)
    }

    /// Returns the groups of the same shard as `id` in zones that are being retired, each with the
    /// progress of the retirement.
    pub(crate) fn retiring_peers(
        &self,
        id: GroupId,
    ) -> impl Iterator<Item = (&GroupRecord, &RetirementProgress)> {
        let retiring = self.zone_states.retiring.iter();
        retiring.filter_map(move |(zone, retiring)| {
            let lost = self.group_of(id.keyspace, id.shard, *zone)?;
            Some((lost, retiring))
        })
    }
}
