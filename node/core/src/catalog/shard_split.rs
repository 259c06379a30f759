//! The relation between the shards of a keyspace before and after a split.
//!
//! A split multiplies the shard count. With `n` shards before it, all keys of the *child* shard `c`
//! come from the *parent* shard `c mod n`. See `docs/internals/shard-splits.md`.

use meridian_causal::parent_key;

use super::{Catalog, GroupRecord, Keyspace, Sharding};
use crate::ids::{KeyspaceId, ShardId};

/// Selects the keys that a shard sends to one replication peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyFilter {
    /// The peer stores the same keys as the sender.
    All,
    /// The peer is a child, and stores only the keys of its own shard.
    Child {
        /// The child's shard.
        shard: ShardId,
        /// The sharding after the split.
        sharding: Sharding,
        /// The injected bug `split-fields-by-name`.
        ignores_subkeys: bool,
        /// The injected bug `op-id-filter-drops-transactions`.
        ignores_transactions: bool,
    },
}

impl KeyFilter {
    /// Returns whether the peer stores the record `name`. The fields of a map follow their key.
    pub fn accepts(self, name: &[u8]) -> bool {
        match self {
            Self::All => true,
            Self::Child {
                shard,
                sharding,
                ignores_subkeys,
                ..
            } => {
                let key = if ignores_subkeys {
                    name
                } else {
                    parent_key(name)
                };
                sharding.shard_of(key) == shard
            }
        }
    }

    /// Returns whether a retry of the operation whose record has `key_hash` can reach the peer. The record
    /// of a transaction does not identify its keys.
    pub fn accepts_op_id(self, key_hash: u64, is_transaction: bool) -> bool {
        match self {
            Self::All => true,
            Self::Child {
                shard,
                sharding,
                ignores_transactions,
                ..
            } => {
                (is_transaction && !ignores_transactions)
                    || sharding.may_store_hash(shard, key_hash)
            }
        }
    }
}

/// Returns whether two shards, each given with its keyspace's shard count, can store the same key.
pub(crate) fn have_common_keys(first: (ShardId, u16), second: (ShardId, u16)) -> bool {
    let parents = first.1.min(second.1);
    first.0.0.checked_rem(parents) == second.0.0.checked_rem(parents)
}

impl Keyspace {
    /// Returns the groups that have keys in common with `shard` of a keyspace with `shards` shards:
    /// those of the same shard, of its parent, or of all its children.
    pub(crate) fn overlapping_groups(
        &self,
        shard: ShardId,
        shards: u16,
    ) -> impl Iterator<Item = &GroupRecord> {
        let parents = usize::from(self.shards.min(shards)).max(1);
        let first = usize::from(shard.0) % parents;
        self.groups.iter().skip(first).step_by(parents)
    }
}

impl Catalog {
    /// Returns the shard count with which `keyspace` was created, before any split.
    pub fn original_shard_count(&self, keyspace: &Keyspace) -> u16 {
        let original = self.lineages.get(keyspace.lineage).original_shards;
        original.unwrap_or(keyspace.shards)
    }

    /// Returns whether the shards of `children` result from a split of those of `parents`. Both must
    /// belong to one lineage.
    pub(crate) fn is_split_of(&self, children: KeyspaceId, parents: KeyspaceId) -> bool {
        let shards = |id| self.keyspaces.get(&id).map(|keyspace| keyspace.shards);
        children != parents
            && shards(children)
                .zip(shards(parents))
                .is_some_and(|(children, parents)| children > parents)
    }
}

#[cfg(test)]
mod tests {
    use meridian_causal::{Incarnation, ZoneId};

    use super::*;
    use crate::catalog::{Policy, shard_of};
    use crate::ids::GroupId;

    fn keyspace(shards: u16) -> Keyspace {
        let group = |(zone, shard)| GroupRecord {
            id: GroupId {
                shard: ShardId(shard),
                zone: ZoneId(zone),
                ..GroupId::default()
            },
            incarnation: Incarnation::from_raw(0),
            initial_voters: Vec::new(),
            voters: Vec::new(),
            disk_lost: false,
        };
        let places = (1..=2).flat_map(|zone| (0..shards).map(move |shard| (zone, shard)));
        Keyspace {
            groups: places.map(group).collect(),
            ..Keyspace::new(KeyspaceId::DEFAULT, "k", shards, Policy::default())
        }
    }

    fn overlapping(shards: u16, other: (u16, u16)) -> Vec<u16> {
        let keyspace = keyspace(shards);
        let groups = keyspace.overlapping_groups(ShardId(other.0), other.1);
        groups.map(|group| group.id.shard.0).collect()
    }

    #[test]
    fn shard_overlaps_with_its_parent_and_its_children_in_every_zone() {
        assert_eq!(overlapping(2, (5, 6)), [1, 1]);
        assert_eq!(overlapping(6, (1, 2)), [1, 3, 5, 1, 3, 5]);
        assert_eq!(overlapping(3, (2, 3)), [2, 2]);
    }

    #[test]
    fn key_of_a_child_comes_from_the_overlapping_parent() {
        for key in (0..500).map(|number| format!("user/{number}")) {
            let child = (shard_of(key.as_bytes(), 12), 12);
            for parent in (0..4).map(ShardId) {
                let is_parent = parent == shard_of(key.as_bytes(), 4);
                assert_eq!(have_common_keys(child, (parent, 4)), is_parent);
            }
        }
    }

    #[test]
    fn shard_beyond_the_count_has_no_groups() {
        assert_eq!(keyspace(2).groups_of(ShardId(3)).count(), 0);
    }
}
