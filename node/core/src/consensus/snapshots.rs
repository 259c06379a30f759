//! Views that leaders of this core hold open for followers that take a Raft snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_storage::View;
use rand::Rng;
use rand::rngs::StdRng;

use crate::api::message::{PeerMessage, RaftSnapshot};
use crate::api::output::Notice;
use crate::consensus::Group;
use crate::consensus::groups::Groups;
use crate::core::Core;
use crate::desk::Lent;
use crate::error::Error;
use crate::ids::{GroupId, NodeId};
use crate::limits::{SNAPSHOT_PAGE_BYTES_MAX, VIEW_IDLE_MS_MAX, VIEW_TOLD_MS_MAX, VIEWS_MAX};
use crate::node::Node;
use crate::store::keys;
use crate::time::Now;

/// The open views, by number.
#[derive(Default)]
pub(crate) struct Snapshots {
    open: BTreeMap<u64, OpenSnapshot>,
    /// Groups whose Raft may have asked for one.
    wanted: BTreeSet<GroupId>,
}

struct OpenSnapshot {
    group: GroupId,
    view: Box<dyn View>,
    used_at: Now,
    /// Its last page was given.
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

    /// Raft was called in a group.
    pub(crate) fn note(&mut self, group: &Group) {
        if group.wants_snapshot() {
            self.wanted.insert(group.id);
        }
    }
}

impl Snapshots {
    /// Opens views for the groups whose Raft asked for a snapshot. Called before a turn applies anything, so that the
    /// view is the state at the applied index.
    pub(crate) fn open_wanted(&mut self, node: &Node, rng: &mut StdRng, groups: &mut Groups) {
        let wants = |id: &GroupId| groups.get(id).is_some_and(Group::wants_snapshot);
        self.wanted.retain(wants);
        for id in self.wanted.clone() {
            if self.open.len() >= VIEWS_MAX {
                return;
            }
            let Some(view) = node.reported(node.engine.view().map_err(Error::from)) else {
                return;
            };
            let number: u64 = rng.random();
            self.open.retain(|_, snapshot| snapshot.group != id);
            let snapshot = OpenSnapshot {
                group: id,
                view,
                used_at: node.now,
                told: false,
            };
            self.open.insert(number, snapshot);
            if let Some(group) = groups.get_mut(&id) {
                group.offer_snapshot(number);
            }
        }
    }

    pub(crate) fn close_idle(&mut self, now: Now, groups: &mut Groups) {
        let idle = |_: &u64, snapshot: &mut OpenSnapshot| snapshot.is_idle(now);
        let closed: Vec<_> = self.open.extract_if(.., idle).collect();
        for (_, OpenSnapshot { group: id, .. }) in closed {
            if let Some(group) = groups.all.get_mut(&id) {
                group.withdraw_snapshot();
                self.note(group);
                groups.active.insert(id);
            }
        }
    }

    /// Something about a snapshot has come: of whom a group here takes it, or to whom it gives it.
    pub(crate) fn take(
        &mut self,
        (node, desk): Lent<'_>,
        groups: &mut Groups,
        ((from, id), body): ((NodeId, GroupId), RaftSnapshot),
    ) {
        match body {
            RaftSnapshot::Fetch { snapshot, after } => {
                let page = self.page(node.now, (id, snapshot), after);
                let answer = page.unwrap_or_else(|error| {
                    desk.out.unreadable(&error);
                    groups.at(id, |group| group.note_failed_read(&error));
                    RaftSnapshot::Lost { snapshot }
                });
                if let RaftSnapshot::Lost { .. } = &answer
                    && let Some(group) = groups.all.get_mut(&id)
                    && let Some(replica) = group.member_of(from)
                {
                    group.snapshot_failed(replica);
                    self.note(group);
                    groups.active.insert(id);
                }
                let message = PeerMessage::RaftSnapshot {
                    group: id,
                    body: answer,
                };
                desk.out.messages.push((from, message));
            }
            RaftSnapshot::Page { .. } | RaftSnapshot::Lost { .. } => {
                if let Some(group) = groups.all.get_mut(&id) {
                    desk.out.messages.extend(group.take_page(body, node.now));
                    groups.active.insert(id);
                }
            }
        }
    }

    fn page(
        &mut self,
        now: Now,
        (id, number): (GroupId, u64),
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

impl Core {
    /// After a write: a group whose snapshot is complete goes on from it.
    pub(crate) fn finish_snapshot(&mut self, id: GroupId) {
        if !self.groups.get(&id).is_some_and(Group::installed) {
            return;
        }
        match self.node.load_machine(id) {
            Ok(machine) => {
                if let Some(group) = self.groups.get_mut(&id) {
                    let index = group.finish_install(machine);
                    self.views.drop_of(id);
                    self.desk
                        .out
                        .notices
                        .push(Notice::SnapshotInstalled { group: id, index });
                }
            }
            Err(error) => {
                self.desk.out.unreadable(&error);
                self.poison();
            }
        }
        if id == GroupId::CONTROL
            && let Err(error) = self.read_catalog()
        {
            self.desk.out.unreadable(&error);
        }
    }
}
