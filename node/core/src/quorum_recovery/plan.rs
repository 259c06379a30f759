//! Describes the effect of a recovery on each keyspace, for the operator.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::ZoneId;

use super::partial_transactions::PartialTransaction;
use super::replica_choice::SurvivingReplicas;
use crate::catalog::zone_copies::{FallbackSource, Fill, choose_source};
use crate::catalog::{Catalog, GroupRecord, Keyspace, Mode};
use crate::ids::{NodeId, ShardId};

/// The effects of a recovery, before or after it is carried out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryPlan {
    /// The id with which the operator accepts the plan.
    pub id: String,
    /// Whether the recovery has been carried out.
    pub is_finished: bool,
    /// The names of the lost zones.
    pub lost_zones: Vec<String>,
    /// The nodes of surviving zones that must be started with an empty data directory.
    pub discarded_nodes: Vec<String>,
    /// The keyspaces whose alter or restore is cancelled.
    pub cancelled: Vec<String>,
    /// The effect on each keyspace.
    pub keyspaces: Vec<KeyspaceOutlook>,
}

/// The state of a keyspace after a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyspaceState {
    /// The keyspace loses no write, and needs no action.
    Unaffected,
    /// An `async` keyspace keeps serving, without the unreplicated writes of the lost zones.
    Serving,
    /// A `sync` keyspace keeps its quorum and all writes, but must be moved off a lost zone.
    NeedsZones,
    /// A `sync` keyspace serves only `eventual` reads until it is altered.
    ReadOnly,
    /// A `snapshot` keyspace has lost its home zone, so a mirror must be promoted.
    NeedsPromotion,
    /// No surviving zone stores the keyspace.
    Lost,
    /// The keyspace needs no action any more, but may have lost writes with the lost zones.
    PossibleLoss,
}

/// The effect of a recovery on one keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyspaceOutlook {
    /// The keyspace's name.
    pub name: String,
    /// The keyspace's mode.
    pub mode: Mode,
    /// The keyspace's state after the recovery.
    pub state: KeyspaceState,
    /// The names of the keyspace's surviving zones.
    pub zones: Vec<String>,
    /// The time after which acknowledged writes may be missing, if it is known.
    pub complete_at_ms: Option<u64>,
    /// The shards of a `sync` keyspace that have no complete surviving copy.
    pub lost_shards: Vec<ShardId>,
    /// The surviving zones in which a shard has lost the majority of its own replicas. A recovery
    /// does not repair such a shard.
    pub zones_without_quorum: Vec<String>,
    /// The transactions that may have survived only in part. Known once the recovery is finished.
    pub partial_transactions: Vec<PartialTransaction>,
    /// Whether that list may lack some. Before the recovery, it is set if a retained copy will be used.
    pub has_unexamined_transactions: bool,
}

/// The facts from which a plan is derived.
pub(super) struct PlanInputs<'a> {
    pub(super) catalog: &'a Catalog,
    pub(super) lost_zones: &'a BTreeMap<ZoneId, String>,
    pub(super) survivors: &'a BTreeSet<NodeId>,
    pub(super) replicas: SurvivingReplicas<'a>,
}

impl PlanInputs<'_> {
    /// Returns the plan, without its id.
    pub(super) fn plan(&self) -> RecoveryPlan {
        let catalog = self.catalog;
        let absent = catalog
            .nodes
            .iter()
            .filter(|(node, record)| !self.survivors.contains(node) && !self.is_lost(record.zone));
        let cancelled = catalog.keyspaces.values().filter_map(|keyspace| {
            let is_altering = keyspace.is_open() && keyspace.alter.is_some();
            keyspace
                .restore_target()
                .or(is_altering.then_some(&keyspace.name))
        });
        RecoveryPlan {
            lost_zones: self.lost_zones.values().cloned().collect(),
            discarded_nodes: absent.map(|(_, record)| record.name.clone()).collect(),
            cancelled: cancelled.map(str::to_owned).collect(),
            keyspaces: catalog
                .open_keyspaces()
                .map(|keyspace| self.outlook(keyspace))
                .collect(),
            ..RecoveryPlan::default()
        }
    }

    fn is_lost(&self, zone: ZoneId) -> bool {
        self.lost_zones.contains_key(&zone) || self.catalog.is_zone_lost(zone)
    }

    fn state(&self, keyspace: &Keyspace) -> KeyspaceState {
        let policy = &keyspace.policy;
        let uses_lost_zone = policy.voting_zones().any(|zone| self.is_lost(zone));
        match policy.mode {
            _ if policy.zones.iter().all(|zone| self.is_lost(*zone)) => KeyspaceState::Lost,
            Mode::Sync
                if self.catalog.is_recovered(keyspace.id) || !self.replicas.is_intact(keyspace) =>
            {
                KeyspaceState::ReadOnly
            }
            Mode::Sync if uses_lost_zone => KeyspaceState::NeedsZones,
            Mode::Async if uses_lost_zone => KeyspaceState::Serving,
            Mode::Snapshot if policy.home.is_some_and(|home| self.is_lost(home)) => {
                KeyspaceState::NeedsPromotion
            }
            Mode::Async | Mode::Sync | Mode::Snapshot => KeyspaceState::Unaffected,
        }
    }

    fn outlook(&self, keyspace: &Keyspace) -> KeyspaceOutlook {
        let state = self.state(keyspace);
        let names = |zones: BTreeSet<ZoneId>| {
            zones
                .iter()
                .filter_map(|zone| self.catalog.zones.get(zone).cloned())
                .collect()
        };
        let groups = || {
            keyspace
                .groups
                .iter()
                .filter(|group| !self.is_lost(group.id.zone))
        };
        let fallback = self
            .fallback(keyspace)
            .filter(|_| state == KeyspaceState::ReadOnly);
        let empty = groups().filter(|group| {
            let retained = fallback
                .as_ref()
                .and_then(|source| source.state_for(group.id.shard));
            state == KeyspaceState::ReadOnly && !self.may_be_filled(group) && retained.is_none()
        });
        let leaderless = groups().filter(|group| {
            let present = group
                .voters
                .iter()
                .filter(|voter| self.survivors.contains(&voter.node()))
                .count();
            !group.id.spans_zones() && present > 0 && 2 * present < group.voters.len()
        });
        KeyspaceOutlook {
            name: keyspace.name.clone(),
            mode: keyspace.policy.mode,
            state,
            zones: names(
                keyspace
                    .policy
                    .zones
                    .iter()
                    .copied()
                    .filter(|zone| !self.is_lost(*zone))
                    .collect(),
            ),
            complete_at_ms: self
                .complete_at_ms(keyspace, fallback.as_ref())
                .filter(|_| matches!(state, KeyspaceState::Serving | KeyspaceState::ReadOnly)),
            lost_shards: empty.map(|group| group.id.shard).collect(),
            zones_without_quorum: names(leaderless.map(|group| group.id.zone).collect()),
            partial_transactions: Vec::new(),
            // The shards of a retained copy end at different moments, and no search covers them.
            has_unexamined_transactions: fallback.is_some() && keyspace.shards > 1,
        }
    }

    /// Returns the retained copy that the groups of `keyspace` will merge if they are recovered.
    fn fallback(&self, keyspace: &Keyspace) -> Option<FallbackSource> {
        let copies = self.catalog.copies.retained_of(keyspace.lineage);
        choose_source(copies, &self.replicas.retained_states())
    }

    /// Returns `false` if no survivor has the data with which an alter or a restore filled `group`.
    fn may_be_filled(&self, group: &GroupRecord) -> bool {
        self.replicas.best(group.id).is_some_and(|best| {
            match self.catalog.copies.fills.get(&group.id) {
                Some(Fill::Through(index)) => best.last().index >= *index,
                Some(Fill::Unreported | Fill::AwaitingFallback) | None => true,
            }
        })
    }

    /// Returns a time by which every shard had all acknowledged writes on some survivor.
    fn complete_at_ms(
        &self,
        keyspace: &Keyspace,
        fallback: Option<&FallbackSource>,
    ) -> Option<u64> {
        let of_shard = |shard| {
            let replicas = keyspace
                .groups_of(ShardId(shard))
                .flat_map(|group| self.replicas.of(group.id));
            let retained = fallback.and_then(|source| source.state_for(ShardId(shard)));
            replicas
                .map(|replica| replica.complete_at_ms)
                .chain(retained.map(|(_, state)| state.complete_at_ms))
                .max()
                .unwrap_or(0)
        };
        (0..keyspace.shards)
            .map(of_shard)
            .min()
            .filter(|at_ms| *at_ms > 0)
    }
}

impl RecoveryPlan {
    /// Returns an id that changes if the plan would lose anything else, or belongs to another
    /// cluster or round.
    pub(super) fn derive_id(&self, cluster_id: u128, round: u64) -> String {
        let losses = self
            .keyspaces
            .iter()
            .map(|keyspace| (&keyspace.name, keyspace.state, &keyspace.lost_shards));
        let losses: Vec<_> = losses.collect();
        let facts = format!(
            "{cluster_id} {round} {:?} {:?} {losses:?}",
            self.lost_zones, self.discarded_nodes
        );
        blake3::hash(facts.as_bytes())
            .to_hex()
            .chars()
            .take(8)
            .collect()
    }
}
