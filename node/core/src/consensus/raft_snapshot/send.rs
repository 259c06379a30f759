//! Serves Raft snapshots: the leaders on this core keep point-in-time views of the storage engine
//! open, from which followers fetch pages.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_storage::View;
use rand::Rng;
use rand::rngs::StdRng;

use crate::api::peer_message::{PeerMessage, RaftSnapshotMessage};
use crate::consensus::Group;
use crate::error::Error;
use crate::ids::{GroupId, NodeId};
use crate::limits::{SNAPSHOT_PAGE_BYTES_MAX, VIEW_IDLE_MS_MAX, VIEW_LINGER_MS_MAX, VIEWS_MAX};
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
    view: Box<dyn View>,
    used_at: Now,
    /// Whether the last page has been sent.
    is_fully_sent: bool,
}

impl OutgoingSnapshot {
    fn is_idle(&self, now: Now) -> bool {
        let timeout_ms = if self.is_fully_sent {
            VIEW_LINGER_MS_MAX
        } else {
            VIEW_IDLE_MS_MAX
        };
        now.mono_ns >= self.used_at.after_ms(timeout_ms)
    }
}

impl SnapshotSenders {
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
        self.open.retain(|_, snapshot| snapshot.group != group.id);
        let snapshot = OutgoingSnapshot {
            group: group.id,
            view,
            used_at: node.now,
            is_fully_sent: false,
        };
        self.open.insert(snapshot_id, snapshot);
        group.offer_snapshot(snapshot_id);
        true
    }

    /// Closes the storage views of snapshots that no follower has read recently. Returns their
    /// groups, which must withdraw those snapshots from Raft.
    pub(crate) fn close_idle(&mut self, now: Now) -> Vec<GroupId> {
        let idle = |_: &u64, snapshot: &mut OutgoingSnapshot| snapshot.is_idle(now);
        let closed = self.open.extract_if(.., idle);
        closed.map(|(_, snapshot)| snapshot.group).collect()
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
                let page = self.read_page(node.now, id, snapshot, after);
                let response = page.unwrap_or_else(|error| {
                    tracker.out.report_read_error(&error);
                    if let Some(group) = &mut group {
                        group.record_failed_read(&error);
                    }
                    RaftSnapshotMessage::Lost { snapshot }
                });
                let mut needs_turn = false;
                if let RaftSnapshotMessage::Lost { .. } = &response
                    && let Some(group) = group
                    && let Some(replica) = group.replica_on_node(from)
                {
                    group.report_snapshot_failure(replica);
                    self.record_request(group);
                    needs_turn = true;
                }
                let message = PeerMessage::RaftSnapshot {
                    group: id,
                    body: response,
                };
                tracker.out.messages.push((from, message));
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

    fn read_page(
        &mut self,
        now: Now,
        id: GroupId,
        snapshot_id: u64,
        after: Bytes,
    ) -> Result<RaftSnapshotMessage, Error> {
        let open = self.open.get_mut(&snapshot_id);
        let Some(snapshot) = open.filter(|snapshot| snapshot.group == id) else {
            return Ok(RaftSnapshotMessage::Lost {
                snapshot: snapshot_id,
            });
        };
        snapshot.used_at = now;
        let mut records = Vec::new();
        let mut bytes = 0_usize;
        let mut done = true;
        for (from, to) in keys::group_state_ranges(id) {
            let start = if after.is_empty() {
                from
            } else {
                from.max(keys::successor(&after))
            };
            if start >= to {
                continue;
            }
            snapshot
                .view
                .scan(&start, &to, &mut |key, value| {
                    if bytes >= SNAPSHOT_PAGE_BYTES_MAX {
                        done = false;
                        return ControlFlow::Break(());
                    }
                    bytes = bytes.saturating_add(key.len()).saturating_add(value.len());
                    records.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                    ControlFlow::Continue(())
                })
                .map_err(Error::from)?;
            if !done {
                break;
            }
        }
        snapshot.is_fully_sent |= done;
        Ok(RaftSnapshotMessage::Page {
            snapshot: snapshot_id,
            after,
            records,
            done,
        })
    }
}
