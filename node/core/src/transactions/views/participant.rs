//! One core's part in a view. The core takes (*pins*) a snapshot of its store, and tracks the
//! transactions that were prepared in that snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use meridian_storage::View;

use super::ViewTable;
use super::reads::reads_key;
use crate::api::backup::BackupSelection;
use crate::api::inputs_outputs::{Observation, PinnedSnapshot};
use crate::api::internal_requests::InternalResponse;
use crate::api::request::{Query, Response};
use crate::api::request_origin::RequestOrigin;
use crate::api::transaction::{TransactionId, TxnDecision};
use crate::consensus::access_preconditions::AccessKind;
use crate::error::Error;
use crate::ids::{GroupId, NodeId, ShardId};
use crate::limits::{
    BARRIER_ROUND_TRIPS, CUT_RESUME_MS, MULTI_ZONE_BARRIER_MS_MAX, READ_VIEWS_MAX,
    VIEW_BARRIER_EXTENSION_MS, VIEW_BARRIER_MS_MAX, VIEW_MS_MAX,
};
use crate::marks::Mark;
use crate::node_context::NodeContext;
use crate::replica::groups::Groups;
use crate::shard::{PreparedPart, ResolvedTxnPart};
use crate::time::Now;
use crate::tracker::wait_reason::WaitReason;
use crate::tracker::{RequestTracker, RoutedRequest};

/// One core's share of a view: a snapshot of the store for the groups that the core led when it was
/// taken.
pub(crate) struct PinnedView {
    view: Arc<dyn View>,
    pub(super) expires_ns: u64,
    /// Each group's log index and term when the snapshot was taken.
    pub(super) groups: BTreeMap<GroupId, (u64, u64)>,
    /// The transactions that were prepared when the snapshot was taken, and have not committed or
    /// aborted since.
    unresolved: BTreeMap<(GroupId, TransactionId), PreparedPart>,
    /// The prepared transactions that committed before the log indexes of the other shards'
    /// snapshots were known. Each has the shard that decided it, the log index of its decision, and
    /// the records that it wrote.
    early_commits: Vec<EarlyCommit>,
    /// For each shard, the node that took its snapshot and the log index of that snapshot. Empty
    /// until these are known for all shards.
    pub(super) pins: Vec<(NodeId, u64)>,
    overlay: BTreeMap<Bytes, Option<Bytes>>,
    /// The groups that a backup has read from this view.
    read_by_backup: BTreeSet<GroupId>,
}

type EarlyCommit = (ShardId, u64, Vec<(Bytes, Option<Bytes>)>);

impl PinnedView {
    /// Records that a backup reads `group`, or checks that one has if `selection` requires it.
    pub(super) fn record_backup_read(
        &mut self,
        group: GroupId,
        selection: BackupSelection,
    ) -> Result<(), Error> {
        if selection != BackupSelection::RequireEarlierRead {
            self.read_by_backup.insert(group);
        }
        self.read_by_backup
            .contains(&group)
            .then_some(())
            .ok_or(Error::KeyspaceMoving)
    }

    /// Returns the transactions that are still prepared in this snapshot of `group` and write a key
    /// that `query` reads.
    pub(super) fn blocking_transactions(
        &self,
        group: GroupId,
        query: &Query,
    ) -> BTreeSet<TransactionId> {
        let ids = (group, TransactionId(0))..=(group, TransactionId(u128::MAX));
        self.unresolved
            .range(ids)
            .filter(|(_, part)| part.writes.iter().any(|key| reads_key(query, key)))
            .map(|((_, id), _)| *id)
            .collect()
    }

    /// Returns a group's share of a cut: the log index of its snapshot and, once all its prepared
    /// transactions have committed or aborted, the state to read. Extends the lifetime of the view.
    ///
    /// Returns `None` if this snapshot does not include the group, or if not all shards are known
    /// to have taken theirs.
    pub(crate) fn state_for_cut(
        &mut self,
        now: Now,
        group: GroupId,
    ) -> Option<(u64, Option<PinnedSnapshot>)> {
        let (index, _) = *self.groups.get(&group)?;
        if self.pins.is_empty() {
            return None;
        }
        self.expires_ns = self.expires_ns.max(now.after_ms(VIEW_MS_MAX));
        let ids = (group, TransactionId(0))..=(group, TransactionId(u128::MAX));
        let has_unresolved = self.unresolved.range(ids).next().is_some();
        Some((index, (!has_unresolved).then(|| self.read_state())))
    }

    /// Keeps the view long enough for a mirror to resume a copy of several pages after an interruption.
    pub(crate) fn extend_for_resume(&mut self, now: Now) {
        self.expires_ns = now.after_ms(CUT_RESUME_MS);
    }

    pub(super) fn record_resolution(&mut self, group: GroupId, resolved: &ResolvedTxnPart) {
        let Some(part) = self.unresolved.remove(&(group, resolved.id)) else {
            return;
        };
        match resolved.verdict {
            TxnDecision::Aborted => {}
            TxnDecision::Committed { index: at, .. } => {
                self.early_commits
                    .push((part.anchor, at, resolved.records.clone()));
                self.apply_early_commits();
            }
        }
    }

    /// Adds to this snapshot the records of the committed transactions whose decision is included
    /// in the deciding shard's snapshot. Does nothing until the log indexes of all shards'
    /// snapshots are known.
    fn apply_early_commits(&mut self) {
        if self.pins.is_empty() {
            return;
        }
        for (anchor, at, records) in std::mem::take(&mut self.early_commits) {
            let anchor_pin = self.pins.get(usize::from(anchor.0));
            if anchor_pin.is_some_and(|(_, index)| at <= *index) {
                self.overlay.extend(records);
            }
        }
    }

    pub(super) fn read_state(&self) -> PinnedSnapshot {
        PinnedSnapshot {
            view: Arc::clone(&self.view),
            overlay: self
                .overlay
                .iter()
                .map(|(key, record)| (key.clone(), record.clone()))
                .collect(),
        }
    }
}

impl ViewTable {
    /// Handles `ViewPin`, the request to take a shard's snapshot for a view. The first request for
    /// a view takes one snapshot for all groups of the keyspace that this core leads.
    pub(super) fn handle_pin(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        groups: &mut Groups,
        routed: &RoutedRequest,
        id: u64,
    ) {
        let group_id = routed.group;
        let local = groups
            .group(group_id)
            .ok_or(Error::NotLeader { leader: None });
        let allowed =
            local.and_then(|group| group.check_preconditions(node, AccessKind::LinearizableRead));
        let pinned = allowed.and_then(|()| {
            if self.pinned.contains_key(&id) {
                return Ok(());
            }
            self.pin_groups(node, &mut *tracker, groups, routed, id)
        });
        if let Err(error) = pinned {
            tracker.respond(routed.origin, Err(error));
            return;
        }
        let barrier = groups
            .get(&group_id)
            .map(|replica| &replica.leader_state.view_barrier);
        let ahead = barrier
            .map(|barrier| barrier.views_ahead_of(id))
            .unwrap_or_default();
        if ahead.iter().any(|other| *other <= id) {
            self.drop_view(groups, id);
            tracker.respond(routed.origin, Err(Error::ViewLost));
        } else if ahead.is_empty() {
            let result = self.pin_response(node, &*tracker, group_id, id);
            tracker.respond(routed.origin, result);
        } else if let Some(ticket) =
            tracker.register_request(routed, WaitReason::ViewPin(group_id, id))
            && let Some(replica) = groups.get_mut(&group_id)
        {
            replica.leader_state.view_barrier.defer_pin(id, ticket);
        }
    }

    /// Returns one group's response to `ViewPin`: the log index of its snapshot for `view`, or an
    /// error if this core has no such snapshot.
    pub(crate) fn pin_response(
        &self,
        node: &NodeContext,
        tracker: &RequestTracker,
        group: GroupId,
        view: u64,
    ) -> Result<Response, Error> {
        let pinned = self.pinned.get(&view).ok_or(Error::ViewLost)?;
        match pinned.groups.get(&group) {
            Some((index, _)) => Ok(InternalResponse::ViewPinned { index: *index }.into()),
            None => Err(Error::NotLeader {
                leader: tracker.remote_leader(node, group),
            }),
        }
    }

    fn pin_groups(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        groups: &mut Groups,
        routed: &RoutedRequest,
        id: u64,
    ) -> Result<(), Error> {
        let (now, keyspace) = (node.now, routed.group.keyspace);
        let is_from_mirror =
            matches!(routed.origin, RequestOrigin::Peer(peer, _) if !node.is_in_own_zone(peer));
        if self.pinned.len() >= READ_VIEWS_MAX {
            let reason = "the table of open read-only transactions".to_owned();
            return Err(Error::Overloaded { what: reason });
        }
        let mut view = PinnedView {
            view: Arc::from(node.engine.view()?),
            expires_ns: now.after_ms(VIEW_MS_MAX),
            groups: BTreeMap::new(),
            unresolved: BTreeMap::new(),
            early_commits: Vec::new(),
            pins: Vec::new(),
            overlay: BTreeMap::new(),
            read_by_backup: BTreeSet::new(),
        };
        for group_id in groups.ids_in(keyspace) {
            let Some(replica) = groups.get_mut(&group_id) else {
                continue;
            };
            let group = &replica.group;
            let is_intact = !group.is_quarantined() && !group.disk_lost;
            if !group.has_applied_in_term() || !is_intact {
                continue;
            }
            let term = group.term();
            let Some(shard) = group.shard() else { continue };
            let index = shard.meta().applied;
            view.groups.insert(group_id, (index, term));
            if node.config.observe {
                let observation = Observation::Pinned {
                    view: id,
                    group: group_id,
                    index,
                };
                tracker.out.observations.push(observation);
            }
            if !node.config.injected_bugs.read_through_prepared.is_on() {
                let prepared = shard.locks().prepared().iter();
                view.unresolved
                    .extend(prepared.map(|(id, part)| ((group_id, *id), part.clone())));
            }
            let hold_ms = if group_id.spans_zones() || is_from_mirror {
                MULTI_ZONE_BARRIER_MS_MAX.max(BARRIER_ROUND_TRIPS * node.round_trip_ms(keyspace))
            } else if now.mono_ns < self.extended_until_ns {
                MULTI_ZONE_BARRIER_MS_MAX
            } else {
                VIEW_BARRIER_MS_MAX
            };
            replica
                .leader_state
                .view_barrier
                .begin_hold(id, index, now.after_ms(hold_ms));
        }
        self.pinned.insert(id, view);
        Mark::ViewPinned.reach();
        Ok(())
    }

    /// Handles `ViewConfirm`, which means that all shards have taken their snapshots for a view.
    /// Releases the responses that the group has held back since its snapshot, and requests a read
    /// index to prove that this replica has led the group since then.
    pub(crate) fn handle_confirm(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        groups: &mut Groups,
        routed: &RoutedRequest,
        id: u64,
        pins: Vec<(NodeId, u64)>,
    ) {
        let group_id = routed.group;
        let Some(replica) = groups.all.get_mut(&group_id) else {
            return;
        };
        replica.leader_state.view_barrier.end_hold(id);
        if replica.leader_state.view_barrier.has_releasable() {
            groups.active.insert(group_id);
        }
        let term = replica.group.term();
        let expected_index = pins
            .get(usize::from(group_id.shard.0))
            .map(|(_, index)| *index);
        let pinned = self.pinned.get_mut(&id).and_then(|view| {
            view.pins = pins;
            view.apply_early_commits();
            view.groups.get(&group_id).copied()
        });
        // If the pin was dropped and taken again, its index may differ from the one that the
        // coordinator received.
        let is_same = |(index, pinned)| pinned == term && Some(index) == expected_index;
        if !pinned.is_some_and(is_same) || !replica.group.is_leader() {
            // Unlike a hold that merely expires, this shows that the coordinator is alive but slow.
            if replica.group.is_leader() {
                self.extended_until_ns = node.now.after_ms(VIEW_BARRIER_EXTENSION_MS);
            }
            self.pinned.remove(&id);
            tracker.respond(routed.origin, Err(Error::ViewLost));
            return;
        }
        let reason = WaitReason::ViewConfirm(group_id, term);
        groups.with_replica(group_id, |replica| {
            replica
                .group
                .proposer()
                .await_read_index(tracker, routed, reason);
        });
    }

    /// Drops this core's snapshot for a view, and stops holding back responses for that view in
    /// every group.
    pub(crate) fn drop_view(&mut self, groups: &mut Groups, id: u64) {
        self.pinned.remove(&id);
        for group_id in groups.schedule.unrested() {
            if let Some(replica) = groups.all.get_mut(&group_id) {
                replica.leader_state.view_barrier.end_hold(id);
                if replica.leader_state.view_barrier.has_releasable() {
                    groups.active.insert(group_id);
                }
            }
        }
    }

    /// Extends the lifetime of the view from which a backup reads. A backup reads from its view for
    /// as long as it needs, and keeps sending requests to all shards in the meantime.
    pub(crate) fn extend_for_backup(&mut self, now: Now, id: u64) {
        if let Some(view) = self.pinned.get_mut(&id) {
            view.expires_ns = now.after_ms(VIEW_MS_MAX);
        }
    }

    /// Limits all views to their regular lifetime, because they keep obsolete data on disk.
    pub(crate) fn shorten_lifetimes(&mut self, now: Now) {
        for view in self.pinned.values_mut() {
            view.expires_ns = view.expires_ns.min(now.after_ms(VIEW_MS_MAX));
        }
    }

    /// Drops the views that have expired, and those that were not confirmed within the time for
    /// which a group may hold back its responses.
    pub(crate) fn tick(&mut self, now: Now, groups: &mut Groups, awake: &[GroupId]) {
        let mut expired = Vec::new();
        for group_id in awake {
            let Some(replica) = groups.all.get_mut(group_id) else {
                continue;
            };
            expired.extend(replica.leader_state.view_barrier.expire_holds(now));
            if replica.leader_state.view_barrier.has_releasable() {
                groups.active.insert(*group_id);
            }
        }
        for view in expired {
            self.drop_view(groups, view);
        }
        self.pinned
            .retain(|_, pinned| pinned.expires_ns > now.mono_ns);
    }
}
