//! The leader's timers, which end leases and expire versions once their TTL has passed.

use super::leases::Leases;
use crate::consensus::{Group, Proposer};
use crate::desk::Desk;
use crate::limits::EXPIRE_KEYS_MAX;
use crate::log::command::Op;
use crate::node::Node;
use crate::store::keys::Place;

/// The interval between two scans for expired versions.
const EXPIRE_MS: u64 = 1_000;

/// The shorter interval after a scan that reached its limit.
const EXPIRE_MORE_MS: u64 = 100;

impl Leases {
    /// Rejects queued acquisitions that have timed out, and proposes to end expired leases. Returns
    /// whether this replica is a leader that may act on leases.
    pub(crate) fn tend_leases(
        &mut self,
        proposer: &mut Proposer<'_>,
        node: &Node,
        desk: &mut Desk,
    ) -> bool {
        for waits in self.overdue(node.now) {
            desk.answer(
                waits.origin,
                Err(self.forgotten.not_granted_yet(proposer.group(), node)),
            );
        }
        if is_adopting(proposer.group(), node) {
            return proposer.group().established() && !proposer.group().quarantined();
        }
        let leads =
            self.take_over_leases(proposer.group(), node) && !proposer.group().quarantined();
        if leads {
            let leases = self.due(node.now);
            if !leases.is_empty() {
                let waiter = None;
                proposer.enqueue(Op::LeaseEnd { leases, waiter });
            }
        }
        leads
    }

    /// Loads the stored leases and gives each its full TTL, once per leadership. Returns false if
    /// this replica is not the leader, or does not yet know the group's current state.
    pub(super) fn take_over_leases(&mut self, group: &Group, node: &Node) -> bool {
        let place = Place::from(group.id);
        group.is_current()
            && !is_adopting(group, node)
            && group.shard().is_some()
            && node
                .reported(self.take_over(node.now, &*node.engine, place))
                .is_some()
    }

    /// Proposes the expiry of versions whose TTL has passed, for at most `cleanup_budget` keys, and
    /// subtracts the number of keys from the budget.
    pub(crate) fn expire_due(
        &mut self,
        proposer: &mut Proposer<'_>,
        node: &Node,
        clears_left: &mut usize,
    ) {
        let now = node.now;
        let may = node.time_told.is_certain && *clears_left > 0;
        if !may || self.expire_due_ns > now.mono_ns {
            return;
        }
        let limit = EXPIRE_KEYS_MAX.min(*clears_left);
        let shard = proposer.shard_mut();
        let keys = shard.map(|shard| shard.due(&*node.engine, now.wall_ms, limit));
        let keys = keys
            .and_then(|keys| node.reported(keys))
            .unwrap_or_default();
        *clears_left = clears_left.saturating_sub(keys.len());
        let more = keys.len() >= limit;
        let after_ms = if more { EXPIRE_MORE_MS } else { EXPIRE_MS };
        self.expire_due_ns = now.after_ms(after_ms);
        if !keys.is_empty() {
            proposer.enqueue(Op::Expire { keys });
        }
    }
}

/// Returns whether this is a successor group that has not opened. Its leases are incomplete and the
/// old groups may renew them, so it must neither expire them nor search for keys whose lease has
/// ended.
pub(super) fn is_adopting(group: &Group, node: &Node) -> bool {
    node.catalog.handover_source(group.id.keyspace).is_some()
}
