//! Reads from a view, and linearizable reads that must wait for prepared transactions to commit or
//! abort.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use meridian_storage::Engine;

use super::{PinnedView, ViewTable};
use crate::api::backup::BackupSelection;
use crate::api::inputs_outputs::{PinnedSnapshot, SyncReadStep};
use crate::api::request::{Query, Read};
use crate::api::request_wait::RequestWait;
use crate::api::transaction::{TransactionComparison, TransactionId, TxnDecision};
use crate::consensus::Group;
use crate::consensus::access_preconditions::AccessKind;
use crate::error::Error;
use crate::ids::{GroupId, RequestId};
use crate::node_context::NodeContext;
use crate::shard::records::versions;
use crate::shard::{ResolvedTxnPart, ShardLocks};
use crate::tracker::wait_reason::WaitReason;
use crate::tracker::waiters::Waiter;
use crate::tracker::{ReadyRead, RequestTracker, RoutedRequest};

/// A read that waits for prepared transactions to commit or abort.
pub(crate) struct BlockedRead {
    pub(super) group: GroupId,
    blocked_by: BTreeSet<TransactionId>,
    source: BlockedReadSource,
    /// The group's applied index when the read was blocked by prepared transactions, or 0 for a
    /// read from a view.
    applied: u64,
}

/// The state from which a read will be served once the prepared transactions that block it have
/// finished.
enum BlockedReadSource {
    /// A store snapshot from when the read was blocked, overlaid with the records of the blocking
    /// transactions that commit.
    Pinned(PinnedSnapshot),
    /// The view with this id.
    View(u64),
}

/// Returns whether `query` reads `key`.
pub(super) fn reads_key(query: &Query, key: &Bytes) -> bool {
    let within = |from: &[u8], to: Option<&[u8]>| {
        from <= key.as_ref() && to.is_none_or(|to| key.as_ref() < to)
    };
    match query {
        Query::Get { key: read }
        | Query::StampedGet { key: read }
        | Query::Fields { key: read, .. }
        | Query::Reserving { key: read, .. }
        | Query::Metadata { key: read } => read == key,
        Query::Scan { from, to, .. } | Query::Range { from, to, .. } => within(from, to.as_deref()),
        Query::Index(query) => {
            let (from, to) = query.selection.key_range();
            within(&from, to.as_deref())
        }
        Query::Digest { .. } | Query::DigestPage { .. } | Query::Count { .. } => true,
        Query::BackupDelta(request) => !matches!(
            request.selection,
            BackupSelection::KeepAlive | BackupSelection::RequireEarlierRead
        ),
        Query::Leases { .. }
        | Query::LeasePage { .. }
        | Query::RecoveredWrites { .. }
        | Query::Invalidation(_)
        | Query::Changes(_) => false,
        Query::Validate { compare, .. } => compare.iter().any(|compare| match compare {
            TransactionComparison::RangeUnchanged { from, to, .. } => {
                within(from, (!to.is_empty()).then_some(to.as_ref()))
            }
            TransactionComparison::Unchanged { key: read, .. }
            | TransactionComparison::Absent { key: read }
            | TransactionComparison::Exists { key: read }
            | TransactionComparison::Value { key: read, .. }
            | TransactionComparison::Members { key: read, .. }
            | TransactionComparison::Context { key: read, .. } => read == key,
            TransactionComparison::Anchor { .. } => false,
        }),
    }
}

/// Returns the prepared transactions that must be resolved before `query` can be served.
pub(crate) fn blocking_transactions(locks: &ShardLocks, query: &Query) -> BTreeSet<TransactionId> {
    if locks.is_empty() {
        return BTreeSet::new();
    }
    match query {
        Query::Get { key }
        | Query::StampedGet { key }
        | Query::Metadata { key }
        | Query::Reserving { key, .. }
        | Query::Fields { key, .. } => locks.writer_of(key).into_iter().collect(),
        Query::Scan { from, to, .. } | Query::Range { from, to, .. } => {
            locks.writers_in(from, to.as_deref())
        }
        Query::Index(query) => {
            let (from, to) = query.selection.key_range();
            locks.writers_in(&from, to.as_deref())
        }
        Query::Digest { .. }
        | Query::DigestPage { .. }
        | Query::Count { .. }
        | Query::BackupDelta(_) => locks.writers_in(&[], None),
        Query::Leases { .. }
        | Query::LeasePage { .. }
        | Query::RecoveredWrites { .. }
        | Query::Invalidation(_)
        | Query::Changes(_) => BTreeSet::new(),
        Query::Validate { .. } => locks
            .prepared()
            .iter()
            .filter(|(_, part)| part.writes.iter().any(|key| reads_key(query, key)))
            .map(|(id, _)| *id)
            .collect(),
    }
}

/// Returns whether a query reads several keys, and so needs a consistent snapshot of its shard.
fn is_multi_key(query: &Query) -> bool {
    match query {
        Query::Scan { .. }
        | Query::Index(_)
        | Query::Range { .. }
        | Query::Digest { .. }
        | Query::DigestPage { .. }
        | Query::Count { .. }
        | Query::Invalidation(_)
        | Query::Changes(_)
        | Query::BackupDelta(_) => true,
        Query::Fields { selection, .. } => !selection.is_point_read(),
        // Keys that are each unchanged at some later time were all unchanged when the read was
        // released, so they need no snapshot.
        Query::Validate { compare, .. } => !compare
            .iter()
            .all(|item| matches!(item, TransactionComparison::Unchanged { .. })),
        Query::Get { .. }
        | Query::StampedGet { .. }
        | Query::Metadata { .. }
        | Query::Reserving { .. }
        | Query::Leases { .. }
        | Query::LeasePage { .. }
        | Query::RecoveredWrites { .. } => false,
    }
}

impl ViewTable {
    /// Handles a read from a view for which this core holds the shard's snapshot. Returns the read
    /// if it can be served now, or `None` if it was rejected or waits for prepared transactions.
    pub(crate) fn read_from_view(
        &mut self,
        tracker: &mut RequestTracker,
        routed: &RoutedRequest,
        read: Read,
        id: u64,
    ) -> Option<ReadyRead> {
        let view = self.pinned.get_mut(&id);
        let Some(view) =
            view.filter(|view| !view.pins.is_empty() && view.groups.contains_key(&routed.group))
        else {
            tracker.respond(routed.origin, Err(Error::ViewLost));
            return None;
        };
        if let Query::BackupDelta(query) = &read.query
            && let Err(error) = view.record_backup_read(routed.group, query.selection)
        {
            tracker.respond(routed.origin, Err(error));
            return None;
        }
        let blocked_by = view.blocking_transactions(routed.group, &read.query);
        if blocked_by.is_empty() {
            return Some((routed.origin, read, (Some(view.read_state()), 0)));
        }
        let ticket =
            tracker.register_request(routed, WaitReason::Read(routed.group, Box::new(read)))?;
        let blocked = BlockedRead {
            group: routed.group,
            blocked_by,
            source: BlockedReadSource::View(id),
            applied: 0,
        };
        self.blocked.insert(ticket, blocked);
        tracker.report_wait(routed.origin, RequestWait::Lock);
        None
    }

    /// Handles a linearizable read whose read index has been applied. Returns the read if it can be
    /// served now, or `None` if it was rejected or waits for prepared transactions.
    pub(crate) fn release_read(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        group: &Group,
        ticket: RequestId,
        waiter: Waiter,
    ) -> Option<ReadyRead> {
        let WaitReason::Read(_, read) = &waiter.reason else {
            return None;
        };
        // The read passed this check on arrival, but a new leader may have applied a committed
        // `Seal` only since then.
        if let Err(error) = group.check_preconditions(node, AccessKind::LinearizableRead)
            && !node.config.injected_bugs.fast_path.read_past_seal.is_on()
        {
            tracker.respond(waiter.origin, Err(error));
            return None;
        }
        let shard = group.shard();
        let applied = shard.map_or(0, |shard| shard.meta().applied);
        tracker.observe_sync_read(node, group.id, || SyncReadStep::Released {
            ticket,
            applied,
        });
        let shard = shard.filter(|_| !node.config.injected_bugs.read_through_prepared.is_on());
        let blocked_by = shard.map(|shard| blocking_transactions(shard.locks(), &read.query));
        let blocked_by = blocked_by.unwrap_or_default();
        if blocked_by.is_empty() && !is_multi_key(&read.query) {
            return Some((waiter.origin, (**read).clone(), (None, applied)));
        }
        // A blocked read keeps a snapshot of the current state, because a later state may contain
        // writes whose outcomes the group holds back for a view.
        let pinned = match node.engine.view() {
            Ok(view) => PinnedSnapshot {
                view: Arc::from(view),
                overlay: Vec::new(),
            },
            Err(error) => {
                tracker.respond(waiter.origin, Err(error.into()));
                return None;
            }
        };
        if blocked_by.is_empty() {
            return Some((waiter.origin, (**read).clone(), (Some(pinned), applied)));
        }
        let blocked = BlockedRead {
            group: group.id,
            blocked_by,
            source: BlockedReadSource::Pinned(pinned),
            applied,
        };
        self.blocked.insert(ticket, blocked);
        tracker.report_wait(waiter.origin, RequestWait::Lock);
        tracker.waiters.put_back(ticket, waiter);
        None
    }

    /// Passes transactions that have just committed or aborted to the open read snapshots and to
    /// the reads that wait for them. Returns the reads that can now be served.
    pub(crate) fn handle_resolved(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        group: GroupId,
        resolved: &[ResolvedTxnPart],
    ) -> Vec<ReadyRead> {
        for resolution in resolved {
            for view in self.pinned.values_mut() {
                view.record_resolution(group, resolution);
            }
            for blocked in self.blocked.values_mut() {
                blocked.record_resolution(group, resolution, &*node.engine);
            }
        }
        let is_unblocked = |_: &RequestId, blocked: &mut BlockedRead| blocked.blocked_by.is_empty();
        let unblocked: Vec<_> = self.blocked.extract_if(.., is_unblocked).collect();
        let ready = unblocked.into_iter();
        ready
            .filter_map(|(ticket, blocked)| self.unblock(tracker, ticket, blocked))
            .collect()
    }

    fn unblock(
        &self,
        tracker: &mut RequestTracker,
        ticket: RequestId,
        blocked: BlockedRead,
    ) -> Option<ReadyRead> {
        let waiter = tracker.waiters.take(ticket)?;
        let WaitReason::Read(_, read) = waiter.reason else {
            return None;
        };
        let pinned = match blocked.source {
            BlockedReadSource::Pinned(pinned) => Some(pinned),
            BlockedReadSource::View(id) => self.pinned.get(&id).map(PinnedView::read_state),
        };
        if pinned.is_none() {
            tracker.respond(waiter.origin, Err(Error::ViewLost));
            return None;
        }
        Some((waiter.origin, *read, (pinned, blocked.applied)))
    }

    /// Drops the blocked reads whose client no longer waits.
    pub(crate) fn tick_blocked(&mut self, tracker: &RequestTracker) {
        self.blocked
            .retain(|ticket, _| tracker.waiters.get(*ticket).is_some());
    }
}

impl BlockedRead {
    /// Stops waiting for a resolved transaction and, if it committed, adds its records to the
    /// read's snapshot. `engine` must contain all writes of the entry that resolved the
    /// transaction.
    fn record_resolution(
        &mut self,
        group: GroupId,
        resolved: &ResolvedTxnPart,
        engine: &dyn Engine,
    ) {
        if self.group != group || !self.blocked_by.remove(&resolved.id) {
            return;
        }
        if let (BlockedReadSource::Pinned(pinned), TxnDecision::Committed { .. }) =
            (&mut self.source, resolved.verdict)
        {
            let records = resolved.records.iter().map(|(stored, record)| {
                let as_of_resolution =
                    |record| versions::mark_if_overwritten(engine, stored, record);
                (stored.clone(), record.as_ref().map(as_of_resolution))
            });
            pinned.overlay.extend(records);
        }
    }
}
