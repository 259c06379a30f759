//! Serves Raft snapshots: the leaders on this core keep point-in-time views of the storage engine
//! open, from which followers fetch pages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use az::SaturatingAs;
use meridian_storage::{BackgroundRead, Engine};
use rand::Rng;
use rand::rngs::StdRng;

use super::page_reads::{Page, PageSource, ranges_after};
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
use crate::time::Now;
use crate::tracker::RequestTracker;

/// The Raft snapshots that the leaders on one core are serving to followers, by snapshot id.
#[derive(Default)]
pub(crate) struct SnapshotSenders {
    open: BTreeMap<u64, OutgoingSnapshot>,
    /// The groups whose Raft may have requested a snapshot.
    requested: BTreeSet<GroupId>,
}

/// Identifies the copy of one snapshot to one follower.
#[derive(Clone, Copy)]
pub(crate) struct Transfer {
    pub(crate) group: GroupId,
    snapshot: u64,
    to: NodeId,
}

struct OutgoingSnapshot {
    group: GroupId,
    /// The log index of the state in `source`.
    index: u64,
    source: Arc<PageSource>,
    /// Whether this is the group's newest snapshot, which Raft gives to further followers.
    is_offered: bool,
    /// The followers that have begun to fetch the snapshot.
    windows: BTreeMap<NodeId, PageWindow>,
    /// The next pages of those followers, while they are being read.
    reads: BTreeMap<NodeId, BackgroundRead<Result<Vec<Page>, Error>>>,
    used_at: Now,
    /// When a follower that needs this snapshot was last found to be unresponsive.
    stalled_at: Now,
    /// Whether the last page has been sent.
    is_fully_sent: bool,
}

impl OutgoingSnapshot {
    fn is_idle(&self, now: Now) -> bool {
        let needed_at = self.used_at.max(self.stalled_at);
        // Raft repeats an offer that was lost only after the view has closed.
        let is_in_progress = !self.windows.is_empty() && !self.is_fully_sent;
        let is_unneeded = !is_in_progress && now.mono_ns >= needed_at.after_ms(VIEW_LINGER_MS_MAX);
        is_unneeded || now.mono_ns >= self.used_at.after_ms(VIEW_IDLE_MS_MAX)
    }

    /// Returns the pages that have been read for the follower on `to`, and starts to read those that its
    /// window has room for.
    fn poll_pages(
        &mut self,
        engine: &dyn Engine,
        to: NodeId,
        pages_max: usize,
    ) -> Result<Vec<Page>, Error> {
        let window = self.windows.entry(to).or_default();
        let start_read = |(after, count)| {
            let source = Arc::clone(&self.source);
            BackgroundRead::start(engine, move || source.read_pages(after, count))
        };

        let mut ready = Vec::new();
        while let Some(read) = self
            .reads
            .remove(&to)
            .or_else(|| window.take_next_pages(pages_max).map(start_read))
        {
            let Some(pages) = read.take() else {
                self.reads.insert(to, read);
                break;
            };
            for page in pages? {
                window.record_sent(page.end.clone(), page.records.len().saturating_as::<u64>());
                self.is_fully_sent |= page.end.is_none();
                ready.push(page);
            }
        }
        Ok(ready)
    }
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
            source: Arc::new(PageSource {
                group: group.id,
                view,
                applied: group.machine.applied(),
                page_bytes: node.config.bounds.snapshot_page_bytes,
            }),
            is_offered: true,
            windows: BTreeMap::new(),
            reads: BTreeMap::new(),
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
        group: Option<&mut Group>,
        from: NodeId,
        id: GroupId,
        body: RaftSnapshotMessage,
    ) -> bool {
        match body {
            RaftSnapshotMessage::Fetch { snapshot, after } => {
                let transfer = Transfer {
                    group: id,
                    snapshot,
                    to: from,
                };
                if let Some(open) = self.snapshot_of(transfer) {
                    open.used_at = node.now;
                    if open.windows.entry(from).or_default().record_request(after) {
                        open.reads.remove(&from);
                    }
                }
                self.send_pages(node, tracker, group, transfer)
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

    fn snapshot_of(&mut self, transfer: Transfer) -> Option<&mut OutgoingSnapshot> {
        let open = self.open.get_mut(&transfer.snapshot);
        open.filter(|open| open.group == transfer.group)
    }

    /// Returns the transfers whose next pages are being read.
    pub(crate) fn reading(&self) -> impl Iterator<Item = Transfer> {
        self.open.iter().flat_map(|(snapshot, open)| {
            open.reads.keys().map(|to| Transfer {
                group: open.group,
                snapshot: *snapshot,
                to: *to,
            })
        })
    }

    /// Sends the pages of a transfer that have been read, or ends the transfer if its snapshot is closed
    /// or unreadable. Returns whether the group has work for the next event loop turn.
    pub(crate) fn send_pages(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        mut group: Option<&mut Group>,
        transfer: Transfer,
    ) -> bool {
        let Transfer { snapshot, to, .. } = transfer;
        let pages_max = self.window_pages(node, to);
        let pages = self.snapshot_of(transfer).and_then(|open| {
            let pages = open.poll_pages(&*node.engine, to, pages_max);
            if let Err(error) = &pages {
                open.windows.remove(&to);
                tracker.out.report_read_error(error);
                if let Some(group) = &mut group {
                    group.record_failed_read(error);
                }
            }
            pages.ok()
        });

        let mut send = |body| {
            let message = PeerMessage::RaftSnapshot {
                group: transfer.group,
                body,
            };
            tracker.out.messages.push((to, message));
        };
        if let Some(pages) = pages {
            for page in pages {
                send(RaftSnapshotMessage::Page {
                    snapshot,
                    after: page.after,
                    records: page.records,
                    is_packed: true,
                    done: page.end.is_none(),
                });
            }
            return false;
        }

        send(RaftSnapshotMessage::Lost { snapshot });
        if let Some(group) = group
            && let Some(replica) = group.replica_on_node(to)
        {
            group.report_snapshot_failure(replica);
            self.record_request(group);
            return true;
        }
        false
    }

    /// Returns how many pages of one snapshot may be in flight to `to`. The transfers share the core's
    /// limit, and on a congested link further pages would only wait in its queue.
    fn window_pages(&self, node: &NodeContext, to: NodeId) -> usize {
        let zone = node.catalog.nodes.get(&to).map(|record| record.zone);
        if zone.is_some_and(|zone| node.link_delays.outbound_ms(zone) > LINK_CONGESTED_MS) {
            return 1;
        }

        let transfers = self.open.values().flat_map(|open| {
            open.windows
                .iter()
                .filter(|(to, window)| window.len() > 0 || open.reads.contains_key(to))
        });
        let transfers = transfers.count();
        (SNAPSHOT_PAGES_IN_FLIGHT_MAX / transfers.max(1)).min(SNAPSHOT_WINDOW_PAGES)
    }
}
