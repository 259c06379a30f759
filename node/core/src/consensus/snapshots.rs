//! Serves Raft snapshots: the leaders on this core keep storage views open, from which followers
//! fetch pages.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_storage::View;
use rand::Rng;
use rand::rngs::StdRng;

use crate::api::message::{PeerMessage, RaftSnapshot};
use crate::consensus::Group;
use crate::desk::Desk;
use crate::error::Error;
use crate::ids::{GroupId, NodeId};
use crate::limits::{SNAPSHOT_PAGE_BYTES_MAX, VIEW_IDLE_MS_MAX, VIEW_TOLD_MS_MAX, VIEWS_MAX};
use crate::node::Node;
use crate::store::keys;
use crate::time::Now;

/// The open snapshot views of a core, by snapshot id.
#[derive(Default)]
pub(crate) struct Snapshots {
    open: BTreeMap<u64, OpenSnapshot>,
    /// The groups whose Raft may have requested a snapshot.
    wanted: BTreeSet<GroupId>,
}

struct OpenSnapshot {
    group: GroupId,
    view: Box<dyn View>,
    used_at: Now,
    /// Whether the last page has been sent.
    told: bool,
}

impl OpenSnapshot {
    fn is_idle(&self, now: Now) -> bool {
        let kept_ms = if self.told {
            VIEW_TOLD_MS_MAX
        } else {
            VIEW_IDLE_MS_MAX
        };
        now.mono_ns >= self.used_at.after_ms(kept_ms)
    }
}

impl Snapshots {
    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    /// Records whether `group` needs a snapshot. Called after each call into the group's Raft.
    pub(crate) fn note(&mut self, group: &Group) {
        if group.wants_snapshot() {
            self.wanted.insert(group.id);
        }
    }
}

impl Snapshots {
    /// Returns the groups that requested a Raft snapshot and for which `wants` still holds, and
    /// forgets the others.
    pub(crate) fn retain_wanted(&mut self, wants: impl Fn(GroupId) -> bool) -> BTreeSet<GroupId> {
        self.wanted.retain(|id| wants(*id));
        self.wanted.clone()
    }

    /// Opens a view for a group and offers it to Raft. Returns false if no view can be opened now.
    ///
    /// Must be called before a turn applies anything, so that the view is the state at the applied
    /// index.
    pub(crate) fn open_view(&mut self, node: &Node, rng: &mut StdRng, group: &mut Group) -> bool {
        if self.open.len() >= VIEWS_MAX {
            return false;
        }
        let Some(view) = node.reported(node.engine.view().map_err(Error::from)) else {
            return false;
        };
        let number: u64 = rng.random();
        self.open.retain(|_, snapshot| snapshot.group != group.id);
        let snapshot = OpenSnapshot {
            group: group.id,
            view,
            used_at: node.now,
            told: false,
        };
        self.open.insert(number, snapshot);
        group.offer_snapshot(number);
        true
    }

    /// Closes idle views. Returns their groups, which must withdraw their snapshots.
    pub(crate) fn close_idle(&mut self, now: Now) -> Vec<GroupId> {
        let idle = |_: &u64, snapshot: &mut OpenSnapshot| snapshot.is_idle(now);
        let closed = self.open.extract_if(.., idle);
        closed.map(|(_, snapshot)| snapshot.group).collect()
    }

    /// Handles a snapshot message: a follower's page request, or a leader's response to one.
    /// Returns whether the group needs a turn.
    ///
    /// `group` is `None` if the group `id` is not on this core.
    pub(crate) fn take(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        mut group: Option<&mut Group>,
        from: NodeId,
        id: GroupId,
        body: RaftSnapshot,
    ) -> bool {
        match body {
            RaftSnapshot::Fetch { snapshot, after } => {
                let page = self.page(node.now, id, snapshot, after);
                let answer = page.unwrap_or_else(|error| {
                    desk.out.unreadable(&error);
                    if let Some(group) = &mut group {
                        group.note_failed_read(&error);
                    }
                    RaftSnapshot::Lost { snapshot }
                });
                let mut needs_turn = false;
                if let RaftSnapshot::Lost { .. } = &answer
                    && let Some(group) = group
                    && let Some(replica) = group.member_of(from)
                {
                    group.snapshot_failed(replica);
                    self.note(group);
                    needs_turn = true;
                }
                let message = PeerMessage::RaftSnapshot {
                    group: id,
                    body: answer,
                };
                desk.out.messages.push((from, message));
                needs_turn
            }
            RaftSnapshot::Page { .. } | RaftSnapshot::Lost { .. } => {
                let Some(group) = group else {
                    return false;
                };
                desk.out
                    .messages
                    .extend(group.download.take_page(id, body, node.now));
                true
            }
        }
    }

    fn page(
        &mut self,
        now: Now,
        id: GroupId,
        number: u64,
        after: Bytes,
    ) -> Result<RaftSnapshot, Error> {
        let open = self.open.get_mut(&number);
        let Some(snapshot) = open.filter(|snapshot| snapshot.group == id) else {
            return Ok(RaftSnapshot::Lost { snapshot: number });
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
        snapshot.told |= done;
        Ok(RaftSnapshot::Page {
            snapshot: number,
            after,
            records,
            done,
        })
    }
}
