//! Views: snapshots of an entire keyspace at one point in time, for read-only transactions.
//!
//! ```text
//! coordinator -> leader of each shard
//!
//! ViewPin      takes a snapshot of the store, and from then on holds back
//!              the group's responses (leader::read_view_barrier)         -> ViewPinned
//! ViewConfirm  releases the responses; a read index proves that no other
//!              replica has led the group since the pin                   -> ViewConfirmed
//! ```
//!
//! The view's point in time lies between the last `ViewPinned` and the first `ViewConfirm`. Every
//! write in the view had begun by then, and no write outside the view had been exposed to a client.
//!
//! Two concurrent views agree on the order of writes. The view that pins a group later may include
//! writes whose outcomes are held back for the earlier view. In that case its pin counts only after
//! those outcomes are released, and hence after all shards of the earlier view are pinned. To
//! prevent a deadlock, a view waits only for views with greater ids. Otherwise it restarts with a
//! smaller id.
//!
//! A view includes a transaction over several shards if it includes the transaction's deciding
//! entry. If a participant had only prepared the transaction at the time of its pin, a read of the
//! transaction's keys waits for the resolution, and uses the records that the resolution wrote.
//!
//! A view takes no locks, and delays the acknowledgement of a write at most for as long as the
//! pinning takes. Views exist only in memory, and are lost if a node that has pinned one of the
//! shards crashes.
//!
//! `coordinator` opens a view across the shards, and `participant` keeps one core's pinned state.
//! `reads` serves reads from views, and reads that wait for prepared transactions.

mod coordinator;
mod participant;
mod pending_pins;
mod reads;

use std::collections::BTreeMap;

use coordinator::ViewCoordinator;
use reads::BlockedRead;

use crate::api::request_origin::RequestOrigin;
use crate::ids::{GroupId, KeyspaceId, RequestId};

pub(crate) use participant::PinnedView;
pub(crate) use reads::blocking_transactions;

/// A core's state for views: those that it is opening as coordinator, and those for which it holds
/// shard snapshots.
#[derive(Default)]
pub(crate) struct ViewTable {
    /// The views that this core is opening, by view id.
    opening: BTreeMap<u64, ViewCoordinator>,
    /// The store snapshots that this core holds for views, by view id.
    pinned: BTreeMap<u64, PinnedView>,
    /// The `ViewPin` requests that wait for the keyspace's leaders to apply entries.
    pending_pins: BTreeMap<KeyspaceId, Vec<RequestId>>,
    /// The reads that wait for prepared transactions to commit or abort. They include both
    /// linearizable reads and reads from a snapshot view.
    blocked: BTreeMap<RequestId, BlockedRead>,
    /// The time until which views may delay responses for longer, because the zone is slow.
    extended_until_ns: u64,
}

impl ViewTable {
    /// Returns the store snapshot that this core holds for a view, if the view is still open.
    pub(crate) fn pinned_mut(&mut self, id: u64) -> Option<&mut PinnedView> {
        self.pinned.get_mut(&id)
    }

    /// Drops the read snapshots and the blocked reads that involve a group whose state was replaced
    /// or removed. This core might never see that group's prepared transactions commit or abort.
    pub(crate) fn drop_group(&mut self, group: GroupId) {
        self.pinned
            .retain(|_, pinned| !pinned.groups.contains_key(&group));
        self.blocked.retain(|_, blocked| blocked.group != group);
    }

    /// Checks that no snapshot is pinned without an owner: each view expires, and each blocked read has a request.
    #[cfg(any(test, feature = "injected-bugs"))]
    pub(crate) fn audit(
        &self,
        now: crate::time::Now,
        tracker: &crate::tracker::RequestTracker,
    ) -> Result<(), String> {
        let period = now.mono_ns
            ..=now.after_ms(crate::limits::VIEW_MS_MAX.max(crate::limits::CUT_RESUME_MS));
        if let Some((id, _)) = self
            .pinned
            .iter()
            .find(|(_, view)| !period.contains(&view.expires_ns))
        {
            return Err(format!("view {id} does not expire in time"));
        }

        let orphan = self
            .blocked
            .keys()
            .find(|ticket| tracker.waiters.get(**ticket).is_none());
        orphan.map_or(Ok(()), |ticket| {
            Err(format!("the blocked read {ticket:?} has no request"))
        })
    }

    /// Abandons all views that are being opened, after a store failure. Returns the request senders
    /// that wait for them.
    pub(crate) fn take_origins(&mut self) -> Vec<RequestOrigin> {
        let opening = std::mem::take(&mut self.opening);
        opening.values().map(ViewCoordinator::origin).collect()
    }
}
