//! Serves Raft snapshots: the leaders on this core keep point-in-time views of the storage engine
//! open, from which followers fetch pages.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_storage::View;
use rand::Rng;
use rand::rngs::StdRng;

use super::page_window::PageWindow;
use crate::api::catch_up::{CatchUp, CatchUpMethod, CatchUpTarget, CopyPosition};
use crate::api::peer_message::{PeerMessage, RaftSnapshotMessage};
use crate::consensus::Group;
use crate::error::Error;
use crate::ids::{GroupId, NodeId};
use crate::limits::{
    LINK_CONGESTED_MS, SNAPSHOT_PAGES_IN_FLIGHT_MAX, SNAPSHOT_WINDOW_PAGES, VIEW_IDLE_MS_MAX,
    VIEW_LINGER_MS_MAX, VIEWS_MAX,
};
use crate::node_context::NodeContext;
use crate::store::keys;
use crate::time::Now;
use crate::tracker::RequestTracker;

/// The Raft snapshots that the leaders on one core are serving to followers, by snapshot id.
#[derive(Default)]
pub(crate) struct SnapshotSenders {
    open: BTreeMap<u64, OutgoingSnapshot>,
    /// The groups whose Raft may have requested a snapshot.
    requested: BTreeSet<GroupId>,
}

struct OutgoingSnapshot {
    group: GroupId,
    /// The log index of the state in `view`.
    index: u64,
    view: Box<dyn View>,
    page_bytes: usize,
    /// Whether this is the group's newest snapshot, which Raft gives to further followers.
    is_offered: bool,
    /// The followers that have begun to fetch the snapshot.
    windows: BTreeMap<NodeId, PageWindow>,
    used_at: Now,
    /// When a follower that needs this snapshot was last found to be unresponsive.
    stalled_at: Now,
    /// Whether the last page has been sent.
    is_fully_sent: bool,
}

impl OutgoingSnapshot {
    fn is_idle(&self, now: Now) -> bool {
        let needed_at = self.used_at.max(self.stalled_at);
        let is_finished =
            self.is_fully_sent && now.mono_ns >= needed_at.after_ms(VIEW_LINGER_MS_MAX);
        is_finished || now.mono_ns >= self.used_at.after_ms(VIEW_IDLE_MS_MAX)
    }

    /// Returns the pages to send to the follower on `to`, which has requested the one after `after`.
    fn serve(
        &mut self,
        snapshot: u64,
        to: NodeId,
        after: Bytes,
        pages_max: usize,
    ) -> Result<Vec<RaftSnapshotMessage>, Error> {
        let mut window = self.windows.remove(&to).unwrap_or_default();
        let mut pages = Vec::new();
        for _ in 0..window.record_request(after) {
            let Some(after) = window.next_page(pages_max) else {
                break;
            };
            let (records, done) = self.read_page(&after)?;
            let end = records.last().filter(|_| !done).map(|(key, _)| key.clone());
            let bytes: usize = records
                .iter()
                .map(|(key, value)| key.len() + value.len())
                .sum();
            window.record_sent(end, bytes.saturating_as::<u64>());
            self.is_fully_sent |= done;
            pages.push(RaftSnapshotMessage::Page {
                snapshot,
                after,
                records,
                done,
            });
        }

        self.windows.insert(to, window);
        Ok(pages)
    }

    /// Returns one page of the records that follow the key `after`, and whether it is the last.
    fn read_page(&self, after: &[u8]) -> Result<(Vec<(Bytes, Bytes)>, bool), Error> {
        let mut records = Vec::new();
        let mut bytes = 0_usize;
        let mut done = true;
        for (start, to) in ranges_after(self.group, after) {
            self.view.scan(&start, &to, &mut |key, value| {
                if bytes >= self.page_bytes {
                    done = false;
                    return ControlFlow::Break(());
                }
                bytes = bytes.saturating_add(key.len()).saturating_add(value.len());
                records.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                ControlFlow::Continue(())
            })?;
            if !done {
                break;
            }
        }
        Ok((records, done))
    }
}

/// Returns the key ranges of a group's state that follow the key `after`.
fn ranges_after(group: GroupId, after: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let ranges = keys::group_state_ranges(group).into_iter();
    let clipped = ranges.map(|(from, to)| (from.max(keys::successor(after)), to));
    clipped.filter(|(from, to)| from < to).collect()
}

impl SnapshotSenders {
    /// Adds the progress of its transfer to a catch-up of `group` that needs a snapshot.
    pub(crate) fn add_progress(&self, group: GroupId, catch_up: &mut CatchUp) {
        let (CatchUpMethod::Snapshot, CatchUpTarget::Node(node)) =
            (catch_up.method, catch_up.target)
        else {
            return;
        };
        let open = self.open.values().filter(|open| open.group == group);
        let windows = open.filter_map(|open| Some((open.index, open.windows.get(&node)?)));
        let newest = windows
            .max_by_key(|(index, _)| *index)
            .map(|(_, window)| window);

        if newest.is_some_and(PageWindow::is_finished) {
            catch_up.method = CatchUpMethod::Install;
        } else {
            catch_up.copy = CopyPosition {
                copied_bytes: newest.map_or(0, |window| window.acked_bytes),
                remaining: ranges_after(group, newest.map_or(&[], |window| &window.acked_key)),
            };
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    /// Records whether `group` needs a snapshot. Called after each call into the group's Raft.
    pub(crate) fn record_request(&mut self, group: &Group) {
        if group.wants_snapshot() {
            self.requested.insert(group.id);
        }
    }
}

impl SnapshotSenders {
    /// Returns the groups that requested a Raft snapshot and for which `wants` still holds, and
    /// forgets the others.
    pub(crate) fn retain_requested(
        &mut self,
        wants: impl Fn(GroupId) -> bool,
    ) -> BTreeSet<GroupId> {
        self.requested.retain(|id| wants(*id));
        self.requested.clone()
    }

    /// Opens a point-in-time view of the storage engine, and offers it to the group's Raft as a
    /// snapshot. Returns false if no view can be opened now.
    ///
    /// Must be called before the current event loop turn applies anything, so that the view is the
    /// state at the applied index.
    pub(crate) fn open_view(
        &mut self,
        node: &NodeContext,
        rng: &mut StdRng,
        group: &mut Group,
    ) -> bool {
        if self.open.len() >= VIEWS_MAX {
            return false;
        }
        let Some(view) = node.ok_or_report(node.engine.view().map_err(Error::from)) else {
            return false;
        };
        let snapshot_id: u64 = rng.random();

        // A follower that is fetching an earlier snapshot would have to start again without it.
        self.open.retain(|_, earlier| {
            earlier.is_offered &= earlier.group != group.id;
            earlier.group != group.id || !earlier.windows.is_empty()
        });
        let snapshot = OutgoingSnapshot {
            group: group.id,
            index: group.machine.applied(),
            view,
            page_bytes: node.config.bounds.snapshot_page_bytes,
            is_offered: true,
            windows: BTreeMap::new(),
            used_at: node.now,
            stalled_at: Now::default(),
            is_fully_sent: false,
        };
        self.open.insert(snapshot_id, snapshot);
        group.offer_snapshot(snapshot_id);
        true
    }

    /// Closes the storage views of snapshots that no follower has read recently. Returns their
    /// groups, which must withdraw those snapshots from Raft.
    ///
    /// A follower that stalls on the last pages has as much time as on the others, because it would
    /// lose the whole copy.
    pub(crate) fn close_idle<'a>(
        &mut self,
        now: Now,
        find_group: impl Fn(GroupId) -> Option<&'a Group>,
    ) -> Vec<GroupId> {
        for open in self.open.values_mut() {
            if find_group(open.group).is_some_and(|group| group.is_snapshot_stalled(open.index)) {
                open.stalled_at = now;
            }
        }

        let idle = |_: &u64, snapshot: &mut OutgoingSnapshot| snapshot.is_idle(now);
        let closed = self.open.extract_if(.., idle);
        closed.map(|(_, snapshot)| snapshot.group).collect()
    }

    /// Withdraws the snapshots of `group` whose views are closed from its Raft.
    pub(crate) fn withdraw_closed(&mut self, group: &mut Group) {
        let open = self.open.values().filter(|open| open.group == group.id);
        let is_offer_open = open.clone().any(|open| open.is_offered);
        let indexes: Vec<u64> = open.map(|open| open.index).collect();

        group.withdraw_snapshots(is_offer_open, &indexes);
        self.record_request(group);
    }

    /// Handles a snapshot message: a follower's page request, or a leader's response to one.
    /// Returns whether the group has work for the next event loop turn.
    ///
    /// `group` is `None` if the group `id` is not on this core.
    pub(crate) fn handle_message(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        mut group: Option<&mut Group>,
        from: NodeId,
        id: GroupId,
        body: RaftSnapshotMessage,
    ) -> bool {
        match body {
            RaftSnapshotMessage::Fetch { snapshot, after } => {
                let pages = self.serve_fetch(node, from, id, snapshot, after);
                let pages = pages.unwrap_or_else(|error| {
                    tracker.out.report_read_error(&error);
                    if let Some(group) = &mut group {
                        group.record_failed_read(&error);
                    }
                    None
                });

                let mut needs_turn = false;
                if pages.is_none()
                    && let Some(group) = group
                    && let Some(replica) = group.replica_on_node(from)
                {
                    group.report_snapshot_failure(replica);
                    self.record_request(group);
                    needs_turn = true;
                }

                for body in pages.unwrap_or_else(|| vec![RaftSnapshotMessage::Lost { snapshot }]) {
                    let message = PeerMessage::RaftSnapshot { group: id, body };
                    tracker.out.messages.push((from, message));
                }
                needs_turn
            }
            RaftSnapshotMessage::Page { .. } | RaftSnapshotMessage::Lost { .. } => {
                let Some(group) = group else {
                    return false;
                };
                tracker
                    .out
                    .messages
                    .extend(group.download.receive_page(id, body, node.now));
                true
            }
        }
    }

    /// Returns the pages with which to respond to a request, or `None` if the snapshot is not open.
    fn serve_fetch(
        &mut self,
        node: &NodeContext,
        from: NodeId,
        id: GroupId,
        snapshot_id: u64,
        after: Bytes,
    ) -> Result<Option<Vec<RaftSnapshotMessage>>, Error> {
        let pages_max = self.window_pages(node, from);
        let open = self.open.get_mut(&snapshot_id);
        let Some(snapshot) = open.filter(|snapshot| snapshot.group == id) else {
            return Ok(None);
        };

        snapshot.used_at = node.now;
        snapshot
            .serve(snapshot_id, from, after, pages_max)
            .map(Some)
    }

    /// Returns how many pages of one snapshot may be in flight to `to`. The transfers share the core's
    /// limit, and on a congested link further pages would only wait in its queue.
    fn window_pages(&self, node: &NodeContext, to: NodeId) -> usize {
        let zone = node.catalog.nodes.get(&to).map(|record| record.zone);
        if zone.is_some_and(|zone| node.link_delays.outbound_ms(zone) > LINK_CONGESTED_MS) {
            return 1;
        }

        let windows = self.open.values().flat_map(|open| open.windows.values());
        let transfers = windows.filter(|window| window.len() > 0).count();
        (SNAPSHOT_PAGES_IN_FLIGHT_MAX / transfers.max(1)).min(SNAPSHOT_WINDOW_PAGES)
    }
}
