//! Tracks the *lineage* of the keyspace `default`: the original keyspace, followed by the successor
//! that each alter created.
//!
//! The lineage is reconstructed from the nodes' catalogs in revision order. The control group has a
//! single log, so this order is unique. All keyspaces of the lineage share one history: a write to
//! one of them is present in all later ones.
//!
//! A promotion forks the history. The keyspace created from a promoted mirror starts with the
//! contents of one cut, and receives the writes that its predecessor made after that cut only
//! later. Each promotion starts a new *era*.
//!
//! This module checks nothing. The guarantees from one keyspace to the next are checked in
//! `checkers::alter` and `checkers::promotions`.
//!
//! Invariant: keyspace ids increase, so of two keyspaces in a lineage, the one with the greater id
//! is the later one.

use std::collections::BTreeMap;

use meridian_causal::ZoneId;
use meridian_core::catalog::level::Level;
use meridian_core::catalog::{Alter, Catalog, Keyspace, Mode, Policy, Returned, Shown};
use meridian_core::ids::KeyspaceId;

/// The scope within which linearizable operations are totally ordered: a keyspace, and either one
/// zone or all zones ([`ZoneId::GLOBAL`]).
pub type Domain = (KeyspaceId, ZoneId);

/// The recorded state of one keyspace of the lineage.
#[derive(Clone, Debug)]
struct Known {
    policy: Policy,
    opened: bool,
    /// The largest number of zones that have stored the keyspace. The policy may list fewer,
    /// because a permanently lost zone is removed from it.
    zones_max: usize,
}

/// A keyspace that was created by promoting a mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Promoted {
    /// The id of the new keyspace.
    pub keyspace: KeyspaceId,
    /// The keyspace that the mirror was a copy of.
    pub before: KeyspaceId,
    /// The zone of the mirror.
    pub zone: ZoneId,
    /// The generation at which the mirror was frozen for the promotion.
    pub shown: Shown,
}

/// Returns whether `keyspace` precedes `first_promoted`, the first keyspace that was created from a
/// mirror. Returns true if no mirror was promoted.
pub fn is_of_first_era(keyspace: KeyspaceId, promoted: Option<KeyspaceId>) -> bool {
    promoted.is_none_or(|promoted| keyspace < promoted)
}

/// The number of alters in a run, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AlterCounts {
    /// Alters that created a successor keyspace.
    pub begun: u64,
    /// Alters that moved the keyspace name to the successor.
    pub moved: u64,
    /// Completed alters that moved the name to a promoted mirror, without the home zone's
    /// participation.
    pub promoted: u64,
    /// Alters that an operator cancelled.
    pub cancelled: u64,
    /// Sealing rounds that were abandoned because they took too long.
    pub given_up: u64,
}

/// The sequence of keyspaces that have had, or were created to take over, the name `default`, with
/// their alters and promotions.
#[derive(Clone, Debug)]
pub struct Lineage {
    revision: u64,
    keyspaces: BTreeMap<KeyspaceId, Known>,
    serving: KeyspaceId,
    under_way: Option<Alter>,
    /// The most recently observed sealing round of each successor.
    rounds: BTreeMap<KeyspaceId, u64>,
    given_up: u64,
    /// The started promotions whose mirror has reported its generation. The keyspace of an
    /// abandoned promotion never opens.
    promotions: BTreeMap<KeyspaceId, Promoted>,
    /// According to the newest catalog, the keyspaces whose home zone was deposed and that may
    /// still have writes to hand over.
    deposed: BTreeMap<KeyspaceId, Alter>,
    /// For each deposed keyspace, the time since which all of its groups are known to have made
    /// their last write.
    ended_ns: BTreeMap<KeyspaceId, u64>,
    /// For each keyspace created from a mirror, the time since which it is known to have all writes
    /// of its predecessor.
    whole_ns: BTreeMap<KeyspaceId, u64>,
    /// The keyspace that was serving when the cluster reached the feature level `HANDOVER`.
    serving_at_upgrade: Option<KeyspaceId>,
}

impl Default for Lineage {
    fn default() -> Self {
        Self::new(Policy::default())
    }
}

impl Lineage {
    /// Creates the lineage of a keyspace that has not been altered.
    pub fn new(policy: Policy) -> Self {
        let first = Known {
            zones_max: policy.zones.len(),
            policy,
            opened: true,
        };
        Self {
            revision: 0,
            keyspaces: BTreeMap::from([(KeyspaceId::DEFAULT, first)]),
            serving: KeyspaceId::DEFAULT,
            under_way: None,
            rounds: BTreeMap::new(),
            given_up: 0,
            promotions: BTreeMap::new(),
            deposed: BTreeMap::new(),
            ended_ns: BTreeMap::new(),
            whole_ns: BTreeMap::new(),
            serving_at_upgrade: None,
        }
    }

    /// Updates the lineage from a node's catalog. Returns the promoted keyspace if this catalog is
    /// the first to show that a promotion has completed.
    pub fn hear(&mut self, now: u64, catalog: &Catalog) -> Option<Promoted> {
        if catalog.revision <= self.revision {
            return None;
        }
        self.revision = catalog.revision;
        self.under_way = None;
        self.deposed.clear();
        let served = self.serving;
        let of_lineage = catalog.keyspaces.values();
        for keyspace in of_lineage.filter(|one| one.lineage == KeyspaceId::DEFAULT) {
            self.hear_promotion(now, keyspace);
            let opened = keyspace.is_open() || keyspace.moved;
            let policy = keyspace.policy.clone();
            let before = self.keyspaces.get(&keyspace.id);
            let zones_max = before.map_or(0, |before| before.zones_max);
            let known = Known {
                zones_max: policy.zones.len().max(zones_max),
                policy,
                opened,
            };
            self.keyspaces.insert(keyspace.id, known);
            if keyspace.is_open() {
                self.serving = keyspace.id;
                self.hear_alter(keyspace.alter.as_ref());
            }
        }
        if catalog.level >= Level::HANDOVER {
            self.serving_at_upgrade.get_or_insert(self.serving);
        }
        let promoted = self.promotions.get(&self.serving);
        promoted.filter(|_| self.serving != served).cloned()
    }

    fn hear_promotion(&mut self, now: u64, keyspace: &Keyspace) {
        let returned = keyspace
            .divergence
            .as_ref()
            .map(|divergence| divergence.returned);
        if returned == Some(Returned::Whole) {
            self.whole_ns.entry(keyspace.id).or_insert(now);
        }
        let Some(alter) = &keyspace.alter else {
            return;
        };
        if let Some(promotion) = &alter.promotion
            && let Some(shown) = &promotion.shown
        {
            let promoted = Promoted {
                keyspace: alter.successor,
                before: keyspace.id,
                zone: promotion.zone,
                shown: shown.clone(),
            };
            self.promotions.entry(alter.successor).or_insert(promoted);
        }
        if keyspace.is_deposed() {
            self.deposed.insert(keyspace.id, alter.clone());
            let mut groups = keyspace.groups.iter();
            if groups.all(|group| alter.finals.contains_key(&group.id)) {
                self.ended_ns.entry(keyspace.id).or_insert(now);
            }
        }
    }

    fn hear_alter(&mut self, alter: Option<&Alter>) {
        self.under_way = alter.cloned();
        if let Some(alter) = alter {
            let round = self.rounds.entry(alter.successor).or_default();
            self.given_up += u64::from(*round > 0 && *round != alter.sealing);
            *round = alter.sealing;
        }
    }

    /// Returns the keyspace that has the name `default` in the newest catalog.
    pub const fn serving(&self) -> KeyspaceId {
        self.serving
    }

    /// Returns the replication policy of the serving keyspace.
    pub fn serving_policy(&self) -> Policy {
        self.policy(self.serving).cloned().unwrap_or_default()
    }

    /// Returns the replication policy of `keyspace`.
    pub fn policy(&self, keyspace: KeyspaceId) -> Option<&Policy> {
        self.keyspaces.get(&keyspace).map(|known| &known.policy)
    }

    /// Returns the largest number of zones that have stored `keyspace` at the same time.
    pub fn zones_max(&self, keyspace: KeyspaceId) -> usize {
        self.keyspaces
            .get(&keyspace)
            .map_or(0, |known| known.zones_max)
    }

    /// Returns the alter that is in progress according to the newest catalog.
    pub const fn under_way(&self) -> Option<&Alter> {
        self.under_way.as_ref()
    }

    /// Returns whether `keyspace` has been given the name `default`, now or earlier.
    pub fn is_opened(&self, keyspace: KeyspaceId) -> bool {
        self.keyspaces
            .get(&keyspace)
            .is_some_and(|known| known.opened)
    }

    /// Returns the promotions that completed.
    pub fn promotions(&self) -> impl DoubleEndedIterator<Item = &Promoted> {
        let all = self.promotions.values();
        all.filter(|promoted| self.is_opened(promoted.keyspace))
    }

    /// Returns the first keyspace that was created from a mirror.
    pub fn promoted(&self) -> Option<KeyspaceId> {
        self.promotions().map(|one| one.keyspace).next()
    }

    /// Returns the first keyspace whose leases and transaction op ids are handed over to
    /// `keyspace`.
    ///
    /// This is the first keyspace of the lineage, unless the name moved during a rolling upgrade.
    /// The previous release has no handover, so the handover is disabled until the feature level is
    /// raised.
    pub fn handover_origin(&self, keyspace: KeyspaceId) -> KeyspaceId {
        self.serving_at_upgrade
            .map_or(keyspace, |first| first.min(keyspace))
    }

    /// Returns the era of `keyspace`: the number of promotions up to and including the one that
    /// created it.
    pub fn era(&self, keyspace: KeyspaceId) -> usize {
        let promotions = self.promotions();
        promotions.filter(|one| one.keyspace <= keyspace).count()
    }

    /// Returns the first promotion on the way from the keyspace `from` to the later keyspace `to`.
    pub fn promotion_between(&self, from: KeyspaceId, to: KeyspaceId) -> Option<&Promoted> {
        let mut promotions = self.promotions();
        promotions.find(|one| from < one.keyspace && one.keyspace <= to)
    }

    /// Returns a keyspace whose home zone was deposed and that is still in the newest catalog,
    /// together with its alter.
    pub fn deposed(&self) -> Option<(KeyspaceId, &Alter)> {
        let (id, alter) = self.deposed.first_key_value()?;
        Some((*id, alter))
    }

    /// Returns the time since which a deposed keyspace is known to have made its last write.
    pub fn ended_ns(&self, keyspace: KeyspaceId) -> Option<u64> {
        self.ended_ns.get(&keyspace).copied()
    }

    /// Returns the time since which a keyspace created from a mirror is known to have all writes of
    /// its predecessor.
    pub fn whole_ns(&self, keyspace: KeyspaceId) -> Option<u64> {
        self.whole_ns.get(&keyspace).copied()
    }

    /// Returns the consistency domain of an operation on `keyspace` that `zone` served.
    pub fn domain(&self, keyspace: KeyspaceId, zone: ZoneId) -> Domain {
        match self.policy(keyspace).map(|policy| policy.mode) {
            Some(Mode::Async) | None => (keyspace, zone),
            Some(Mode::Sync | Mode::Snapshot) => (keyspace, ZoneId::GLOBAL),
        }
    }

    /// Returns whether `zone` serves its clients from a mirror of `keyspace`.
    pub fn mirrors(&self, keyspace: KeyspaceId, zone: ZoneId) -> bool {
        self.policy(keyspace)
            .is_some_and(|policy| policy.mode == Mode::Snapshot && policy.home != Some(zone))
    }

    /// Returns the number of alters so far, by outcome.
    pub fn counts(&self) -> AlterCounts {
        let count = |which: &dyn Fn(&Known) -> bool| {
            let successors = self.keyspaces.iter();
            let successors = successors.filter(|(id, _)| **id != KeyspaceId::DEFAULT);
            let counted = successors.filter(|(_, known)| which(known)).count();
            u64::try_from(counted).unwrap_or(u64::MAX)
        };
        let (begun, moved) = (count(&|_| true), count(&|known| known.opened));
        let under_way = u64::from(self.under_way.is_some());
        AlterCounts {
            begun,
            moved,
            promoted: u64::try_from(self.promotions().count()).unwrap_or(u64::MAX),
            cancelled: begun.saturating_sub(moved + under_way),
            given_up: self.given_up,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_core::catalog::Promotion;

    fn keyspace(id: u32, before: Option<u32>) -> Keyspace {
        let name = if before.is_some() { "" } else { "default" };
        let mut keyspace = Keyspace::new(KeyspaceId(id), name, 2, Policy::default());
        keyspace.lineage = KeyspaceId::DEFAULT;
        keyspace.before = before.map(KeyspaceId);
        keyspace
    }

    fn altering(successor: u32, sealing: u64) -> Vec<Keyspace> {
        let mut old = keyspace(1, None);
        old.alter = Some(Alter {
            successor: KeyspaceId(successor),
            filled: [].into(),
            sealing,
            finals: [].into(),
            ready: [].into(),
            promotion: None,
        });
        vec![old, keyspace(successor, Some(1))]
    }

    fn heard(catalogs: Vec<Vec<Keyspace>>) -> Lineage {
        let mut lineage = Lineage::default();
        for (revision, keyspaces) in (1..).zip(catalogs) {
            let keyspaces = keyspaces.into_iter().map(|one| (one.id, one));
            let catalog = Catalog {
                revision,
                keyspaces: keyspaces.collect(),
                ..Catalog::default()
            };
            lineage.hear(revision, &catalog);
        }
        lineage
    }

    #[test]
    fn alters_are_counted_by_what_became_of_them() {
        let mut moved = keyspace(1, None);
        moved.moved = true;
        let lineage = heard(vec![
            altering(2, 0),
            altering(2, 7),
            altering(2, 0),
            vec![keyspace(1, None)],
            altering(3, 0),
            vec![moved, keyspace(3, None)],
        ]);
        let counts = AlterCounts {
            begun: 2,
            moved: 1,
            promoted: 0,
            cancelled: 1,
            given_up: 1,
        };
        assert_eq!(lineage.counts(), counts);
        assert_eq!(lineage.serving(), KeyspaceId(3));
        assert!(!lineage.is_opened(KeyspaceId(2)));
    }

    #[test]
    fn an_older_catalog_changes_nothing() {
        let mut lineage = heard(vec![altering(2, 0), altering(2, 7)]);
        let older = Catalog {
            revision: 1,
            ..Catalog::default()
        };
        assert_eq!(lineage.hear(9, &older), None);
        assert!(lineage.under_way().is_some_and(|alter| alter.sealing == 7));
    }

    #[test]
    fn a_promotion_begins_an_era_once_the_name_has_moved() {
        let mut old = altering(2, 0);
        let shown = Shown {
            view: 7,
            ..Shown::default()
        };
        let promotion = old[0].alter.as_mut().map(|alter| {
            alter.promotion.insert(Promotion {
                zone: ZoneId(2),
                shown: Some(shown),
            })
        });
        assert!(promotion.is_some());
        let mut lineage = heard(vec![old.clone()]);
        assert_eq!(lineage.era(KeyspaceId(2)), 0);
        old[0].moved = true;
        old[1].name = "default".to_owned();
        let keyspaces = old.into_iter().map(|one| (one.id, one));
        let catalog = Catalog {
            revision: 2,
            keyspaces: keyspaces.collect(),
            ..Catalog::default()
        };
        let promoted = lineage.hear(5, &catalog);
        assert_eq!(
            promoted.map(|one| (one.zone, one.shown.view)),
            Some((ZoneId(2), 7))
        );
        assert_eq!(lineage.era(KeyspaceId(2)), 1);
        let deposed = lineage.deposed().map(|(keyspace, _)| keyspace);
        assert_eq!(deposed, Some(KeyspaceId::DEFAULT));
        // The keyspace has no groups in this test, so no group could still write.
        assert_eq!(lineage.ended_ns(KeyspaceId::DEFAULT), Some(5));
        let between = lineage.promotion_between(KeyspaceId::DEFAULT, KeyspaceId(2));
        assert!(between.is_some());
        assert_eq!(
            lineage.promotion_between(KeyspaceId(2), KeyspaceId(3)),
            None
        );
    }
}
