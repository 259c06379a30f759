//! Checks the invariants that are too expensive for a node. The simulator calls this between turns.
//!
//! Each component that keeps a total, an index or a waiting request has an `audit` method, which compares it with
//! a recount, or checks that something will end the wait.

use crate::core::Core;
use crate::replica::Replica;

impl Core {
    /// Describes the first broken invariant. The core must be idle, and must just have handled a tick.
    pub fn audit(&self) -> Result<(), String> {
        if self.poisoned {
            return Ok(());
        }

        let now = self.node.now;
        self.tracker
            .waiters
            .audit(now, self.node.transfer_time(), |id| {
                self.groups.is_leader(id)
            })?;
        self.views.audit(now, &self.tracker)?;
        self.coordinations.audit()?;
        self.groups.schedule.audit(&self.groups.all, &self.node)?;
        self.groups.iter().try_for_each(|(id, replica)| {
            self.audit_replica(replica)
                .map_err(|problem| format!("group {id}: {problem}"))
        })
    }

    fn audit_replica(&self, replica: &Replica) -> Result<(), String> {
        let group = &replica.group;
        group.log().audit()?;
        replica.leader_state.leases.audit(group.is_leader())?;

        let is_stored = group.log().is_complete() && !group.is_witness();
        let Some(shard) = group.shard().filter(|_| is_stored) else {
            return Ok(());
        };
        if group.has_blocked_writes() && shard.locks().is_empty() {
            return Err("writes wait for a lock, but nothing is locked".to_owned());
        }
        shard.audit(&*self.node.engine)
    }
}
