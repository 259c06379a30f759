//! Tracks the *lineage* of the keyspace `default`: the original keyspace, followed by the successor
//! keyspace that each *alter* (change of the replication policy) created to replace it.
//!
//! The lineage is reconstructed from the nodes' catalogs (cluster metadata) in revision order. One
//! Raft group stores the catalog, so this order is unique. All keyspaces of the lineage share one
//! history: a write to one of them is present in all later ones.
//!
//! A *promotion*, which makes a read-only mirror the home zone, forks the history. The keyspace
//! created from a promoted mirror starts with the contents of one consistent snapshot, and receives
//! the writes that its predecessor made after that snapshot only later. Each promotion starts a new
//! *era*.
//!
//! This module checks nothing. The guarantees from one keyspace to the next are checked in
//! `checkers::mode_changes` and `checkers::promotions`.
//!
//! Invariant: keyspace ids increase, so of two keyspaces in a lineage, the one with the greater id
//! is the later one.

use std::collections::{BTreeMap, BTreeSet};

use az::SaturatingAs;
use meridian_causal::ZoneId;
use meridian_core::catalog::zone_copies::FallbackSource;
use meridian_core::catalog::{
    Catalog, Keyspace, KeyspaceReplacement, Mode, OnZoneLoss, Policy, PromotionPoint,
    WriteRecoveryStatus,
};
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};

/// The scope within which linearizable operations are totally ordered: a keyspace, and either one
/// zone or all zones ([`ZoneId::GLOBAL`]).
pub type ConsistencyDomain = (KeyspaceId, ZoneId);

/// The recorded state of one keyspace that has had the name `default`, or was created to take it
/// over.
#[derive(Clone, Debug)]
struct TrackedKeyspace {
    policy: Policy,
    /// The shard count, once a catalog with the keyspace has been observed.
    shards: Option<u16>,
    is_opened: bool,
    /// The largest number of zones that have stored the keyspace. The policy may list fewer,
    /// because a permanently lost zone is removed from it.
    zones_max: usize,
    /// Whether any of the keyspace's policies had `--on-zone-loss degrade`.
    has_allowed_degrading: bool,
    /// Whether the catalog has recorded which of the keyspace's replicas are filled.
    tracks_fills: bool,
}

/// A keyspace that was created by promoting a read-only mirror to be the home zone, in a failover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PromotedKeyspace {
    /// The id of the new keyspace.
    pub keyspace: KeyspaceId,
    /// The keyspace that the mirror was a copy of.
    pub predecessor: KeyspaceId,
    /// The zone of the mirror.
    pub zone: ZoneId,
    /// The generation at which the mirror was frozen when it was promoted.
    pub point: PromotionPoint,
    /// The zone's copy of an earlier keyspace, if that was promoted because the mirror had no snapshot.
    pub retained: Option<FallbackSource>,
}

/// Returns whether `keyspace` precedes `first_promoted`, the first keyspace that was created from a
/// mirror. Returns true if no mirror was promoted.
pub fn is_in_first_era(keyspace: KeyspaceId, first_promoted: Option<KeyspaceId>) -> bool {
    first_promoted.is_none_or(|first_promoted| keyspace < first_promoted)
}

/// The number of alters in a run, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PolicyChangeCounts {
    /// Policy changes that got as far as creating a new keyspace to replace the current one.
    pub started: u64,
    /// Policy changes that finished by moving the keyspace name to the new keyspace.
    pub completed: u64,
    /// Completed policy changes that moved the keyspace name to a promoted mirror, without the home
    /// zone's participation.
    pub promoted: u64,
    /// Completed changes that split the shards.
    pub splits: u64,
    /// Policy changes that an operator cancelled.
    pub cancelled: u64,
    /// Attempts to seal the old keyspace (stop its writes before switching to its replacement) that
    /// were abandoned because they took too long.
    pub sealing_timeouts: u64,
}

/// The sequence of keyspaces that have had, or were created to take over, the name `default`. Each
/// change of the replication policy, including the promotion of a mirror, adds one.
#[derive(Clone, Debug)]
pub struct KeyspaceLineage {
    revision: u64,
    keyspaces: BTreeMap<KeyspaceId, TrackedKeyspace>,
    serving: KeyspaceId,
    current_alter: Option<KeyspaceReplacement>,
    /// For each replacement keyspace, the id of the last observed attempt to seal its predecessor
    /// (stop its writes), or 0 if none was in progress.
    sealing_rounds: BTreeMap<KeyspaceId, u64>,
    sealing_timeouts: u64,
    /// The started mirror promotions for which the mirror has reported the snapshot that it froze
    /// at, by new keyspace. The keyspace of an abandoned promotion never serves clients.
    promotions: BTreeMap<KeyspaceId, PromotedKeyspace>,
    /// The keyspaces whose home zone was deposed (replaced by a promoted mirror without its
    /// cooperation) and that may still have writes to deliver, according to the newest cluster
    /// metadata.
    deposed: BTreeMap<KeyspaceId, KeyspaceReplacement>,
    /// For each keyspace that a forced failover replaced, the time since which all of its Raft
    /// groups are known to have made their last write.
    finalized_ns: BTreeMap<KeyspaceId, u64>,
    /// For each keyspace created by promoting a mirror, the time since which it is known to have
    /// all writes of the keyspace that it replaced.
    caught_up_ns: BTreeMap<KeyspaceId, u64>,
}

impl Default for KeyspaceLineage {
    fn default() -> Self {
        Self::new(Policy::default())
    }
}

impl KeyspaceLineage {
    /// Creates a lineage that contains only the original keyspace, with the replication policy
    /// `policy`.
    pub fn new(policy: Policy) -> Self {
        let first = TrackedKeyspace {
            zones_max: policy.zones.len(),
            has_allowed_degrading: policy.on_zone_loss == OnZoneLoss::Degrade,
            policy,
            shards: None,
            tracks_fills: false,
            is_opened: true,
        };
        Self {
            revision: 0,
            keyspaces: BTreeMap::from([(KeyspaceId::DEFAULT, first)]),
            serving: KeyspaceId::DEFAULT,
            current_alter: None,
            sealing_rounds: BTreeMap::new(),
            sealing_timeouts: 0,
            promotions: BTreeMap::new(),
            deposed: BTreeMap::new(),
            finalized_ns: BTreeMap::new(),
            caught_up_ns: BTreeMap::new(),
        }
    }

    /// Updates the recorded keyspaces from a node's catalog. Returns the new keyspace if this
    /// catalog is the first to show that the promotion of a mirror has completed.
    pub fn observe(&mut self, now: u64, catalog: &Catalog) -> Option<PromotedKeyspace> {
        if catalog.revision <= self.revision {
            return None;
        }
        self.revision = catalog.revision;
        self.current_alter = None;
        self.deposed.clear();
        let was_serving = self.serving;
        let keyspaces = catalog.keyspaces.values();
        for keyspace in keyspaces.filter(|candidate| candidate.lineage == KeyspaceId::DEFAULT) {
            self.observe_promotion(now, catalog, keyspace);
            let is_opened = keyspace.is_open() || keyspace.moved;
            let policy = keyspace.policy.clone();
            let previous = self.keyspaces.get(&keyspace.id);
            let zones_max = previous.map_or(0, |previous| previous.zones_max);
            let info = TrackedKeyspace {
                zones_max: policy.zones.len().max(zones_max),
                has_allowed_degrading: policy.on_zone_loss == OnZoneLoss::Degrade
                    || self.has_allowed_degrading(keyspace.id),
                policy,
                shards: Some(keyspace.shards),
                tracks_fills: self.tracks_fills(keyspace.id) || !is_opened,
                is_opened,
            };
            self.keyspaces.insert(keyspace.id, info);
            if keyspace.is_open() {
                self.serving = keyspace.id;
                self.observe_alter(keyspace.alter.as_ref());
            }
        }

        let promoted = self.promotions.get(&self.serving);
        promoted.filter(|_| self.serving != was_serving).cloned()
    }

    fn observe_promotion(&mut self, now: u64, catalog: &Catalog, keyspace: &Keyspace) {
        let recovery = keyspace
            .divergence
            .as_ref()
            .map(|divergence| divergence.recovery);
        if recovery == Some(WriteRecoveryStatus::Complete) {
            self.caught_up_ns.entry(keyspace.id).or_insert(now);
        }
        let Some(alter) = &keyspace.alter else {
            return;
        };
        if let Some(promotion) = &alter.promotion
            && let Some(point) = &promotion.point
        {
            let fallback = catalog.copies.fallbacks.get(&alter.successor);
            let promoted = PromotedKeyspace {
                retained: fallback.and_then(|fallback| fallback.source.clone()),
                keyspace: alter.successor,
                predecessor: keyspace.id,
                zone: promotion.zone,
                point: point.clone(),
            };
            self.promotions.entry(alter.successor).or_insert(promoted);
        }
        if keyspace.is_deposed() {
            self.deposed.insert(keyspace.id, alter.clone());
            let mut groups = keyspace.groups.iter();
            if groups.all(|group| alter.final_vectors.contains_key(&group.id)) {
                self.finalized_ns.entry(keyspace.id).or_insert(now);
            }
        }
    }

    fn observe_alter(&mut self, alter: Option<&KeyspaceReplacement>) {
        self.current_alter = alter.cloned();
        if let Some(alter) = alter {
            let round = self.sealing_rounds.entry(alter.successor).or_default();
            self.sealing_timeouts += u64::from(*round > 0 && *round != alter.sealing);
            *round = alter.sealing;
        }
    }

    /// Returns the keyspace that has the name `default` in the newest catalog, and therefore serves
    /// the clients.
    pub const fn serving(&self) -> KeyspaceId {
        self.serving
    }

    /// Returns the replication policy of the keyspace that currently has the name `default`.
    pub fn serving_policy(&self) -> Policy {
        self.policy(self.serving).cloned().unwrap_or_default()
    }

    /// Returns the replication policy of `keyspace`.
    pub fn policy(&self, keyspace: KeyspaceId) -> Option<&Policy> {
        self.keyspaces.get(&keyspace).map(|info| &info.policy)
    }

    /// Returns the shard count of `keyspace`, if it has been observed.
    pub fn shards(&self, keyspace: KeyspaceId) -> Option<u16> {
        self.keyspaces.get(&keyspace)?.shards
    }

    /// Returns the shard from which `group` descends, in the keyspace before its first split.
    pub fn original_shard(&self, group: GroupId) -> ShardId {
        let original_count = self.keyspaces.values().filter_map(|info| info.shards).min();
        match self.shards(group.keyspace).and(original_count) {
            Some(count) => ShardId(group.shard.0 % count),
            None => group.shard,
        }
    }

    /// Returns the number of splits that have completed.
    fn completed_splits(&self) -> u64 {
        let opened = self.keyspaces.values().filter(|info| info.is_opened);
        let counts: BTreeSet<u16> = opened.filter_map(|info| info.shards).collect();
        counts.len().saturating_sub(1).saturating_as::<u64>()
    }

    /// Returns the largest number of zones that have stored `keyspace` at the same time.
    pub fn zones_max(&self, keyspace: KeyspaceId) -> usize {
        self.keyspaces
            .get(&keyspace)
            .map_or(0, |info| info.zones_max)
    }

    /// Returns whether `keyspace` opened at a feature level at which its unfilled replicas serve no reads.
    pub fn tracks_fills(&self, keyspace: KeyspaceId) -> bool {
        self.keyspaces
            .get(&keyspace)
            .is_some_and(|info| info.tracks_fills)
    }

    /// Returns whether a keyspace has ever had `--on-zone-loss degrade`.
    pub fn has_allowed_degrading(&self, keyspace: KeyspaceId) -> bool {
        self.keyspaces
            .get(&keyspace)
            .is_some_and(|info| info.has_allowed_degrading)
    }

    /// Returns the change of replication policy that is in progress, according to the newest
    /// cluster metadata.
    pub const fn current_alter(&self) -> Option<&KeyspaceReplacement> {
        self.current_alter.as_ref()
    }

    /// Returns whether `keyspace` has been given the name `default`, now or earlier.
    pub fn is_opened(&self, keyspace: KeyspaceId) -> bool {
        self.keyspaces
            .get(&keyspace)
            .is_some_and(|info| info.is_opened)
    }

    /// Returns the keyspaces that completed mirror promotions have created, oldest first.
    pub fn promotions(&self) -> impl DoubleEndedIterator<Item = &PromotedKeyspace> {
        let all = self.promotions.values();
        all.filter(|promoted| self.is_opened(promoted.keyspace))
    }

    /// Returns the first keyspace that was created from a mirror.
    pub fn first_promoted(&self) -> Option<KeyspaceId> {
        self.promotions().map(|promotion| promotion.keyspace).next()
    }

    /// Returns the era of `keyspace`: the number of mirror promotions up to and including its
    /// creation.
    pub fn era(&self, keyspace: KeyspaceId) -> usize {
        let promotions = self.promotions();
        promotions
            .filter(|promotion| promotion.keyspace <= keyspace)
            .count()
    }

    /// Returns the first mirror promotion that happened after the keyspace `from` was created, up
    /// to and including the creation of the later keyspace `to`.
    pub fn promotion_between(&self, from: KeyspaceId, to: KeyspaceId) -> Option<&PromotedKeyspace> {
        let mut promotions = self.promotions();
        promotions.find(|next| from < next.keyspace && next.keyspace <= to)
    }

    /// Returns a keyspace that a forced failover replaced and that has not been deleted yet,
    /// together with the record of that failover.
    pub fn deposed(&self) -> Option<(KeyspaceId, &KeyspaceReplacement)> {
        let (id, alter) = self.deposed.first_key_value()?;
        Some((*id, alter))
    }

    /// Returns the time since which a keyspace that a forced failover replaced is known to have
    /// made its last write.
    pub fn finalized_ns(&self, keyspace: KeyspaceId) -> Option<u64> {
        self.finalized_ns.get(&keyspace).copied()
    }

    /// Returns the time since which a keyspace created by promoting a mirror is known to have all
    /// writes of the keyspace that it replaced.
    pub fn caught_up_ns(&self, keyspace: KeyspaceId) -> Option<u64> {
        self.caught_up_ns.get(&keyspace).copied()
    }

    /// Returns the scope within which an operation on `keyspace` that `zone` served is
    /// linearizable: that zone in `async` mode, and all zones otherwise.
    pub fn domain(&self, keyspace: KeyspaceId, zone: ZoneId) -> ConsistencyDomain {
        match self.policy(keyspace).map(|policy| policy.mode) {
            Some(Mode::Async) | None => (keyspace, zone),
            Some(Mode::Sync | Mode::Snapshot) => (keyspace, ZoneId::GLOBAL),
        }
    }

    /// Returns whether `zone` serves its clients from a mirror of `keyspace`.
    pub fn is_mirrored_in(&self, keyspace: KeyspaceId, zone: ZoneId) -> bool {
        self.policy(keyspace)
            .is_some_and(|policy| policy.mode == Mode::Snapshot && policy.home != Some(zone))
    }

    /// Returns the number of replication policy changes so far, by outcome.
    pub fn counts(&self) -> PolicyChangeCounts {
        let count = |predicate: &dyn Fn(&TrackedKeyspace) -> bool| {
            let successors = self.keyspaces.iter();
            let successors = successors.filter(|(id, _)| **id != KeyspaceId::DEFAULT);
            let matching = successors.filter(|(_, info)| predicate(info)).count();
            matching.saturating_as::<u64>()
        };
        let (started, completed) = (count(&|_| true), count(&|info| info.is_opened));
        let in_progress = u64::from(self.current_alter.is_some());
        PolicyChangeCounts {
            started,
            completed,
            promoted: self.promotions().count().saturating_as::<u64>(),
            splits: self.completed_splits(),
            cancelled: started.saturating_sub(completed + in_progress),
            sealing_timeouts: self.sealing_timeouts,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_core::catalog::MirrorPromotion;

    fn keyspace(id: u32, predecessor: Option<u32>) -> Keyspace {
        let name = if predecessor.is_some() { "" } else { "default" };
        let mut keyspace = Keyspace::new(KeyspaceId(id), name, 2, Policy::default());
        keyspace.lineage = KeyspaceId::DEFAULT;
        keyspace.predecessor = predecessor.map(KeyspaceId);
        keyspace
    }

    fn keyspaces_during_alter(successor: u32, sealing: u64) -> Vec<Keyspace> {
        let mut old = keyspace(1, None);
        old.alter = Some(KeyspaceReplacement {
            successor: KeyspaceId(successor),
            filled: [].into(),
            sealing,
            final_vectors: [].into(),
            ready: [].into(),
            promotion: None,
        });
        vec![old, keyspace(successor, Some(1))]
    }

    fn lineage_from_catalogs(catalogs: Vec<Vec<Keyspace>>) -> KeyspaceLineage {
        let mut lineage = KeyspaceLineage::default();
        for (revision, keyspaces) in (1..).zip(catalogs) {
            let keyspaces = keyspaces.into_iter().map(|one| (one.id, one));
            let catalog = Catalog {
                revision,
                keyspaces: keyspaces.collect(),
                ..Catalog::default()
            };
            lineage.observe(revision, &catalog);
        }
        lineage
    }

    #[test]
    fn alters_are_counted_by_outcome() {
        let mut moved = keyspace(1, None);
        moved.moved = true;
        let lineage = lineage_from_catalogs(vec![
            keyspaces_during_alter(2, 0),
            keyspaces_during_alter(2, 7),
            keyspaces_during_alter(2, 0),
            vec![keyspace(1, None)],
            keyspaces_during_alter(3, 0),
            vec![moved, keyspace(3, None)],
        ]);
        let counts = PolicyChangeCounts {
            started: 2,
            completed: 1,
            promoted: 0,
            splits: 0,
            cancelled: 1,
            sealing_timeouts: 1,
        };
        assert_eq!(lineage.counts(), counts);
        assert_eq!(lineage.serving(), KeyspaceId(3));
        assert!(!lineage.is_opened(KeyspaceId(2)));
    }

    #[test]
    fn older_catalog_is_ignored() {
        let mut lineage = lineage_from_catalogs(vec![
            keyspaces_during_alter(2, 0),
            keyspaces_during_alter(2, 7),
        ]);
        let older = Catalog {
            revision: 1,
            ..Catalog::default()
        };
        assert_eq!(lineage.observe(9, &older), None);
        assert!(
            lineage
                .current_alter()
                .is_some_and(|alter| alter.sealing == 7)
        );
    }

    #[test]
    fn promotion_starts_an_era_once_the_name_has_moved() {
        let mut old = keyspaces_during_alter(2, 0);
        let point = PromotionPoint {
            view: 7,
            ..PromotionPoint::default()
        };
        let promotion = old[0].alter.as_mut().map(|alter| {
            alter.promotion.insert(MirrorPromotion {
                zone: ZoneId(2),
                point: Some(point),
            })
        });
        assert!(promotion.is_some());
        let mut lineage = lineage_from_catalogs(vec![old.clone()]);
        assert_eq!(lineage.era(KeyspaceId(2)), 0);
        old[0].moved = true;
        old[1].name = "default".to_owned();
        let keyspaces = old.into_iter().map(|one| (one.id, one));
        let catalog = Catalog {
            revision: 2,
            keyspaces: keyspaces.collect(),
            ..Catalog::default()
        };
        let promoted = lineage.observe(5, &catalog);
        assert_eq!(
            promoted.map(|one| (one.zone, one.point.view)),
            Some((ZoneId(2), 7))
        );
        assert_eq!(lineage.era(KeyspaceId(2)), 1);
        let deposed = lineage.deposed().map(|(keyspace, _)| keyspace);
        assert_eq!(deposed, Some(KeyspaceId::DEFAULT));
        // The keyspace has no groups in this test, so no group could still write.
        assert_eq!(lineage.finalized_ns(KeyspaceId::DEFAULT), Some(5));
        let between = lineage.promotion_between(KeyspaceId::DEFAULT, KeyspaceId(2));
        assert!(between.is_some());
        assert_eq!(
            lineage.promotion_between(KeyspaceId(2), KeyspaceId(3)),
            None
        );
    }
}
