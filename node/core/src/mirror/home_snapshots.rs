//! Takes cuts in the home zone: the consistent snapshots of all shards of a keyspace that the
//! mirror zones copy.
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
use super::cut_propagation::{ServedCutTracker, nodes_in_zones};
use crate::api::internal_requests::InternalResponse;
use crate::api::mirror::{Cut, MirrorRequest, MirrorStatus, MirrorZoneReport, ZoneMirrorStatus};
use crate::api::request::{LocalRequest, Request, Response};
use crate::api::transaction::ViewHandle;
use crate::catalog::mirror_placement::mirror_zones;
use crate::error::Error;
use crate::ids::{KeyspaceId, RequestId, ShardId};
use crate::limits::{
    CUT_IDLE_MS, CUT_RESUME_BYTES_MIN, CUT_RESUME_MS, CUTS_OPEN_MAX, MIRROR_CONTACT_TIMEOUT_MS,
    MIRROR_WAITERS_MAX,
};
use crate::node_context::NodeContext;
use crate::time::{MS, Now};
use crate::tracker::wait_reason::{InternalWait, MirrorCall, WaitReason};
use crate::tracker::{CallTarget, InternalCall, RequestTracker, RoutedRequest};

/// Timeout for taking a cut of a keyspace, in milliseconds. It covers every attempt to open the
/// read-only view that holds the cut, plus a margin.
const OPEN_TIMEOUT_MS: u64 = 5_000;

/// Delay before retrying after a cut could not be taken, in milliseconds.
const RETRY_MS: u64 = 100;

/// How long a cut stays open after it was taken although a newer one exists, in milliseconds. A
/// zone that was offered the cut may not yet have reported that it is receiving it.
const SUPERSEDED_GRACE_MS: u64 = 500;

/// The home zone's mirroring state for one keyspace: its open cuts, the last report from each
/// mirror zone, and the requests that wait for a new cut.
#[derive(Default)]
pub(super) struct KeyspaceCuts {
    due_ns: u64,
    is_opening: bool,
    open: VecDeque<OpenCut>,
    zone_reports: BTreeMap<ZoneId, ReceivedZoneReport>,
    pub(super) waiters: Vec<CutWaiter>,
    pub(super) node_progress: ServedCutTracker,
    last_cut_ms: u64,
}

struct OpenCut {
    cut: Cut,
    view: ViewHandle,
    began: Now,
    last_used_ns: u64,
}

struct ReceivedZoneReport {
    report: MirrorZoneReport,
    at_ns: u64,
}

/// A request (`kv mirror now`) that waits until every node of the mirror zones serves a cut that
/// began after the request arrived.
pub(super) struct CutWaiter {
    ticket: RequestId,
    at_ns: u64,
    /// The timestamp of the cut that the request waits for, once it has been taken.
    cut_ms: Option<u64>,
}

impl KeyspaceCuts {
    fn has_active_mirror(&self, now: Now) -> bool {
        let recent = |latest: &ReceivedZoneReport| {
            now.mono_ns <= latest.at_ns + MIRROR_CONTACT_TIMEOUT_MS * MS
        };
        self.zone_reports.values().any(recent)
    }

    fn is_cut_due(&self, now: Now) -> bool {
        let due = now.mono_ns >= self.due_ns;
        let requested = self
            .waiters
            .iter()
            .any(|requested| requested.cut_ms.is_none());
        let due_soon = self.due_ns.saturating_sub(now.mono_ns) <= RETRY_MS * MS;
        !self.is_opening && self.has_active_mirror(now) && (due || (requested && !due_soon))
    }

    /// Returns the timestamp of the newest cut that a `kv mirror now` request waits for and that
    /// the coordinators of all `zones` already serve. Only the other nodes of those zones remain to
    /// be checked.
    pub(super) fn awaited_cut_ms(&self, zones: &[ZoneId]) -> Option<u64> {
        let taken = self.waiters.iter().filter_map(|waiter| waiter.cut_ms);
        taken
            .filter(|cut_ms| self.is_served_by_all(zones, *cut_ms))
            .max()
    }

    fn is_served_by_all(&self, zones: &[ZoneId], cut_ms: u64) -> bool {
        let serves = |zone: &ZoneId| {
            let latest = self.zone_reports.get(zone);
            latest.is_some_and(|latest| latest.report.cut_ms >= cut_ms)
        };
        zones.iter().all(serves)
    }

    /// Removes the cuts that are no longer needed, and returns the views that hold them so that the
    /// caller can close them. A cut is not needed if no zone is known to be receiving it, and it is
    /// either served by all `zones` or has been unused for too long. A superseded cut has a shorter
    /// timeout.
    fn take_idle(&mut self, node: &NodeContext, zones: &[ZoneId]) -> Vec<ViewHandle> {
        let now = node.now;
        let newest = self.open.back().map_or(0, |open| open.cut.time_ms);
        let mut idle = Vec::new();
        for open in std::mem::take(&mut self.open) {
            let superseded = open.cut.time_ms < newest;
            let timeout_ms = if superseded {
                SUPERSEDED_GRACE_MS
            } else {
                CUT_IDLE_MS
            };
            let unused = now.mono_ns > open.last_used_ns + timeout_ms * MS;
            let served = self.is_served_by_all(zones, open.cut.time_ms);
            // A zone that serves the cut may still need it for the nodes to which its mirror is
            // moving.
            let is_awaited = self.is_being_received(now, open.cut.view)
                || (!served
                    && !node.is_short_of_space()
                    && self.is_interrupted(now, open.cut.view));
            if (served || unused) && !is_awaited {
                idle.push(open.view);
            } else {
                self.open.push_back(open);
            }
        }
        idle
    }

    /// Returns whether any zone has recently reported that it is receiving the cut with the id
    /// `view`.
    fn is_being_received(&self, now: Now, view: u64) -> bool {
        let receives = |latest: &ReceivedZoneReport| {
            let recent = now.mono_ns <= latest.at_ns + CUT_IDLE_MS * MS;
            recent && latest.report.receiving == Some(view)
        };
        self.zone_reports.values().any(receives)
    }

    /// Returns whether only zones that have lost contact need the cut `view`, to resume their copies.
    fn is_interrupted(&self, now: Now, view: u64) -> bool {
        let may_resume = |latest: &ReceivedZoneReport| {
            now.mono_ns <= latest.at_ns + CUT_RESUME_MS * MS
                && latest.report.receiving == Some(view)
                && latest.report.received_bytes >= CUT_RESUME_BYTES_MIN
        };
        self.zone_reports.values().any(may_resume) && !self.is_being_received(now, view)
    }

    /// Returns the number of open cuts, without those that are only kept for an interrupted copy.
    fn active_count(&self, now: Now) -> usize {
        let open = self.open.iter();
        open.filter(|open| !self.is_interrupted(now, open.cut.view))
            .count()
    }

    fn take_lost(&mut self, view: u64) -> Option<ViewHandle> {
        let index = self.open.iter().position(|open| open.cut.view == view)?;
        self.open.remove(index).map(|open| open.view)
    }
}

impl Mirrors {
    /// Returns whether the mirror in `zone` is known to serve a complete snapshot of `keyspace`.
    pub(crate) fn is_served_in(&self, keyspace: KeyspaceId, zone: ZoneId) -> bool {
        let cuts = self.cuts.get(&keyspace);
        let latest = cuts.and_then(|cuts| cuts.zone_reports.get(&zone));
        latest.is_some_and(|latest| latest.report.generation > 0)
    }

    /// Closes idle cuts and takes a new one if it is due, for a keyspace whose first shard this
    /// core leads. Returns the calls to send.
    pub(super) fn maintain_cuts(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
    ) -> Vec<InternalCall> {
        let zones = mirror_zones(&node.catalog, keyspace);
        let cuts = self.cuts.entry(keyspace).or_default();
        let idle = cuts.take_idle(node, &zones);
        let mut calls: Vec<InternalCall> = idle.iter().flat_map(ViewHandle::drop_calls).collect();
        if cuts.is_cut_due(node.now) && cuts.active_count(node.now) < CUTS_OPEN_MAX {
            cuts.is_opening = true;
            let call = MirrorCall::OpenView { started: node.now };
            let wait = (
                InternalWait::Mirror { keyspace, call },
                node.now.after_ms(OPEN_TIMEOUT_MS),
            );
            let to = CallTarget::Node(node.config.node);
            calls.push(InternalCall::new(
                to,
                Request::Local(LocalRequest::ViewOpen { keyspace }),
                wait,
            ));
        }
        calls.extend(self.poll_mirror_nodes(node, keyspace, &zones));
        calls
    }

    /// Handles the result of opening the read-only view that holds a new cut. If the cut is no
    /// longer needed, returns the calls that close the view.
    pub(super) fn on_cut_opened(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
        began: Now,
        result: Result<Response, Error>,
    ) -> Vec<InternalCall> {
        let Some(cuts) = self.cuts.get_mut(&keyspace) else {
            return match result {
                Ok(Response::ViewOpened(view)) => view.drop_calls().collect(),
                Ok(_) | Err(_) => Vec::new(),
            };
        };
        cuts.is_opening = false;
        let Ok(Response::ViewOpened(view)) = result else {
            cuts.due_ns = node.now.after_ms(RETRY_MS);
            return Vec::new();
        };
        let served_ms = cuts
            .zone_reports
            .values()
            .map(|latest| latest.report.cut_ms)
            .max();
        let previous_ms = cuts.last_cut_ms.max(served_ms.unwrap_or(0));
        let time_ms = began.wall_ms.max(previous_ms.saturating_add(1));
        cuts.last_cut_ms = time_ms;
        cuts.due_ns = began.after_ms(node.mirror_interval(keyspace));
        for waiter in &mut cuts.waiters {
            if waiter.at_ns <= began.mono_ns {
                waiter.cut_ms.get_or_insert(time_ms);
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
            last_used_ns: node.now.mono_ns,
        });
        Vec::new()
    }

    /// Drops the cuts of `keyspace` because this core is no longer the leader, and fails the
    /// waiting requests. Returns the calls that close the cuts' views.
    pub(super) fn abandon_cuts(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        keyspace: KeyspaceId,
    ) -> Vec<InternalCall> {
        let Some(cuts) = self.cuts.remove(&keyspace) else {
            return Vec::new();
        };
        let group = node.serving_group(keyspace, ShardId(0));
        let leader = group.and_then(|group| tracker.remote_leader(node, group));
        for cut_waiter in cuts.waiters {
            if let Some(waiter) = tracker.waiters.take(cut_waiter.ticket) {
                tracker.respond(waiter.origin, Err(Error::NotLeader { leader }));
            }
        }
        let open = cuts.open.iter();
        open.flat_map(|open| open.view.drop_calls()).collect()
    }

    /// Handles a mirror zone's poll: records its progress report, and offers it the newest cut. If
    /// the zone reports that it can no longer read a cut, returns the calls that close that cut.
    pub(crate) fn handle_cut_request(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        routed: &RoutedRequest,
        zone: ZoneId,
        report: MirrorZoneReport,
    ) -> Vec<InternalCall> {
        let now = node.now;
        let keyspace = routed.group.keyspace;
        let zones = mirror_zones(&node.catalog, keyspace);
        let cuts = self.cuts.get_mut(&keyspace);
        let Some(cuts) = cuts.filter(|_| zones.contains(&zone)) else {
            // This core is the leader but has not started taking cuts yet.
            let offer = None;
            tracker.respond(
                routed.origin,
                Ok(InternalResponse::MirrorCut { offer }.into()),
            );
            return Vec::new();
        };
        let lost = report.lost.and_then(|view| cuts.take_lost(view));
        if lost.is_some() {
            cuts.due_ns = cuts.due_ns.min(now.mono_ns);
        }
        for open in &mut cuts.open {
            if report.receiving == Some(open.cut.view) {
                open.last_used_ns = now.mono_ns;
            }
        }
        let served_ms = report.cut_ms;
        let at_ns = now.mono_ns;
        cuts.zone_reports
            .insert(zone, ReceivedZoneReport { report, at_ns });
        if cuts.active_count(now) == 0 && served_ms < cuts.last_cut_ms {
            // The zone missed the last cut, so take another one now.
            cuts.due_ns = cuts.due_ns.min(now.mono_ns);
        }
        let newest = cuts.open.back();
        let offer = newest
            .filter(|open| open.cut.time_ms > served_ms)
            .map(|open| {
                let age_ns = now.mono_ns.saturating_sub(open.began.mono_ns);
                (open.cut.clone(), age_ns.div_ceil(MS))
            });
        let response = InternalResponse::MirrorCut { offer };
        tracker.respond(routed.origin, Ok(response.into()));
        self.respond_to_cut_waiters(node, tracker, keyspace, &zones);
        lost.iter().flat_map(ViewHandle::drop_calls).collect()
    }

    pub(super) fn respond_to_cut_waiters(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        keyspace: KeyspaceId,
        zones: &[ZoneId],
    ) {
        let mut nodes = nodes_in_zones(&node.catalog, zones);
        nodes.retain(|other| !node.is_down(*other));
        let Some(cuts) = self.cuts.get_mut(&keyspace) else {
            return;
        };
        let waiting = std::mem::take(&mut cuts.waiters).into_iter();
        let is_done = |waiting: &CutWaiter| {
            let cut_ms = waiting.cut_ms;
            cut_ms.is_some_and(|cut_ms| {
                cuts.is_served_by_all(zones, cut_ms) && cuts.node_progress.all_serve(&nodes, cut_ms)
            })
        };
        let (done, mut pending): (Vec<CutWaiter>, Vec<CutWaiter>) = waiting.partition(is_done);
        pending.retain(|waiting| tracker.waiters.get(waiting.ticket).is_some());
        cuts.waiters = pending;
        for waiting in done {
            if let Some(waiter) = tracker.waiters.take(waiting.ticket) {
                let status = Box::new(self.status(node, keyspace));
                tracker.respond(waiter.origin, Ok(Response::Mirror(status)));
            }
        }
    }

    /// Handles a request for the mirror status or for an immediate cut, on the core that takes the
    /// keyspace's cuts.
    pub(crate) fn handle_mirror_request(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        routed: &RoutedRequest,
        request: MirrorRequest,
    ) {
        let keyspace = routed.group.keyspace;
        if mirror_zones(&node.catalog, keyspace).is_empty() {
            tracker.respond(routed.origin, Err(not_mirrored_error()));
            return;
        }
        match request {
            MirrorRequest::CutNow => self.request_immediate_cut(node, tracker, routed),
            MirrorRequest::CurrentGeneration
            | MirrorRequest::CurrentGenerationWithin { .. }
            | MirrorRequest::Status => {
                let status = Box::new(self.status(node, keyspace));
                tracker.respond(routed.origin, Ok(Response::Mirror(status)));
            }
        }
    }

    /// Requests that a cut be taken immediately. The response is sent once every node of the mirror
    /// zones serves that cut.
    fn request_immediate_cut(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        routed: &RoutedRequest,
    ) {
        let keyspace = routed.group.keyspace;
        let waiter_count = self
            .cuts
            .get(&keyspace)
            .map_or(0, |cuts| cuts.waiters.len());
        if waiter_count >= MIRROR_WAITERS_MAX {
            let what =
                "the queue of requests waiting for a new snapshot to reach the mirrors".to_owned();
            tracker.respond(routed.origin, Err(Error::Overloaded { what }));
            return;
        }
        if let Some(ticket) = tracker.register_request(routed, WaitReason::MirrorCut) {
            let cuts = self.cuts.entry(keyspace).or_default();
            cuts.waiters.push(CutWaiter {
                ticket,
                at_ns: node.now.mono_ns,
                cut_ms: None,
            });
        }
    }

    fn status(&self, node: &NodeContext, keyspace: KeyspaceId) -> MirrorStatus {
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
                    let latest = cuts.and_then(|cuts| cuts.zone_reports.get(&zone));
                    let report = latest.map(|latest| &latest.report);
                    let served = report.filter(|report| report.generation > 0);
                    ZoneMirrorStatus {
                        zone,
                        report: report.cloned().unwrap_or_default(),
                        age_ms: served.map(|report| now.wall_ms.saturating_sub(report.cut_ms)),
                        since_contact_ms: latest
                            .map(|latest| now.mono_ns.saturating_sub(latest.at_ns) / MS),
                    }
                })
                .collect(),
        }
    }
}

fn not_mirrored_error() -> Error {
    Error::InvalidArgument {
        message: "the keyspace has no mirrors: it is not in snapshot mode, or it has only one zone"
            .into(),
    }
}
