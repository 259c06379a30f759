//! Takes cuts in the home zone.
//!
//! The leader of a keyspace's first shard opens a view of all shards at every interval. It offers
//! the newest cut to the coordinators of the mirror zones, which poll for it.
//!
//! All of this state is in memory. If the leader crashes, its cuts are lost and the next leader
//! takes new ones. A zone that was receiving a lost cut starts again from its last complete
//! generation.
//!
//! Invariant: cut timestamps increase, even across a leader change. A new cut never gets a
//! timestamp that a zone already serves.

use std::collections::{BTreeMap, VecDeque};

use meridian_causal::ZoneId;

use super::Mirrors;
use super::nodes::{Nodes, nodes_of};
use crate::api::inner::InnerResponse;
use crate::api::mirror::{Cut, MirrorStatus, MirrorWant, ZoneMirror, ZoneReport};
use crate::api::request::{Request, Response};
use crate::api::transaction::OpenView;
use crate::catalog::mirrors::mirror_zones;
use crate::desk::pending::{MirrorAsk, Own, What};
use crate::desk::{Desk, Question, Routed, To};
use crate::error::Error;
use crate::ids::{KeyspaceId, RequestId, ShardId};
use crate::limits::{CUT_IDLE_MS, CUTS_OPEN_MAX, MIRROR_ASKED_MAX, MIRROR_LISTENS_MS};
use crate::node::Node;
use crate::time::{MS, Now};

/// Timeout for opening a cut, in milliseconds. It covers every attempt to open the view, plus a
/// margin.
const OPEN_MS_MAX: u64 = 5_000;

/// Delay before retrying a cut that failed to open, in milliseconds.
const RETRY_MS: u64 = 100;

/// How long a cut stays open after it was taken although a newer one exists, in milliseconds. A
/// zone that was offered the cut may not yet have reported that it is receiving it.
const GRACE_MS: u64 = 500;

/// The open cuts of one keyspace, the last report from each mirror zone, and the requests that wait
/// for a new cut.
#[derive(Default)]
pub(super) struct Cuts {
    due_ns: u64,
    opening: bool,
    open: VecDeque<OpenCut>,
    zones: BTreeMap<ZoneId, Heard>,
    pub(super) asked: Vec<Asked>,
    pub(super) nodes: Nodes,
    last_ms: u64,
}

struct OpenCut {
    cut: Cut,
    view: OpenView,
    began: Now,
    used_ns: u64,
}

struct Heard {
    report: ZoneReport,
    at_ns: u64,
}

/// A request (`kv mirror now`) that waits until every node of the mirror zones serves a cut that
/// began after the request arrived.
pub(super) struct Asked {
    ticket: RequestId,
    at_ns: u64,
    /// The timestamp of the awaited cut, once it has been taken.
    cut_ms: Option<u64>,
}

impl Cuts {
    fn listened_to(&self, now: Now) -> bool {
        let recent = |heard: &Heard| now.mono_ns <= heard.at_ns + MIRROR_LISTENS_MS * MS;
        self.zones.values().any(recent)
    }

    fn wanted(&self, now: Now) -> bool {
        let due = now.mono_ns >= self.due_ns;
        let asked = self.asked.iter().any(|asked| asked.cut_ms.is_none());
        let retry = self.due_ns.saturating_sub(now.mono_ns) <= RETRY_MS * MS;
        !self.opening && self.listened_to(now) && (due || (asked && !retry))
    }

    /// Returns the timestamp of the newest cut that a request waits for and that the coordinators
    /// of all `zones` already serve. Only the other nodes of those zones remain to be checked.
    pub(super) fn awaited_ms(&self, zones: &[ZoneId]) -> Option<u64> {
        let taken = self.asked.iter().filter_map(|asked| asked.cut_ms);
        taken
            .filter(|cut_ms| self.shown_by_all(zones, *cut_ms))
            .max()
    }

    fn shown_by_all(&self, zones: &[ZoneId], cut_ms: u64) -> bool {
        let shows = |zone: &ZoneId| {
            let heard = self.zones.get(zone);
            heard.is_some_and(|heard| heard.report.cut_ms >= cut_ms)
        };
        zones.iter().all(shows)
    }

    /// Removes the cuts that are no longer needed and returns their views. A cut is not needed if
    /// no zone is known to be receiving it, and it is either served by all `zones` or has been
    /// unused for too long. A superseded cut has a shorter timeout.
    fn take_idle(&mut self, now: Now, zones: &[ZoneId]) -> Vec<OpenView> {
        let newest = self.open.back().map_or(0, |open| open.cut.time_ms);
        let mut idle = Vec::new();
        for open in std::mem::take(&mut self.open) {
            let superseded = open.cut.time_ms < newest;
            let timeout_ms = if superseded { GRACE_MS } else { CUT_IDLE_MS };
            let unused = now.mono_ns > open.used_ns + timeout_ms * MS;
            let shown = self.shown_by_all(zones, open.cut.time_ms);
            // A zone that serves the cut may still need it for the nodes to which its mirror is
            // moving.
            if (shown || unused) && !self.received(now, open.cut.view) {
                idle.push(open.view);
            } else {
                self.open.push_back(open);
            }
        }
        idle
    }

    /// Returns whether any zone has recently reported that it is receiving the cut with this view
    /// id.
    fn received(&self, now: Now, view: u64) -> bool {
        let receives = |heard: &Heard| {
            let recent = now.mono_ns <= heard.at_ns + CUT_IDLE_MS * MS;
            recent && heard.report.receiving == Some(view)
        };
        self.zones.values().any(receives)
    }

    fn take_lost(&mut self, view: u64) -> Option<OpenView> {
        let place = self.open.iter().position(|open| open.cut.view == view)?;
        self.open.remove(place).map(|open| open.view)
    }
}

impl Mirrors {
    /// Returns whether the mirror in `zone` is known to serve a generation of `keyspace`.
    pub(crate) fn is_shown_in(&self, keyspace: KeyspaceId, zone: ZoneId) -> bool {
        let cuts = self.cuts.get(&keyspace);
        let heard = cuts.and_then(|cuts| cuts.zones.get(&zone));
        heard.is_some_and(|heard| heard.report.generation > 0)
    }

    /// Closes idle cuts and opens a new one if it is due, for a keyspace whose first shard this
    /// core leads. Returns the calls to send.
    pub(super) fn tend_cuts(&mut self, node: &Node, keyspace: KeyspaceId) -> Vec<Question> {
        let zones = mirror_zones(&node.catalog, keyspace);
        let cuts = self.cuts.entry(keyspace).or_default();
        let idle = cuts.take_idle(node.now, &zones);
        let mut questions: Vec<Question> = idle.iter().flat_map(OpenView::closing).collect();
        if cuts.wanted(node.now) && cuts.open.len() < CUTS_OPEN_MAX {
            cuts.opening = true;
            let ask = MirrorAsk::Opened { began: node.now };
            let own = (
                Own::Mirror { keyspace, ask },
                node.now.after_ms(OPEN_MS_MAX),
            );
            let to = To::Node(node.config.node);
            questions.push(Question::new(to, Request::ViewOpen { keyspace }, own));
        }
        questions.extend(self.ask_nodes(node, keyspace, &zones));
        questions
    }

    /// Handles the result of opening the view for a cut. If the cut is no longer needed, returns
    /// the calls that close its view.
    pub(super) fn cut_opened(
        &mut self,
        node: &Node,
        keyspace: KeyspaceId,
        began: Now,
        result: Result<Response, Error>,
    ) -> Vec<Question> {
        let Some(cuts) = self.cuts.get_mut(&keyspace) else {
            return match result {
                Ok(Response::ViewOpened(view)) => view.closing().collect(),
                Ok(_) | Err(_) => Vec::new(),
            };
        };
        cuts.opening = false;
        let Ok(Response::ViewOpened(view)) = result else {
            cuts.due_ns = node.now.after_ms(RETRY_MS);
            return Vec::new();
        };
        let shown = cuts.zones.values().map(|heard| heard.report.cut_ms).max();
        let before = cuts.last_ms.max(shown.unwrap_or(0));
        let time_ms = began.wall_ms.max(before.saturating_add(1));
        cuts.last_ms = time_ms;
        cuts.due_ns = began.after_ms(node.mirror_interval(keyspace));
        for asked in &mut cuts.asked {
            if asked.at_ns <= began.mono_ns {
                asked.cut_ms.get_or_insert(time_ms);
            }
        }
        cuts.open.push_back(OpenCut {
            cut: Cut {
                view: view.id,
                time_ms,
                pins: view.pins.clone(),
            },
            view,
            began,
            used_ns: node.now.mono_ns,
        });
        Vec::new()
    }

    /// Drops the cuts of `keyspace` because this core is no longer the leader, and fails the
    /// waiting requests. Returns the calls that close the views.
    pub(super) fn abandon_cuts(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        keyspace: KeyspaceId,
    ) -> Vec<Question> {
        let Some(cuts) = self.cuts.remove(&keyspace) else {
            return Vec::new();
        };
        let group = node.own_group(keyspace, ShardId(0));
        let leader = group.and_then(|group| desk.leader_elsewhere(node, group));
        for asked in cuts.asked {
            if let Some(waiter) = desk.waiting.take(asked.ticket) {
                desk.answer(waiter.origin, Err(Error::NotLeader { leader }));
            }
        }
        let open = cuts.open.iter();
        open.flat_map(|open| open.view.closing()).collect()
    }

    /// Records the report of a mirror zone's coordinator, and offers it the newest cut. If the zone
    /// reports a cut as lost, returns the calls that close its view.
    pub(crate) fn hear_zone(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        routed: &Routed,
        zone: ZoneId,
        report: ZoneReport,
    ) -> Vec<Question> {
        let now = node.now;
        let keyspace = routed.group.keyspace;
        let zones = mirror_zones(&node.catalog, keyspace);
        let cuts = self.cuts.get_mut(&keyspace);
        let Some(cuts) = cuts.filter(|_| zones.contains(&zone)) else {
            // This core is the leader but has not started taking cuts yet.
            let offer = None;
            desk.answer(routed.origin, Ok(InnerResponse::MirrorCut { offer }.into()));
            return Vec::new();
        };
        let lost = report.lost.and_then(|view| cuts.take_lost(view));
        if lost.is_some() {
            cuts.due_ns = cuts.due_ns.min(now.mono_ns);
        }
        for open in &mut cuts.open {
            if report.receiving == Some(open.cut.view) {
                open.used_ns = now.mono_ns;
            }
        }
        let shown_ms = report.cut_ms;
        let at_ns = now.mono_ns;
        cuts.zones.insert(zone, Heard { report, at_ns });
        if cuts.open.is_empty() && shown_ms < cuts.last_ms {
            // The zone missed the last cut, so take another one now.
            cuts.due_ns = cuts.due_ns.min(now.mono_ns);
        }
        let newest = cuts.open.back();
        let offer = newest
            .filter(|open| open.cut.time_ms > shown_ms)
            .map(|open| {
                let age_ns = now.mono_ns.saturating_sub(open.began.mono_ns);
                (open.cut.clone(), age_ns.div_ceil(MS))
            });
        let answer = InnerResponse::MirrorCut { offer };
        desk.answer(routed.origin, Ok(answer.into()));
        self.answer_asked(node, desk, keyspace, &zones);
        lost.iter().flat_map(OpenView::closing).collect()
    }

    pub(super) fn answer_asked(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        keyspace: KeyspaceId,
        zones: &[ZoneId],
    ) {
        let nodes = nodes_of(&node.catalog, zones);
        let Some(cuts) = self.cuts.get_mut(&keyspace) else {
            return;
        };
        let is_done = |asked: &Asked| {
            let cut_ms = asked.cut_ms;
            cut_ms.is_some_and(|cut_ms| cuts.nodes.all_show(&nodes, cut_ms))
        };
        let asked = std::mem::take(&mut cuts.asked).into_iter();
        let (done, mut open): (Vec<Asked>, Vec<Asked>) = asked.partition(is_done);
        open.retain(|asked| desk.waiting.get(asked.ticket).is_some());
        cuts.asked = open;
        for asked in done {
            if let Some(waiter) = desk.waiting.take(asked.ticket) {
                let status = Box::new(self.status(node, keyspace));
                desk.answer(waiter.origin, Ok(Response::Mirror(status)));
            }
        }
    }

    /// Handles a request for the mirror status or for an immediate cut, on the core that takes the
    /// keyspace's cuts.
    pub(crate) fn asked(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        routed: &Routed,
        want: MirrorWant,
    ) {
        let keyspace = routed.group.keyspace;
        if mirror_zones(&node.catalog, keyspace).is_empty() {
            desk.answer(routed.origin, Err(not_mirrored()));
            return;
        }
        match want {
            MirrorWant::Now => self.take_now(node, desk, routed),
            MirrorWant::Shown | MirrorWant::Status => {
                let status = Box::new(self.status(node, keyspace));
                desk.answer(routed.origin, Ok(Response::Mirror(status)));
            }
        }
    }

    /// Requests an immediate cut. The response is sent once every node of the mirror zones serves
    /// that cut.
    fn take_now(&mut self, node: &Node, desk: &mut Desk, routed: &Routed) {
        let keyspace = routed.group.keyspace;
        let asked = self.cuts.get(&keyspace).map_or(0, |cuts| cuts.asked.len());
        if asked >= MIRROR_ASKED_MAX {
            let what =
                "the queue of requests waiting for a new snapshot to reach the mirrors".to_owned();
            desk.answer(routed.origin, Err(Error::Overloaded { what }));
            return;
        }
        if let Some(ticket) = desk.ticket(routed, What::Mirrored) {
            let cuts = self.cuts.entry(keyspace).or_default();
            cuts.asked.push(Asked {
                ticket,
                at_ns: node.now.mono_ns,
                cut_ms: None,
            });
        }
    }

    fn status(&self, node: &Node, keyspace: KeyspaceId) -> MirrorStatus {
        let now = node.now;
        let policy = node.catalog.keyspaces.get(&keyspace);
        let policy = policy.map(|found| &found.policy);
        let cuts = self.cuts.get(&keyspace);
        let zones = mirror_zones(&node.catalog, keyspace).into_iter();
        MirrorStatus {
            home: policy.and_then(|policy| policy.home).unwrap_or_default(),
            interval_ms: node.mirror_interval(keyspace),
            zones: zones
                .map(|zone| {
                    let heard = cuts.and_then(|cuts| cuts.zones.get(&zone));
                    let report = heard.map(|heard| &heard.report);
                    let shown = report.filter(|report| report.generation > 0);
                    ZoneMirror {
                        zone,
                        report: report.cloned().unwrap_or_default(),
                        age_ms: shown.map(|report| now.wall_ms.saturating_sub(report.cut_ms)),
                        heard_ms: heard.map(|heard| now.mono_ns.saturating_sub(heard.at_ns) / MS),
                    }
                })
                .collect(),
        }
    }
}

fn not_mirrored() -> Error {
    Error::InvalidArgument {
        message: "the keyspace has no mirrors: it is not in snapshot mode, or it has only one zone"
            .into(),
    }
}
