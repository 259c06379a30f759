//! On each tick, measures the replication lag of groups whose keyspace has a lag bound, and
//! dispatches the throttled writes that may proceed. The policy is in `leader::backpressure`.

use crate::core::Core;
use crate::ids::GroupId;
use crate::lead::backpressure::lag_bound;
use crate::lead::zone_progress::ZoneProgress;

impl Core {
    pub(super) fn tick_backpressure(&mut self) {
        let bounded = self.node.catalog.keyspaces.values();
        let bounded = bounded.filter(|keyspace| keyspace.policy.max_lag_ms.is_some());
        for record in bounded.flat_map(|keyspace| &keyspace.groups) {
            if let Some(replica) = self.groups.get_mut(&record.id) {
                let progress = ZoneProgress::new(&self.node, &replica.group, &replica.replication);
                replica.lead.backpressure.look_at_lag(&progress);
            }
        }
        let groups = self.groups.values();
        let held_back = groups.filter(|replica| !replica.lead.backpressure.is_idle());
        let held_back: Vec<GroupId> = held_back.map(|replica| replica.group.id).collect();
        for id in held_back {
            self.let_through(id);
        }
    }

    fn let_through(&mut self, id: GroupId) {
        let now = self.node.now;
        let Some(replica) = self.groups.get_mut(&id) else {
            return;
        };
        if lag_bound(&replica.group, &self.node).is_none() {
            replica.lead.backpressure.end();
        }
        let breached = replica.lead.backpressure.breach_ms.is_some();
        for (routed, request) in replica.lead.backpressure.let_through(now, &mut self.desk) {
            if breached {
                self.dispatch_now(routed, request);
            } else {
                // Another node may have become the leader while the request was waiting.
                self.dispatch(routed, request);
            }
        }
        if let Some(replica) = self.groups.get_mut(&id) {
            replica.lead.backpressure.settle();
        }
    }
}
