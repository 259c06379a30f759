//! The catalog's record of which copies of a keyspace are complete after an alter or a restore, and
//! of the old copies that stand in for the others. See `docs/internals/mode-changes.md`.
//!
//! A keyspace opens when a quorum of each group has its data. Its other replicas and its mirrors
//! follow later, or much later if their zone is down. Until then, the nodes keep their data of the
//! replaced keyspace as a *retained copy*, which no group uses and no client reads. A promotion or a
//! quorum recovery that finds an incomplete copy uses a retained one as its *fallback*.
//!
//! Invariant: a zone's old copy is retained until its new copy is complete. The old copy of a zone
//! that has left the keyspace is retained until all new copies are complete.

use std::collections::{BTreeMap, BTreeSet};

use az::SaturatingAs;
use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use crate::ids::{GroupId, KeyspaceId, NodeId, ReplicaId, ShardId};

/// Identifies a retained copy: the replaced keyspace, and the zone that stores the copy.
pub type RetainedCopyId = (KeyspaceId, ZoneId);

/// The completeness of the keyspaces' copies, and the old copies that are retained.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneCopies {
    /// The condition under which a replica is complete, for each group with several replicas that
    /// was filled before it opened.
    pub fills: BTreeMap<GroupId, Fill>,
    /// The zones whose copy is not known to be complete, by keyspace and shard. A mirror becomes
    /// complete as a whole, and is listed under shard 0.
    pub incomplete: BTreeMap<KeyspaceId, BTreeMap<ShardId, BTreeSet<ZoneId>>>,
    /// The old copies that the nodes must keep.
    pub retained: BTreeMap<RetainedCopyId, RetainedCopy>,
    /// The fallback of each keyspace that is being filled from a retained copy.
    pub fallbacks: BTreeMap<KeyspaceId, Fallback>,
}

/// The condition under which a replica has the data with which its group was filled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fill {
    /// The leader has not reported the index yet, so only a leader is known to have the data.
    Unreported,
    /// The replica must have applied the log through this index.
    Through(u64),
    /// The group has been recovered from a replica that may lack data, and is waiting for its fallback.
    AwaitingFallback,
}

/// One zone's copy of a keyspace that has been replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainedCopy {
    /// The id that the keyspace had at creation.
    pub lineage: KeyspaceId,
    /// The location of each shard.
    pub shards: Vec<RetainedShard>,
}

/// The location of one shard of a retained copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainedShard {
    /// The group of which the holders had a replica, or `None` if they had a mirror.
    pub group: Option<GroupId>,
    /// The log index through which a replica must have been applied to be complete.
    pub fill_index: u64,
    /// Whether all writes passed through the group's log, which is not so in `async` mode.
    pub has_all_writes: bool,
    /// The nodes that may have the shard, each with the generation that its store had.
    pub holders: BTreeSet<ReplicaId>,
}

/// A complete state of a retained shard on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainedState {
    /// The number of the mirror's generation and the view id of its cut, or 0 and 0 for a replica.
    pub cut: (u64, u64),
    /// The log index of the state.
    pub index: u64,
    /// A time by which the state had all acknowledged writes, or 0 if none is known.
    pub complete_at_ms: u64,
}

/// The states that each holder has of the shards of retained copies. An empty list means that the
/// holder has none.
pub type RetainedStates = BTreeMap<(RetainedCopyId, ShardId, NodeId), Vec<RetainedState>>;

/// A core's report on the retained shards that it stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainedReport {
    /// The states of the core's shards.
    pub states: RetainedStates,
    /// The nodes that the reporter considers down, whose reports need not be awaited.
    pub down: BTreeSet<NodeId>,
    /// The reporter's wall-clock time.
    pub at_ms: u64,
}

/// The search for a retained copy from which a keyspace can be filled, and its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fallback {
    /// The id that the keyspace had at creation.
    pub lineage: KeyspaceId,
    /// In a promotion, the only zone whose copies qualify. `None` in a quorum recovery.
    pub zone: Option<ZoneId>,
    /// The merged reports of the holders.
    pub reports: RetainedReport,
    /// The chosen copy, once the holders have reported.
    pub source: Option<FallbackSource>,
}

/// The retained copy from which a keyspace is filled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FallbackSource {
    /// The copy.
    pub copy: RetainedCopyId,
    /// For each of its shards, the node and the state to read, or `None` if no node has the shard.
    pub shards: Vec<Option<(NodeId, RetainedState)>>,
}

impl ZoneCopies {
    /// Returns the zones in which any shard of `keyspace` is not known to be complete.
    pub fn incomplete_zones(&self, keyspace: KeyspaceId) -> BTreeSet<ZoneId> {
        let shards = self.incomplete.get(&keyspace).into_iter();
        shards
            .flat_map(BTreeMap::values)
            .flatten()
            .copied()
            .collect()
    }

    /// Returns the zones in which one shard is not known to be complete.
    pub fn incomplete_zones_of(
        &self,
        keyspace: KeyspaceId,
        shard: ShardId,
    ) -> impl Iterator<Item = ZoneId> {
        let shards = self.incomplete.get(&keyspace);
        let zones = shards.and_then(|shards| shards.get(&shard));
        zones.into_iter().flatten().copied()
    }

    /// Returns the retained copies of the keyspaces that descend from `lineage`, oldest first.
    pub fn retained_of(
        &self,
        lineage: KeyspaceId,
    ) -> impl Iterator<Item = (RetainedCopyId, &RetainedCopy)> {
        let copies = self.retained.iter().map(|(id, copy)| (*id, copy));
        copies.filter(move |(_, copy)| copy.lineage == lineage)
    }

    /// Returns the retained copies among which `fallback` chooses.
    pub fn candidates(
        &self,
        fallback: &Fallback,
    ) -> impl Iterator<Item = (RetainedCopyId, &RetainedCopy)> + use<'_> {
        let only = fallback.zone;
        let copies = self.retained_of(fallback.lineage);
        copies.filter(move |((_, zone), _)| only.is_none_or(|only| only == *zone))
    }

    /// Returns the copy from which a shard is being filled, with the copy's shard that has its keys
    /// and the node and state to read.
    pub fn source_of(
        &self,
        keyspace: KeyspaceId,
        shard: ShardId,
    ) -> Option<(&FallbackSource, ShardId, (NodeId, RetainedState))> {
        let source = self.fallbacks.get(&keyspace)?.source.as_ref()?;
        Some((source, source.parent_of(shard), source.state_for(shard)?))
    }
}

impl RetainedCopy {
    /// Returns each shard with its number.
    pub fn numbered_shards(&self) -> impl Iterator<Item = (ShardId, &RetainedShard)> {
        (0..).map(ShardId).zip(&self.shards)
    }
}

impl RetainedShard {
    /// Returns whether `node` is one of the holders.
    pub fn is_held_by(&self, node: NodeId) -> bool {
        self.holders.iter().any(|holder| holder.node() == node)
    }
}

impl FallbackSource {
    /// Returns the shard of this copy that has the keys of `shard`, which may result from a split.
    fn parent_of(&self, shard: ShardId) -> ShardId {
        let parents = self.shards.len().saturating_as::<u16>();
        ShardId(shard.0.checked_rem(parents).unwrap_or(0))
    }

    /// Returns the node and the state that have the keys of `shard`, which may result from a split.
    pub fn state_for(&self, shard: ShardId) -> Option<(NodeId, RetainedState)> {
        *self.shards.get(usize::from(self.parent_of(shard).0))?
    }

    /// Returns whether every shard is on some node.
    pub fn is_complete(&self) -> bool {
        self.shards.iter().all(Option::is_some)
    }

    /// Returns a time by which every shard had all acknowledged writes, or 0 if none is known.
    pub fn complete_at_ms(&self) -> u64 {
        let states = self.shards.iter().flatten();
        let times = states.map(|(_, state)| state.complete_at_ms);
        times.min().unwrap_or(0)
    }

    /// Returns the order in which sources are preferred: the one that lacks the smallest part of its
    /// shards, then the newest.
    fn rank(&self) -> impl Ord + use<> {
        let present = self.shards.iter().flatten().count();
        let share = (present << u16::BITS).checked_div(self.shards.len());
        let cut = self
            .shards
            .iter()
            .flatten()
            .map(|(_, state)| state.cut)
            .max();
        (share, self.copy.0, self.complete_at_ms(), cut)
    }
}

/// Chooses the best source among `copies`, given the states that their holders have. All shards of a
/// mirror come from one cut.
pub fn choose_source<'a>(
    copies: impl Iterator<Item = (RetainedCopyId, &'a RetainedCopy)>,
    states: &RetainedStates,
) -> Option<FallbackSource> {
    let mut sources = Vec::new();
    for (id, copy) in copies {
        let states_of = |shard| {
            let holders = states.range((id, shard, NodeId(0))..=(id, shard, NodeId(u64::MAX)));
            holders.flat_map(|((.., node), states)| states.iter().map(|state| (*node, *state)))
        };
        let shards = || copy.numbered_shards().map(|(shard, _)| shard);
        let cuts: BTreeSet<_> = shards()
            .flat_map(states_of)
            .map(|(_, state)| state.cut)
            .collect();

        for cut in cuts {
            let newest = |shard| {
                let of_cut = states_of(shard).filter(|(_, state)| state.cut == cut);
                of_cut.max_by_key(|(_, state)| state.index)
            };
            let shards = shards().map(newest).collect();
            sources.push(FallbackSource { copy: id, shards });
        }
    }
    sources.into_iter().max_by_key(FallbackSource::rank)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLDER: RetainedCopyId = (KeyspaceId(2), ZoneId(3));
    const NEWER: RetainedCopyId = (KeyspaceId(4), ZoneId(3));

    type ChosenShards = Vec<Option<(u64, u64)>>;

    /// Chooses among two copies of two shards each. `reported` has the copy, shard, node and
    /// generation of each state. Returns the copy, and the node and generation of each shard.
    fn choose(
        reported: &[(RetainedCopyId, u16, u64, u64)],
    ) -> Option<(RetainedCopyId, ChosenShards)> {
        let shard = RetainedShard {
            group: None,
            fill_index: 0,
            has_all_writes: true,
            holders: BTreeSet::new(),
        };
        let copy = RetainedCopy {
            lineage: KeyspaceId(2),
            shards: vec![shard; 2],
        };
        let mut states = RetainedStates::new();
        for (id, shard, node, generation) in reported.iter().copied() {
            let state = RetainedState {
                cut: (generation, generation),
                index: node,
                complete_at_ms: generation,
            };
            states
                .entry((id, ShardId(shard), NodeId(node)))
                .or_default()
                .push(state);
        }

        let source = choose_source([(OLDER, &copy), (NEWER, &copy)].into_iter(), &states)?;
        let shards = source
            .shards
            .iter()
            .map(|shard| shard.map(|(node, state)| (node.0, state.cut.0)));
        Some((source.copy, shards.collect()))
    }

    #[test]
    fn all_shards_of_a_mirror_come_from_its_newest_complete_cut() {
        let reported = [
            (OLDER, 0, 1, 7),
            (OLDER, 0, 1, 8),
            (OLDER, 0, 1, 9),
            (OLDER, 1, 1, 7),
            (OLDER, 1, 2, 8),
        ];
        assert_eq!(
            choose(&reported),
            Some((OLDER, vec![Some((1, 8)), Some((2, 8))]))
        );
    }

    #[test]
    fn most_advanced_replica_of_each_shard_is_chosen() {
        let reported = [(OLDER, 0, 1, 0), (OLDER, 0, 3, 0), (OLDER, 1, 2, 0)];
        assert_eq!(
            choose(&reported),
            Some((OLDER, vec![Some((3, 0)), Some((2, 0))]))
        );
    }

    #[test]
    fn newer_copy_is_chosen_only_if_it_is_as_complete() {
        let mut reported = vec![(OLDER, 0, 1, 5), (OLDER, 1, 1, 5), (NEWER, 0, 1, 1)];
        assert_eq!(choose(&reported).unwrap().0, OLDER);

        reported.push((NEWER, 1, 1, 1));
        assert_eq!(choose(&reported).unwrap().0, NEWER);
    }

    #[test]
    fn holders_without_a_state_yield_no_source() {
        assert_eq!(choose(&[]), None);
    }
}
