//! Reads from a view, and linearizable reads that must wait for prepared transactions.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use meridian_storage::Engine;

use super::{HeldView, Views};
use crate::api::backup::Want;
use crate::api::output::Pinned;
use crate::api::request::{Query, Read};
use crate::api::transaction::{Compare, TransactionId, Verdict};
use crate::consensus::Group;
use crate::consensus::gate::Asked;
use crate::desk::pending::What;
use crate::desk::waiting::Waiter;
use crate::desk::{Desk, Ready, Routed};
use crate::error::Error;
use crate::ids::{GroupId, RequestId};
use crate::node::Node;
use crate::shard::{Locks, Resolved, versions};

/// A read that waits for prepared transactions to be resolved.
pub(crate) struct BlockedRead {
    pub(super) group: GroupId,
    waits: BTreeSet<TransactionId>,
    from: Source,
    /// The group's applied index when the read encountered the transactions, or 0 for a read from a
    /// view.
    applied: u64,
}

/// The state from which a blocked read will be served.
enum Source {
    /// A snapshot from when the read encountered the transactions, overlaid with the records of
    /// those that commit.
    Pinned(Pinned),
    /// The view with this id.
    View(u64),
}

/// Returns whether `query` reads `key`.
pub(super) fn touches(query: &Query, key: &Bytes) -> bool {
    let within = |from: &[u8], to: Option<&[u8]>| {
        from <= key.as_ref() && to.is_none_or(|to| key.as_ref() < to)
    };
    match query {
        Query::Get { key: read } | Query::Examine { key: read } | Query::Metadata { key: read } => {
            read == key
        }
        Query::Scan { from, to, .. } | Query::Range { from, to, .. } => within(from, to.as_deref()),
        Query::Digest { .. } | Query::Count { .. } => true,
        Query::Changed(asked) => asked.want != Want::Nothing,
        Query::Leases { .. } | Query::Returned { .. } | Query::Touched(_) => false,
        Query::Validate { compare, .. } => compare.iter().any(|compare| match compare {
            Compare::RangeUnchanged { from, to, .. } => {
                within(from, (!to.is_empty()).then_some(to.as_ref()))
            }
            Compare::Unchanged { key: read, .. }
            | Compare::Absent { key: read }
            | Compare::Exists { key: read }
            | Compare::Value { key: read, .. }
            | Compare::Context { key: read, .. } => read == key,
        }),
    }
}

/// Returns the prepared transactions that must be resolved before `query` can be served.
fn blockers(locks: &Locks, query: &Query) -> BTreeSet<TransactionId> {
    if locks.is_empty() {
        return BTreeSet::new();
    }
    match query {
        Query::Get { key } | Query::Examine { key } | Query::Metadata { key } => {
            locks.writer_of(key).into_iter().collect()
        }
        Query::Scan { from, to, .. } | Query::Range { from, to, .. } => {
            locks.writers_in(from, to.as_deref())
        }
        Query::Digest { .. } | Query::Count { .. } | Query::Changed(_) => {
            locks.writers_in(&[], None)
        }
        Query::Leases { .. } | Query::Returned { .. } | Query::Touched(_) => BTreeSet::new(),
        Query::Validate { .. } => locks
            .prepared()
            .iter()
            .filter(|(_, part)| part.writes.iter().any(|key| touches(query, key)))
            .map(|(id, _)| *id)
            .collect(),
    }
}

/// Returns whether a query reads several keys, and so needs a consistent snapshot of its shard.
fn is_wide(query: &Query) -> bool {
    match query {
        Query::Scan { .. }
        | Query::Range { .. }
        | Query::Digest { .. }
        | Query::Count { .. }
        | Query::Touched(_)
        | Query::Changed(_) => true,
        // Keys that are each unchanged at some later time were all unchanged when the read was
        // released, so they need no snapshot.
        Query::Validate { compare, .. } => !compare
            .iter()
            .all(|one| matches!(one, Compare::Unchanged { .. })),
        Query::Get { .. }
        | Query::Examine { .. }
        | Query::Metadata { .. }
        | Query::Leases { .. }
        | Query::Returned { .. } => false,
    }
}

impl Views {
    /// Handles a read from a view that this core has pinned. Returns the read if it can be served
    /// now, or `None` if it was rejected or waits for prepared transactions.
    pub(crate) fn read(
        &mut self,
        desk: &mut Desk,
        routed: &Routed,
        read: Read,
        id: u64,
    ) -> Option<Ready> {
        let held = self.held.get(&id);
        let Some(held) =
            held.filter(|held| !held.pins.is_empty() && held.groups.contains_key(&routed.group))
        else {
            desk.answer(routed.origin, Err(Error::ViewLost));
            return None;
        };
        let waits = held.blockers(routed.group, &read.query);
        if waits.is_empty() {
            return Some((routed.origin, read, (Some(held.pinned()), 0)));
        }
        let ticket = desk.ticket(routed, What::Read(routed.group, Box::new(read)))?;
        let blocked = BlockedRead {
            group: routed.group,
            waits,
            from: Source::View(id),
            applied: 0,
        };
        self.blocked.insert(ticket, blocked);
        None
    }

    /// Handles a linearizable read whose read index has been applied. Returns the read if it can be
    /// served now, or `None` if it was rejected or waits for prepared transactions.
    pub(crate) fn release(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        group: &Group,
        ticket: RequestId,
        waiter: Waiter,
    ) -> Option<Ready> {
        let What::Read(_, read) = &waiter.what else {
            return None;
        };
        // The read passed this check on arrival, but a new leader may have applied a committed
        // `Seal` only since then.
        if let Err(error) = group.gate(node, Asked::Newest) {
            desk.answer(waiter.origin, Err(error));
            return None;
        }
        let shard = group.shard();
        let applied = shard.map_or(0, |shard| shard.meta().applied);
        let shard = shard.filter(|_| !node.config.planted.read_through_prepared.is_on());
        let waits = shard.map(|shard| blockers(shard.locks(), &read.query));
        let waits = waits.unwrap_or_default();
        if waits.is_empty() && !is_wide(&read.query) {
            return Some((waiter.origin, (**read).clone(), (None, applied)));
        }
        // A blocked read keeps a snapshot of the current state, because a later state may contain
        // writes whose outcomes the group holds back for a view.
        let pinned = match node.engine.view() {
            Ok(view) => Pinned {
                view: Arc::from(view),
                over: Vec::new(),
            },
            Err(error) => {
                desk.answer(waiter.origin, Err(error.into()));
                return None;
            }
        };
        if waits.is_empty() {
            return Some((waiter.origin, (**read).clone(), (Some(pinned), applied)));
        }
        let blocked = BlockedRead {
            group: group.id,
            waits,
            from: Source::Pinned(pinned),
            applied,
        };
        self.blocked.insert(ticket, blocked);
        desk.waiting.put_back(ticket, waiter);
        None
    }

    /// Records resolved transactions in the pinned views and blocked reads. Returns the reads that
    /// can now be served.
    pub(crate) fn resolved(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        group: GroupId,
        resolved: &[Resolved],
    ) -> Vec<Ready> {
        for one in resolved {
            for held in self.held.values_mut() {
                held.take(group, one);
            }
            for blocked in self.blocked.values_mut() {
                blocked.take(group, one, &*node.engine);
            }
        }
        let is_free = |_: &RequestId, blocked: &mut BlockedRead| blocked.waits.is_empty();
        let free: Vec<_> = self.blocked.extract_if(.., is_free).collect();
        let ready = free.into_iter();
        ready
            .filter_map(|(ticket, blocked)| self.unblock(desk, ticket, blocked))
            .collect()
    }

    fn unblock(&self, desk: &mut Desk, ticket: RequestId, blocked: BlockedRead) -> Option<Ready> {
        let waiter = desk.waiting.take(ticket)?;
        let What::Read(_, read) = waiter.what else {
            return None;
        };
        let pinned = match blocked.from {
            Source::Pinned(pinned) => Some(pinned),
            Source::View(id) => self.held.get(&id).map(HeldView::pinned),
        };
        if pinned.is_none() {
            desk.answer(waiter.origin, Err(Error::ViewLost));
            return None;
        }
        Some((waiter.origin, *read, (pinned, blocked.applied)))
    }

    /// Drops the blocked reads whose client no longer waits.
    pub(crate) fn tick_blocked(&mut self, desk: &Desk) {
        self.blocked
            .retain(|ticket, _| desk.waiting.get(*ticket).is_some());
    }
}

impl BlockedRead {
    /// Stops waiting for a resolved transaction and, if it committed, adds its records to the
    /// read's snapshot. `engine` must contain all writes of the entry that resolved the
    /// transaction.
    fn take(&mut self, group: GroupId, resolved: &Resolved, now: &dyn Engine) {
        if self.group != group || !self.waits.remove(&resolved.id) {
            return;
        }
        if let (Source::Pinned(pinned), Verdict::Committed { .. }) =
            (&mut self.from, resolved.verdict)
        {
            let records = resolved.records.iter().map(|(stored, record)| {
                let of_its_moment = |record| versions::of_its_moment(now, stored, record);
                (stored.clone(), record.as_ref().map(of_its_moment))
            });
            pinned.over.extend(records);
        }
    }
}
