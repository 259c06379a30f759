//! The leader's timers, which end leases and expire versions once their TTL has passed.

use bytes::Bytes;
use meridian_causal::Dot;

use super::LeaseTable;
use crate::consensus::{Group, Proposer};
use crate::error::Error;
use crate::limits::EXPIRE_KEYS_MAX;
use crate::log::command::Op;
use crate::node_context::NodeContext;
use crate::shard::Shard;
use crate::shard::cleanup::own_ttls::OwnTtls;
use crate::store::keys::ShardPrefix;
use crate::tracker::RequestTracker;

impl LeaseTable {
    /// Rejects queued acquisitions that have timed out, and proposes to end expired leases. Returns
    /// whether this replica is a leader that may act on leases.
    pub(crate) fn tick(
        &mut self,
        proposer: &mut Proposer<'_>,
        node: &NodeContext,
        tracker: &mut RequestTracker,
    ) -> bool {
        for pending in self.take_timed_out(node.now) {
            tracker.respond(
                pending.origin,
                Err(self.grace_period.not_granted_error(proposer.group(), node)),
            );
        }
        if is_adopting(proposer.group(), node) {
            return proposer.group().has_committed_in_term() && !proposer.group().is_quarantined();
        }
        let is_leader =
            self.take_over_leases(proposer.group(), node) && !proposer.group().is_quarantined();
        if is_leader {
            let leases = self.take_due(node.now);
            if !leases.is_empty() {
                let waiter = None;
                proposer.enqueue(Op::LeaseEnd { leases, waiter });
            }
        }
        is_leader
    }

    /// Loads the stored leases and gives each its full TTL, once per leadership. Returns false if
    /// this replica is not the leader, or does not yet know the group's current state.
    pub(super) fn take_over_leases(&mut self, group: &Group, node: &NodeContext) -> bool {
        let prefix = ShardPrefix::from(group.id);
        group.has_applied_in_term()
            && !is_adopting(group, node)
            && group.shard().is_some()
            && node
                .ok_or_report(self.take_over(node.now, &*node.engine, prefix, group.term()))
                .is_some()
    }

    /// Proposes the expiry of versions whose TTL has passed, within the shard's own credit and the
    /// core's `cleanup_budget`, from which it subtracts its share.
    pub(crate) fn expire_versions(
        &mut self,
        proposer: &mut Proposer<'_>,
        node: &NodeContext,
        cleanup_budget: &mut usize,
    ) {
        let now = node.now;
        let Some(credit) = self.expiry.begin_round(proposer.group(), now) else {
            return;
        };

        // Even without a budget, one key shows whether the shard has a backlog.
        let limit = cleanup_budget.saturating_add(credit.keys).max(1);
        let keys = proposer
            .shard_mut()
            .map(|shard| self.due_keys(shard, node, limit));
        let keys = keys
            .and_then(|keys| node.ok_or_report(keys))
            .unwrap_or_default();
        *cleanup_budget = cleanup_budget.saturating_sub(keys.len().saturating_sub(credit.keys));

        for keys in keys.chunks(EXPIRE_KEYS_MAX) {
            let keys = keys.to_vec();
            proposer.enqueue(Op::Expire { keys });
        }
        // A key without due versions is a collection that is being recounted.
        if keys.len() >= limit || keys.iter().any(|(_, dots)| dots.is_empty()) {
            self.expiry.record_backlog(proposer.group());
        }
    }

    /// Returns the time at which the next version may expire, or attached keys must be checked.
    pub(crate) fn next_due_ns(&self, proposer: &mut Proposer<'_>, node: &NodeContext) -> u64 {
        let shard = proposer.shard_mut();
        let first_ms = shard.map(|shard| shard.no_expiry_until_ms(&*node.engine));
        let expiry_ns = match first_ms.and_then(|first_ms| node.ok_or_report(first_ms)) {
            _ if node.config.injected_bugs.rest.past_expiry.is_on() => u64::MAX,
            Some(u64::MAX) => u64::MAX,
            Some(ms) if node.clock_state.is_certain() => node
                .now
                .after_ms(ms.saturating_sub(node.now.wall_ms).saturating_add(1)),
            Some(_) | None => 0,
        };

        let check_ns = if self.has_attached_keys {
            self.check_due_ns
        } else {
            u64::MAX
        };
        expiry_ns.max(self.expiry.due_ns()).min(check_ns)
    }

    fn due_keys(
        &mut self,
        shard: &mut Shard,
        node: &NodeContext,
        limit: usize,
    ) -> Result<Vec<(Bytes, Vec<Dot>)>, Error> {
        let engine = &*node.engine;
        let Some(bounds) = node.clock_state.unconfirmed else {
            return shard.due_keys(engine, node.now.wall_ms, limit);
        };

        let mut keys = shard.due_keys(engine, bounds.passed_ms, limit)?;
        let own = self
            .own_ttls
            .get_or_insert_with(|| OwnTtls::begin(shard, bounds.slowest_ms));
        keys.extend(own.due_keys(engine, shard.group().into(), bounds.slowest_ms, limit)?);
        Ok(keys)
    }
}

/// Returns whether a keyspace alter is still copying leases to this group, which does not serve
/// clients yet. Its leases are incomplete and the old groups may renew them, so it must neither
/// expire them nor search for keys whose lease has ended.
pub(super) fn is_adopting(group: &Group, node: &NodeContext) -> bool {
    node.catalog.handover_source(group.id.keyspace).is_some()
}
