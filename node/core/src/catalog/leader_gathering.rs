//! Decides whether the leaders of a keyspace gather on one node of a zone, and on which.
//!
//! Each leading node is a stream of batches of its own, with its own messages and fsyncs on every replica, so one leading node
//! costs about half as much as three. It also has less capacity, so leaders spread while any node of the zone is busy
//! (`api::load_judge`).

use meridian_causal::ZoneId;

use super::keyspace_settings::Setting;
use super::leader_layout::{LeaderChange, LeaderLayout};
use super::{Catalog, GroupRecord, Keyspace};
use crate::error::Error;
use crate::ids::{NodeId, ReplicaId};

impl Catalog {
    /// Returns the layout of a keyspace's leaders in `zone`.
    pub fn leader_layout(&self, keyspace: &Keyspace, zone: ZoneId) -> LeaderLayout {
        let pinned = self.pinned_leaders(keyspace);
        // A group that spans zones has only one voter in each.
        if zone == ZoneId::GLOBAL {
            LeaderLayout::Spread
        } else if let Some(layout) = pinned {
            layout
        } else if self.has_busy_node(zone) {
            LeaderLayout::Spread
        } else {
            LeaderLayout::Gathered
        }
    }

    /// Returns whether a node of `zone` is busy. A dead node cannot withdraw its report, so it does not count.
    pub fn has_busy_node(&self, zone: ZoneId) -> bool {
        let mut busy = self.busy_nodes.iter().filter(|node| !self.is_dead(**node));
        busy.any(|node| {
            self.nodes
                .get(node)
                .is_some_and(|record| record.zone == zone)
        })
    }

    /// Returns the voter that should lead `group` if its keyspace is gathered: the first in an order of the zone's nodes
    /// that starts elsewhere for each keyspace.
    pub(crate) fn gathered_leader(&self, group: &GroupRecord) -> Option<ReplicaId> {
        let (keyspace, zone) = (self.keyspaces.get(&group.id.keyspace)?, group.id.zone);
        // Spreading would move the only leaders of all such keyspaces to the same node.
        let is_single = keyspace.shards == 1 && zone != ZoneId::GLOBAL;
        if !is_single && self.leader_layout(keyspace, zone) == LeaderLayout::Spread {
            return None;
        }

        let mut order: Vec<NodeId> = self.live_nodes(zone).collect();
        let start = usize::try_from(keyspace.lineage.0)
            .ok()?
            .checked_rem(order.len())?;
        order.rotate_left(start);
        let voter_on = |node: NodeId| group.voters.iter().find(|voter| voter.node() == node);
        order.into_iter().find_map(voter_on).copied()
    }

    pub(crate) fn change_leaders(&mut self, change: LeaderChange) -> Result<(), Error> {
        match change {
            LeaderChange::Pin { name, layout } => {
                let lineage = self
                    .keyspace_named(&name)
                    .ok_or(Error::KeyspaceNotFound)?
                    .lineage;
                self.change_settings(lineage, [Setting::Leaders(layout)].into_iter().collect());
            }
            LeaderChange::Load { node, is_busy } => {
                self.busy_nodes.remove(&node);
                self.busy_nodes.extend(is_busy.then_some(node));
                self.busy_nodes.retain(|node| self.nodes.contains_key(node));
            }
        }
        Ok(())
    }
}
