//! The read level `zones(n)`, which queries all zones of the keyspace concurrently and combines the
//! first n responses.
//!
//! * `async`: each zone returns its latest state, using a read index at its leader. The responses
//!   are merged with a CRDT join, so a version that any of those zones knows to be superseded does
//!   not reappear. A map's TTL has versions of its own, which a response lacks. If the zones
//!   disagree on the TTL or on the map's existence, a second round therefore reads and joins the record that stores it.
//! * `sync` and `snapshot`: all zones follow one log. Each zone returns the state that it has
//!   (`zone_key_state`), except that the home zone of a `snapshot` keyspace uses a read index. The
//!   response from the latest point in the log is returned. A version that only an earlier response
//!   contains has been superseded or dropped.
//!
//! In both cases, the result lists the zones that have each sibling. In `async` and `sync`
//! keyspaces, if a key was written at level `zones(w)` and w + r exceeds the number of zones, a
//! read of r zones returns that write or one that superseded it.

use std::collections::BTreeMap;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{Subkey, SubkeyKind, ZoneId};

use super::zone_responses::{
    ZoneResponses, annotate, combine_responses, combined_vector, extract_key_state, join_expiries,
    join_responses,
};
use crate::api::internal_requests::InternalRequest;
use crate::api::read_levels::{ShardSession, ZoneKeyState};
use crate::api::request::{Query, Read, ReadLevel, ReadResult, Response};
use crate::api::request_origin::RequestOrigin;
use crate::catalog::mirror_placement::{mirror_replicas, mirror_zones};
use crate::catalog::replication_policy::Mode;
use crate::catalog::{Policy, replication_peers};
use crate::error::Error;
use crate::ids::GroupId;
use crate::limits::ZONE_READS_MAX;
use crate::node_context::NodeContext;
use crate::tracker::leader_cache::implies_not_leader;
use crate::tracker::wait_reason::{InternalWait, ZoneReadCall, ZoneReadTarget};
use crate::tracker::{CallTarget, InternalCall, RequestTracker, RoutedRequest};

/// Maximum number of requests to one zone for one read within a tick. A request is repeated
/// immediately if it reaches a node that names another leader.
const ATTEMPTS_MAX: u32 = 3;

/// The `zones(n)` reads that are in progress on this core.
#[derive(Default)]
pub(crate) struct MultiZoneReads {
    reads: BTreeMap<u64, MultiZoneRead>,
    next_id: u64,
}

struct MultiZoneRead {
    origin: RequestOrigin,
    /// The group to which the read was routed.
    group: GroupId,
    deadline_ns: u64,
    read: Read,
    key: Bytes,
    required: usize,
    /// Whether all zones follow one log, as in `sync` and `snapshot` keyspaces.
    single_log: bool,
    /// The number of calls that may still return a response.
    outstanding: usize,
    /// Those of the outstanding calls that found no leader, and are repeated at the next tick.
    leaderless: Vec<ZoneReadCall>,
    /// Whether a call to the leader in this node's zone is outstanding.
    awaits_own_leader: bool,
    responses: ZoneResponses,
    /// In the second round, the responses of the first, which disagree on a map.
    map_responses: Option<ZoneResponses>,
}

/// The zones to query for one read, each with the target of its request, and the key to read.
struct MultiZoneReadPlan {
    targets: Vec<(ZoneId, ZoneReadTarget)>,
    /// Whether all zones follow one log, as in `sync` and `snapshot` keyspaces.
    single_log: bool,
    key: Bytes,
}

impl MultiZoneRead {
    /// Returns whether enough zones have responded, and their responses cover every write that the
    /// read's session has seen.
    fn is_satisfied(&self) -> bool {
        let session = self.read.session.as_deref();
        let covers_session = session.is_none_or(|session| {
            session.after.is_empty()
                || combined_vector(&self.responses, self.single_log).includes(&session.after)
        });
        self.responses.len() >= self.required && covers_session
    }

    /// Returns whether the responses are of the first round, and disagree on the existence or the TTL of a map.
    fn needs_expiry_round(&self) -> bool {
        let expiry = |state: &ZoneKeyState| state.set.map().map(|_| state.set.map_expires_at_ms());
        let expiries = || self.responses.values().map(expiry);
        !self.single_log && self.map_responses.is_none() && expiries().min() != expiries().max()
    }

    fn build_call(&self, call: ZoneReadCall) -> InternalCall {
        let (to, request) = match call.target {
            ZoneReadTarget::Leader(group) => {
                let read = Read {
                    level: ReadLevel::Linearizable,
                    session: Some(Box::<ShardSession>::default()),
                    ..self.read.clone()
                };
                let request = InternalRequest::Read {
                    shard: group.shard,
                    read: Box::new(read),
                };
                (CallTarget::Leader(group), request)
            }
            ZoneReadTarget::Holder(node, shard) => {
                let request = InternalRequest::ZoneKeyState {
                    keyspace: self.read.keyspace,
                    shard,
                    key: self.key.clone(),
                };
                (CallTarget::Node(node), request)
            }
        };
        InternalCall::new(
            to,
            request,
            (InternalWait::ZoneRead(call), self.deadline_ns),
        )
    }
}

impl MultiZoneReads {
    /// Cancels the reads that were routed to `group`, which is being removed from this core.
    /// Returns their requesters so that the caller can respond.
    pub(crate) fn cancel_for_group(&mut self, group: GroupId) -> Vec<RequestOrigin> {
        let cancelled = self
            .reads
            .extract_if(.., |_, pending| pending.group == group);
        cancelled.map(|(_, pending)| pending.origin).collect()
    }

    /// Cancels all reads because the core has stopped serving requests. Returns their requesters so
    /// that the caller can respond.
    pub(crate) fn cancel_all(&mut self) -> impl Iterator<Item = RequestOrigin> {
        let cancelled = std::mem::take(&mut self.reads);
        cancelled.into_values().map(|pending| pending.origin)
    }
}

impl MultiZoneReads {
    /// Starts a read of `count` zones. Returns one call for each target.
    pub(super) fn begin(
        &mut self,
        node: &NodeContext,
        routed: &RoutedRequest,
        read: Read,
        count: u16,
    ) -> Result<Vec<InternalCall>, Error> {
        let MultiZoneReadPlan {
            targets,
            single_log,
            key,
        } = node.plan_zone_read(routed.group, &read, count)?;
        if self.reads.len() >= ZONE_READS_MAX {
            let what = "the table of pending multi-zone reads".to_owned();
            return Err(Error::Overloaded { what });
        }
        let pending = MultiZoneRead {
            origin: routed.origin,
            group: routed.group,
            deadline_ns: NodeContext::respond_by_ns(node.now, routed.deadline_ns),
            read,
            key,
            required: usize::from(count),
            single_log,
            outstanding: 0,
            leaderless: Vec::new(),
            awaits_own_leader: false,
            responses: ZoneResponses::new(),
            map_responses: None,
        };
        Ok(self.start_round(node, pending, targets))
    }

    /// Registers a read under a new id, so that late responses of an earlier round are ignored.
    fn start_round(
        &mut self,
        node: &NodeContext,
        mut pending: MultiZoneRead,
        targets: Vec<(ZoneId, ZoneReadTarget)>,
    ) -> Vec<InternalCall> {
        self.next_id = self.next_id.saturating_add(1);
        pending.outstanding = targets.len();
        pending.leaderless.clear();
        pending.awaits_own_leader = targets.iter().any(|(zone, target)| {
            *zone == node.zone() && matches!(target, ZoneReadTarget::Leader(_))
        });
        let calls = targets.into_iter().map(|(zone, targets)| {
            pending.build_call(ZoneReadCall {
                id: self.next_id,
                zone,
                target: targets,
                attempts: 1,
            })
        });
        let calls = calls.collect();
        self.reads.insert(self.next_id, pending);
        calls
    }

    /// Starts the second round of a read, which requests the record of its map's TTL from all zones.
    fn start_expiry_round(
        &mut self,
        node: &NodeContext,
        mut pending: MultiZoneRead,
    ) -> Vec<InternalCall> {
        let expiry = Subkey {
            key: &pending.key,
            kind: SubkeyKind::Expiry,
        };
        pending.read.query = Query::Get { key: expiry.name() };
        pending.map_responses = Some(std::mem::take(&mut pending.responses));
        let targets = node.async_zone_targets(pending.group);
        self.start_round(node, pending, targets)
    }

    /// Handles one zone's response or failure, and completes the read if possible. Returns further
    /// calls: a retry if the request reached a node that is not the leader, or the second round.
    pub(crate) fn handle_response(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        call: ZoneReadCall,
        result: Result<Response, Error>,
    ) -> Vec<InternalCall> {
        let names_leader = matches!(result, Err(Error::NotLeader { leader: Some(_) }));
        let is_leaderless = result.as_ref().is_err_and(finds_no_leader);
        let targets_leader = matches!(call.target, ZoneReadTarget::Leader(_));
        let Some(pending) = self.reads.get_mut(&call.id) else {
            return Vec::new();
        };
        let can_retry = call.attempts < ATTEMPTS_MAX && node.now.mono_ns < pending.deadline_ns;
        if targets_leader && names_leader && can_retry {
            return vec![pending.build_call(ZoneReadCall {
                attempts: call.attempts.saturating_add(1),
                ..call
            })];
        }
        if targets_leader && is_leaderless {
            pending.leaderless.push(ZoneReadCall {
                attempts: 1,
                ..call
            });
            return Vec::new();
        }

        pending.outstanding = pending.outstanding.saturating_sub(1);
        pending.awaits_own_leader &= call.zone != node.zone();
        if let Some(state) = result.ok().and_then(extract_key_state) {
            let earlier = pending.responses.get(&call.zone);
            if earlier.is_none_or(|earlier| earlier.rank < state.rank) {
                pending.responses.insert(call.zone, state);
            }
        }
        if pending.is_satisfied() && pending.needs_expiry_round() {
            let pending = self.reads.remove(&call.id);
            return pending.map_or_else(Vec::new, |pending| self.start_expiry_round(node, pending));
        }
        if pending.is_satisfied() || pending.outstanding == 0 {
            self.finish(node, tracker, call.id);
        }
        Vec::new()
    }

    fn finish(&mut self, node: &NodeContext, tracker: &mut RequestTracker, id: u64) {
        let Some(pending) = self.reads.remove(&id) else {
            return;
        };
        let result = if pending.is_satisfied() {
            let combined = match pending.map_responses {
                Some(maps) => {
                    let set = join_responses(&maps, &pending.responses)
                        .with_map_expiry(&join_expiries(&pending.responses));
                    annotate(set, &maps, false, node.config.node)
                }
                None => combine_responses(pending.responses, pending.single_log, node.config.node),
            };
            Ok(Response::Read(ReadResult::Annotated(Box::new(combined))))
        } else if pending.responses.len() >= pending.required {
            Err(Error::Stale {
                behind_ms: None,
                node: None,
            })
        } else if pending.awaits_own_leader || node.is_cut_off_from_zone() {
            // This node may be the one that is partitioned, so the client should try another.
            Err(Error::NoQuorum)
        } else {
            Err(Error::ZonesShort {
                zones: pending.responses.into_keys().collect(),
                need: pending.required.saturating_as::<u16>(),
            })
        };
        tracker.respond(pending.origin, result);
    }

    /// Completes the reads whose deadline has passed, using the responses received so far. Returns
    /// the calls that the other reads repeat, because an election may have ended.
    pub(super) fn tick(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
    ) -> Vec<InternalCall> {
        let late = self.reads.iter();
        let late = late.filter(|(_, pending)| pending.deadline_ns <= node.now.mono_ns);
        let late: Vec<u64> = late.map(|(id, _)| *id).collect();
        for id in late {
            self.finish(node, &mut *tracker, id);
        }

        let mut calls = Vec::new();
        for pending in self.reads.values_mut() {
            let leaderless = std::mem::take(&mut pending.leaderless);
            calls.extend(leaderless.into_iter().map(|call| pending.build_call(call)));
        }
        calls
    }
}

impl NodeContext {
    /// Validates a `zones(n)` read, and determines the target to query in each zone of the
    /// keyspace.
    fn plan_zone_read(
        &self,
        group: GroupId,
        read: &Read,
        count: u16,
    ) -> Result<MultiZoneReadPlan, Error> {
        let keyspace = self.catalog.keyspaces.get(&read.keyspace);
        let policy = &keyspace.ok_or(Error::KeyspaceNotFound)?.policy;
        let Query::Get { key } = &read.query else {
            let level =
                format!("the read level zones:{count} can be used only to read a single key");
            return Err(Error::LevelUnsupported { level });
        };
        let targets = match policy.mode {
            Mode::Async => self.async_zone_targets(group),
            Mode::Sync => self.sync_zone_targets(group, policy),
            Mode::Snapshot => self.snapshot_zone_targets(group, policy),
        };
        if count == 0 || usize::from(count) > policy.zones.len() {
            let message = format!(
                "invalid read level zones:{count}: the number must be between 1 and {}, the number of zones of the keyspace",
                policy.zones.len()
            );
            return Err(Error::InvalidArgument { message });
        }
        Ok(MultiZoneReadPlan {
            targets,
            single_log: policy.mode != Mode::Async,
            key: key.clone(),
        })
    }

    /// Returns the shard's group leader in each zone of an `async` keyspace, starting with this
    /// zone.
    fn async_zone_targets(&self, own: GroupId) -> Vec<(ZoneId, ZoneReadTarget)> {
        let others = replication_peers::other_zone_groups(&self.catalog, own).map(|other| other.id);
        std::iter::once(own)
            .chain(others)
            .map(|group| (group.zone, ZoneReadTarget::Leader(group)))
            .collect()
    }

    fn sync_zone_targets(&self, group: GroupId, policy: &Policy) -> Vec<(ZoneId, ZoneReadTarget)> {
        let voters = self
            .group_record(group)
            .map_or(&[][..], |record| &record.voters);
        let mut zones: BTreeMap<ZoneId, ZoneReadTarget> = BTreeMap::new();
        for node in voters.iter().map(|voter| voter.node()) {
            let record = self.catalog.nodes.get(&node);
            if let Some(zone) = record.map(|record| record.zone)
                && policy.zones.contains(&zone)
            {
                zones
                    .entry(zone)
                    .or_insert(ZoneReadTarget::Holder(node, group.shard));
            }
        }
        zones.into_iter().collect()
    }

    /// Returns the leader in the home zone, and every replica of each mirror. A node that has just
    /// failed is not yet known to be down, and a call to it ends only at the deadline of the read.
    fn snapshot_zone_targets(
        &self,
        group: GroupId,
        policy: &Policy,
    ) -> Vec<(ZoneId, ZoneReadTarget)> {
        let home = policy
            .home
            .map(|home| (home, ZoneReadTarget::Leader(group)));
        let mirrors = mirror_zones(&self.catalog, group.keyspace).into_iter();
        let mirrors = mirrors.flat_map(|zone| {
            mirror_replicas(&self.catalog, (group.keyspace, group.shard), zone)
                .filter(|node| !self.is_down(*node))
                .map(move |node| (zone, ZoneReadTarget::Holder(node, group.shard)))
        });
        home.into_iter().chain(mirrors).collect()
    }
}

/// Returns whether a call that failed with `error` did not reach a leader.
const fn finds_no_leader(error: &Error) -> bool {
    implies_not_leader(error)
        || matches!(
            error,
            Error::NotLeader { .. } | Error::DeadlineExceeded { .. }
        )
}
