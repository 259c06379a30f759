//! Lets an idle replica *rest*: the core's ticks skip it until its next due time, or until an input gives it
//! work. See `docs/internals/idle-shards.md`.
//!
//! Invariant: every input to a resting replica *touches* it, and the next tick wakes it unless it is still
//! idle. Reads therefore wake nothing.

use az::SaturatingAs;

use super::Replica;
use super::catch_up_space::used_bytes;
use crate::catalog::Catalog;
use crate::catalog::zone_copies::Fill;
use crate::ids::GroupId;
use crate::limits::{REST_MS_MAX, RESTING_TICKS_PER_S};
use crate::node_context::NodeContext;
use crate::time::{MS, Now};

/// The longest rest of a replica whose periodic work must keep its rate of about once per second.
const SHORT_REST_MS: u64 = 1_000;

/// The time after a leader's last entry for which its rests are short. Its periodic work then sees the
/// final state, and exchanges the reports on it with the other zones.
const SETTLE_MS: u64 = 3_000;

/// A rest is longer by up to this fraction, so that groups which woke together drift apart.
const JITTER_DIVISOR: u64 = 10;

/// Whether a replica rests, and since when.
#[derive(Debug, Default)]
pub(crate) struct RestState {
    /// The time of the next tick, while the replica rests.
    pub(super) due_ns: Option<u64>,
    /// Whether the resting replica has had an input since the core's last tick.
    pub(super) is_touched: bool,
    /// The time from which the replica has been idle at all of its ticks, without a disturbance.
    pub(super) idle_since: Option<Now>,
    /// The time of the replica's last tick.
    ticked_ns: u64,
    /// The applied index at that tick, and the time until which rests are short because it has changed.
    applied: u64,
    settled_ns: u64,
}

impl RestState {
    /// Returns the time for which the replica has rested without a disturbance, or `None` if it is awake.
    pub(crate) fn rested_ms(&self, now: Now) -> Option<u64> {
        let since = self.idle_since?;
        Some(now.mono_ns.saturating_sub(since.mono_ns) / MS)
    }
}

/// Returns the length of a rest of group `id` on a core with `groups` replicas.
pub(crate) fn rest_ms(id: GroupId, groups: usize, node: &NodeContext) -> u64 {
    let by_count = groups.saturating_as::<u64>() * 1_000 / RESTING_TICKS_PER_S;
    let longest = REST_MS_MAX * JITTER_DIVISOR / (JITTER_DIVISOR + 1);
    with_jitter(
        id,
        by_count.min(longest).max(node.config.timing.rest_ms_min),
    )
}

fn with_jitter(id: GroupId, ms: u64) -> u64 {
    let hash = u64::from(id.shard.0) * 37 + u64::from(id.keyspace.0);
    ms + ms / JITTER_DIVISOR * (hash % 100) / 100
}

impl Replica {
    /// Accounts for the ticks that the replica has skipped, when it stops resting.
    pub(super) fn end_rest(&mut self, node: &NodeContext) {
        let elapsed_ms = node.now.mono_ns.saturating_sub(self.rest.ticked_ns) / MS;
        let ticks = elapsed_ms / node.config.timing.tick_ms.max(1);
        self.group
            .skip_ticks(ticks.saturating_sub(1).saturating_as());
    }

    /// Returns the time of the replica's next tick if it may rest, at the end of one. `rest_ms` is the
    /// regular length of a rest.
    pub(super) fn plan_rest(&mut self, node: &NodeContext, rest_ms: u64) -> Option<u64> {
        let (now, applied) = (node.now, self.group.machine.applied());
        self.rest.ticked_ns = now.mono_ns;
        if std::mem::replace(&mut self.rest.applied, applied) != applied {
            self.rest.settled_ns = now.after_ms(SETTLE_MS);
            self.rest.idle_since = None;
        }

        let idle_until_ns = self.idle_until_ns(node);
        let Some(idle_until_ns) = idle_until_ns.filter(|_| !self.has_catalog_work(&node.catalog))
        else {
            self.rest.idle_since = None;
            return None;
        };
        self.rest.idle_since.get_or_insert(now);

        let due_ns = if self.needs_short_rests(node) {
            now.after_ms(with_jitter(self.group.id, SHORT_REST_MS))
        } else {
            now.after_ms(rest_ms)
        };
        let leases_ns = self.group.is_leader().then(|| {
            let proposer = &mut self.group.proposer();
            self.leader_state.leases.next_due_ns(proposer, node)
        });
        Some(due_ns.min(idle_until_ns).min(leases_ns.unwrap_or(u64::MAX)))
    }

    /// Whether a resting replica that has had an input may rest until the planned time.
    pub(crate) fn may_keep_resting(&self, node: &NodeContext) -> bool {
        let is_short = self.rest.due_ns <= Some(node.now.after_ms(2 * SHORT_REST_MS));
        self.rest.applied == self.group.machine.applied()
            && self.idle_until_ns(node).is_some()
            && (is_short || !self.staleness.needs_frequent_probes(&self.group))
    }

    fn idle_until_ns(&self, node: &NodeContext) -> Option<u64> {
        let is_leader = self.group.is_leader();
        self.group.idle_until_ns(node).filter(|_| {
            self.leader_state.is_idle(is_leader)
                && self.replication.is_idle(is_leader)
                && self.waiting_reads.is_empty()
                && used_bytes(&self.group, node) == 0
        })
    }

    fn needs_short_rests(&self, node: &NodeContext) -> bool {
        (self.group.is_leader() && node.now.mono_ns < self.rest.settled_ns)
            || self.staleness.needs_frequent_probes(&self.group)
    }

    /// Whether the catalog shows a change in which the group has a part. A new catalog wakes every replica.
    fn has_catalog_work(&self, catalog: &Catalog) -> bool {
        let id = self.group.id;
        let keyspace = catalog.keyspaces.get(&id.keyspace);
        keyspace.is_none_or(|record| record.alter.is_some() || record.predecessor.is_some())
            || catalog.copies.incomplete.contains_key(&id.keyspace)
            || catalog.members.reconfigurations.contains_key(&id)
            || !catalog.zone_states.retiring.is_empty()
            || self
                .group
                .shard()
                .is_some_and(|shard| !shard.meta().indexes.is_complete(catalog, id.keyspace))
            || matches!(
                self.group.fill,
                Some(Fill::Unreported | Fill::AwaitingFallback)
            )
    }
}
