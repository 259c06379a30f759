//! Looks at the lag of groups whose keyspace bounds it, and lets through what may go: see `lead::backpressure`.

use crate::catalog::ends;
use crate::catalog::policy::OnBreach;
use crate::consensus::Group;
use crate::core::Core;
use crate::ids::GroupId;
use crate::lead::backpressure::Behind;
use crate::node::Node;

impl Core {
    pub(super) fn tick_backpressure(&mut self) {
        let bounded = self.node.catalog.keyspaces.values();
        let bounded = bounded.filter(|keyspace| keyspace.policy.max_lag_ms.is_some());
        for record in bounded.flat_map(|keyspace| &keyspace.groups) {
            if let Some(group) = self.groups.get_mut(&record.id) {
                group.look_at_lag(&self.node);
            }
        }
        let groups = self.groups.values();
        let held_back = groups.filter(|group| !group.lead.backpressure.is_idle());
        let held_back: Vec<GroupId> = held_back.map(|group| group.id).collect();
        for id in held_back {
            self.let_through(id);
        }
    }

    fn let_through(&mut self, id: GroupId) {
        let now = self.node.now;
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        if group.lag_bound(&self.node).is_none() {
            group.lead.backpressure.end();
        }
        let breached = group.lead.backpressure.breach_ms.is_some();
        for (routed, request) in group.lead.backpressure.let_through(now, &mut self.desk) {
            if breached {
                self.dispatch_now(routed, request);
            } else {
                // Another node may lead by now.
                self.dispatch(routed, request);
            }
        }
        if let Some(group) = self.groups.get_mut(&id) {
            group.lead.backpressure.settle();
        }
    }
}

impl Group {
    /// The bound on lag, where this replica leads and its keyspace has one.
    fn lag_bound(&self, node: &Node) -> Option<(u64, OnBreach)> {
        let policy = &node.catalog.keyspaces.get(&self.id.keyspace)?.policy;
        let bound_ms = policy.max_lag_ms.filter(|_| self.leads())?;
        Some((bound_ms, policy.on_breach))
    }

    fn look_at_lag(&mut self, node: &Node) {
        let Some((bound_ms, on_breach)) = self.lag_bound(node) else {
            return;
        };
        let Some(zones) = self.shard().and_then(|_| node.reported(self.lag(node))) else {
            return;
        };
        let behind = Behind {
            lag_ms: zones.iter().map(|lag| lag.lag_ms).max().unwrap_or(0),
            bound_ms,
            on_breach,
            taken_in: self.taken_in(node),
        };
        self.lead.backpressure.look_at(node.now, &behind);
    }

    /// What every other zone has acknowledged of this group's writes.
    fn taken_in(&self, node: &Node) -> u64 {
        let Some(own) = self.shard().map(|shard| shard.meta().incarnation) else {
            return 0;
        };
        let acked = ends::others(&node.catalog, self.id).map(|other| {
            let known = self.replication.known(other.incarnation);
            known.map_or(0, |known| known.get(own))
        });
        acked.min().unwrap_or(0)
    }
}
