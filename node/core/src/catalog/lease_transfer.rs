//! The rules that decide which leases stay valid when an alter replaces a keyspace's Raft groups
//! with those of a successor keyspace.
//!
//! The *scope* of a lease is the set of zones in which it excludes other holders: one zone in an
//! `async` keyspace, all zones otherwise.

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use super::feature_level::FeatureLevel;
use super::{Catalog, Keyspace, Mode, Policy};
use crate::ids::KeyspaceId;

/// How a new Raft group of an altered keyspace takes over the leases of one group that it replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseTransfer {
    /// The leases exclude other holders in the same zones as before. Holders keep their tokens and
    /// attached keys, and continue to renew.
    Keep,
    /// The set of zones in which the leases exclude other holders changes. Holders cannot renew,
    /// and each name stays unavailable for one TTL, by which time its holders have stopped.
    Block,
    /// The leases belong to another zone, whose own new group keeps them.
    Skip,
}

impl LeaseTransfer {
    /// Returns how an alter transfers leases from the old group in zone `from` to the new group in
    /// zone `to`.
    ///
    /// The result is also `Block` for a zone that joins or leaves an `async` keyspace. Otherwise a
    /// second alter within one TTL could add the zone again and grant a lease whose holder the
    /// first alter had dropped.
    pub fn between(old: &Policy, from: ZoneId, new: &Policy, to: ZoneId) -> Self {
        match (old.mode == Mode::Async, new.mode == Mode::Async) {
            (false, false) => Self::Keep,
            (true, true) if from == to => Self::Keep,
            (true, true) if new.zones.contains(&from) && old.zones.contains(&to) => Self::Skip,
            (true, _) | (_, true) => Self::Block,
        }
    }
}

impl Catalog {
    /// Returns the altered keyspace that is currently handing its leases and transaction op ids
    /// over to `successor`, if any. The promotion of a mirror has no such handover, because the old
    /// groups are unreachable.
    pub(crate) fn handover_source(&self, successor: KeyspaceId) -> Option<&Keyspace> {
        let predecessor = self.keyspaces.get(&successor)?.predecessor?;
        let old = self.keyspaces.get(&predecessor)?;
        let is_handing_over = self.level >= FeatureLevel::HANDOVER
            && !old.moved
            && old.alter.is_some()
            && old.promotion().is_none();
        is_handing_over.then_some(old)
    }

    /// Returns whether the leases of the group of `old` in `zone` stay valid in the keyspace that
    /// replaces `old` in an alter.
    pub(crate) fn keeps_leases(&self, old: &Keyspace, zone: ZoneId) -> bool {
        let successor = old.alter.as_ref().map(|alter| alter.successor);
        let successor = successor.filter(|id| self.handover_source(*id).is_some());
        let successor = successor.and_then(|id| self.keyspaces.get(&id));
        successor.is_some_and(|new| {
            new.groups.iter().any(|group| {
                let transfer =
                    LeaseTransfer::between(&old.policy, zone, &new.policy, group.id.zone);
                transfer == LeaseTransfer::Keep
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::LeaseTransfer::{Block, Keep, Skip};
    use super::*;

    fn policy(mode: Mode, zones: &[u16]) -> Policy {
        Policy {
            mode,
            zones: zones.iter().copied().map(ZoneId).collect(),
            ..Policy::default()
        }
    }

    #[test]
    fn leases_are_kept_only_where_their_scope_is_unchanged() {
        let [sync, snapshot, local] =
            [Mode::Sync, Mode::Snapshot, Mode::Async].map(|mode| policy(mode, &[1, 2, 3]));
        let (all, one) = (ZoneId::GLOBAL, ZoneId(1));
        assert_eq!(LeaseTransfer::between(&sync, all, &snapshot, one), Keep);
        assert_eq!(
            LeaseTransfer::between(&snapshot, ZoneId(2), &snapshot, one),
            Keep
        );
        assert_eq!(LeaseTransfer::between(&sync, all, &local, one), Block);
        assert_eq!(LeaseTransfer::between(&local, one, &snapshot, one), Block);
    }

    #[test]
    fn zones_that_join_or_leave_an_async_keyspace_block() {
        let (old, new) = (
            policy(Mode::Async, &[1, 2, 3]),
            policy(Mode::Async, &[1, 2, 4]),
        );
        let transfer = |from, to| LeaseTransfer::between(&old, ZoneId(from), &new, ZoneId(to));
        let transfers = [(1, 1), (2, 1), (3, 1), (1, 4)].map(|(from, to)| transfer(from, to));
        assert_eq!(transfers, [Keep, Skip, Block, Block]);
    }
}
