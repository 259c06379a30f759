//! On each tick, measures the replication lag of groups whose keyspace has a lag bound, and
//! dispatches the throttled writes that may proceed. The policy is in `leader::lag_throttle`.

use crate::api::request_wait::RequestWait;
use crate::core::Core;
use crate::ids::GroupId;
use crate::leader::lag_throttle::lag_bound;
use crate::leader::zone_progress::ZoneReplicationProgress;

impl Core {
    pub(super) fn tick_backpressure(&mut self, awake: &[GroupId]) {
        for id in awake {
            let Some(replica) = self.groups.get_mut(id) else {
                continue;
            };
            let keyspace = self.node.catalog.keyspaces.get(&id.keyspace);
            if keyspace.is_some_and(|keyspace| keyspace.policy.max_lag_ms.is_some()) {
                let progress =
                    ZoneReplicationProgress::new(&self.node, &replica.group, &replica.replication);
                replica.leader_state.backpressure.sample_lag(&progress);
            }
            if !replica.leader_state.backpressure.is_idle() {
                self.release_throttled_writes(*id);
            }
        }
    }

    fn release_throttled_writes(&mut self, id: GroupId) {
        let now = self.node.now;
        let Some(replica) = self.groups.get_mut(&id) else {
            return;
        };
        if lag_bound(&replica.group, &self.node).is_none() {
            replica.leader_state.backpressure.clear_breach();
        }
        let breached = replica.leader_state.backpressure.breach_ms.is_some();
        for (routed, request) in replica
            .leader_state
            .backpressure
            .release_queued(now, &mut self.tracker)
        {
            self.tracker.report_wait(routed.origin, RequestWait::Quorum);
            if breached {
                self.dispatch_at_leader(routed, request);
            } else {
                // Another node may have become the leader while the request was waiting.
                self.dispatch(routed, request);
            }
        }
        if let Some(replica) = self.groups.get_mut(&id) {
            replica.leader_state.backpressure.reset_if_idle();
        }
    }
}
