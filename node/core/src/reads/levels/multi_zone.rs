//! The read level `zones(n)`, which queries all zones of the keyspace concurrently and combines the
//! first n responses.
//!
//! * `async`: each zone returns its latest state, using a read index at its leader. The responses
//!   are merged with a CRDT join, so a version that any of those zones knows to be superseded does
//!   not reappear.
//! * `sync` and `snapshot`: all zones follow one log. Each zone returns the state that it has
//!   (`zone_key_state`), except that the home zone of a `snapshot` keyspace uses a read index. The
//!   response from the latest point in the log is returned. A version that only an earlier response
//!   contains has been superseded or dropped.
//!
//! In both cases, the result lists the zones that have each sibling. In `async` and `sync`
//! keyspaces, if a key was written at level `zones(w)` and w + r exceeds the number of zones, a
//! read of r zones returns that write or one that superseded it.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Dot, SiblingSet, VersionVector, ZoneId};

use crate::api::internal_requests::{InternalRequest, InternalResponse};
use crate::api::read_levels::{AnnotatedRead, ShardSession, ZoneKeyState};
use crate::api::request::{Query, Read, ReadLevel, ReadResult, Response};
use crate::api::request_origin::RequestOrigin;
use crate::catalog::mirror_placement::{mirror_replicas, mirror_zones};
use crate::catalog::replication_policy::Mode;
use crate::catalog::{Policy, replication_peers};
use crate::error::Error;
use crate::ids::{GroupId, NodeId};
use crate::limits::ZONE_READS_MAX;
use crate::node_context::NodeContext;
use crate::tracker::wait_reason::{InternalWait, ZoneReadCall, ZoneReadTarget};
use crate::tracker::{CallTarget, InternalCall, RequestTracker, RoutedRequest};

/// Maximum number of requests to one zone for one read. A request is repeated each time that it
/// reaches a node that is not the leader.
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
    responses: ZoneResponses,
}

/// The zones to query for one read, each with the target of its request, and the key to read.
struct MultiZoneReadPlan {
    targets: Vec<(ZoneId, ZoneReadTarget)>,
    /// Whether all zones follow one log, as in `sync` and `snapshot` keyspaces.
    single_log: bool,
    key: Bytes,
}

/// The state of the key in each zone that has responded.
type ZoneResponses = BTreeMap<ZoneId, ZoneKeyState>;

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
        self.next_id = self.next_id.saturating_add(1);
        let pending = MultiZoneRead {
            origin: routed.origin,
            group: routed.group,
            deadline_ns: NodeContext::respond_by_ns(node.now, routed.deadline_ns),
            read,
            key,
            required: usize::from(count),
            single_log,
            outstanding: targets.len(),
            responses: ZoneResponses::new(),
        };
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
        Ok(calls)
    }

    /// Handles one zone's response or failure, and completes the read if possible. Returns a retry
    /// if the request reached a node that is not the leader.
    pub(crate) fn handle_response(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        call: ZoneReadCall,
        result: Result<Response, Error>,
    ) -> Option<InternalCall> {
        let names_leader = matches!(result, Err(Error::NotLeader { leader: Some(_) }));
        let targets_leader = matches!(call.target, ZoneReadTarget::Leader(_));
        let pending = self.reads.get_mut(&call.id)?;
        let can_retry = call.attempts < ATTEMPTS_MAX && node.now.mono_ns < pending.deadline_ns;
        if targets_leader && names_leader && can_retry {
            return Some(pending.build_call(ZoneReadCall {
                attempts: call.attempts.saturating_add(1),
                ..call
            }));
        }
        pending.outstanding = pending.outstanding.saturating_sub(1);
        if let Some(state) = result.ok().and_then(extract_key_state) {
            let earlier = pending.responses.get(&call.zone);
            if earlier.is_none_or(|earlier| earlier.rank < state.rank) {
                pending.responses.insert(call.zone, state);
            }
        }
        if pending.is_satisfied() || pending.outstanding == 0 {
            self.finish(node, tracker, call.id);
        }
        None
    }

    fn finish(&mut self, node: &NodeContext, tracker: &mut RequestTracker, id: u64) {
        let Some(pending) = self.reads.remove(&id) else {
            return;
        };
        let result = if pending.is_satisfied() {
            let combined =
                combine_responses(pending.responses, pending.single_log, node.config.node);
            Ok(Response::Read(ReadResult::Annotated(Box::new(combined))))
        } else if pending.responses.len() >= pending.required {
            Err(Error::Stale {
                behind_ms: None,
                node: None,
            })
        } else {
            Err(Error::ZonesShort {
                zones: pending.responses.into_keys().collect(),
                need: u16::try_from(pending.required).unwrap_or(u16::MAX),
            })
        };
        tracker.respond(pending.origin, result);
    }

    /// Completes the reads whose deadline has passed, using the responses received so far.
    pub(super) fn expire(&mut self, node: &NodeContext, tracker: &mut RequestTracker) {
        let late = self.reads.iter();
        let late = late.filter(|(_, pending)| pending.deadline_ns <= node.now.mono_ns);
        let late: Vec<u64> = late.map(|(id, _)| *id).collect();
        for id in late {
            self.finish(node, &mut *tracker, id);
        }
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

/// Extracts the state of the key from a zone's response.
fn extract_key_state(response: Response) -> Option<ZoneKeyState> {
    if let Response::Internal(inner) = response {
        let InternalResponse::ZoneKeyState(state) = *inner else {
            return None;
        };
        return Some(*state);
    }
    let Response::Read(result) = response else {
        return None;
    };
    let ReadResult::Annotated(combined) = result else {
        return ZoneKeyState::from_mirror(result);
    };
    let ReadResult::Key(set) = combined.result else {
        return None;
    };
    Some(ZoneKeyState::from_home(set, combined.seen))
}

fn latest_response(responses: &ZoneResponses) -> Option<&ZoneKeyState> {
    responses.values().max_by_key(|state| state.rank)
}

/// Returns the version vector of the responses that make up the result: that of the latest response
/// if all zones follow one log, and otherwise the join of all.
fn combined_vector(responses: &ZoneResponses, single_log: bool) -> VersionVector {
    if single_log {
        return latest_response(responses)
            .map_or_else(VersionVector::new, |state| state.seen.clone());
    }
    let mut seen = VersionVector::new();
    for state in responses.values() {
        seen.join(&state.seen);
    }
    seen
}

/// Combines the zones' responses into one result. If all zones follow one log, the latest response
/// is used. Otherwise all responses are joined.
fn combine_responses(responses: ZoneResponses, single_log: bool, by: NodeId) -> AnnotatedRead {
    let seen = combined_vector(&responses, single_log);
    let mut set = SiblingSet::new();
    if single_log {
        if let Some(latest) = latest_response(&responses) {
            set.clone_from(&latest.set);
        }
    } else {
        for state in responses.values() {
            set.merge(&state.set);
        }
    }
    let zones_with = |dot: Dot| {
        let has_dot = |state: &ZoneKeyState| {
            state
                .set
                .siblings()
                .iter()
                .any(|sibling| sibling.dot == dot)
        };
        let zones = responses.iter().filter(|(_, state)| has_dot(state));
        zones.map(|(zone, _)| *zone).collect()
    };
    let dots = set.siblings().iter().map(|sibling| sibling.dot);
    let mirrors = responses
        .iter()
        .filter_map(|(zone, state)| Some((*zone, state.mirror?)));
    AnnotatedRead {
        served_by: by,
        seen,
        age_ms: None,
        zones: responses.keys().copied().collect(),
        sibling_zones: dots.map(|dot| (dot, zones_with(dot))).collect(),
        mirrors: mirrors.collect(),
        result: ReadResult::Key(set),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;
    use meridian_causal::{CausalContext, Content, Hlc, Incarnation, Sibling};

    fn write_in_zone(set: &mut SiblingSet, zone: u16, replaced: &CausalContext) -> Dot {
        let dot = Dot::new(Incarnation::new(ZoneId(zone), 1), 1);
        let sibling = Sibling {
            dot,
            content: Content::Value(Bytes::from_static(b"v")),
            written_at: Hlc::default(),
            expires_at_ms: None,
            op_id: None,
            transaction: None,
        };
        set.apply(sibling, replaced, &VersionVector::new());
        dot
    }

    fn zone_responses(sets: Vec<SiblingSet>) -> ZoneResponses {
        let state = (1..).zip(sets).map(|(rank, set)| ZoneKeyState {
            rank,
            set,
            seen: VersionVector::new(),
            mirror: None,
        });
        (1..).map(ZoneId).zip(state).collect()
    }

    #[test]
    fn result_lists_the_zones_that_have_each_sibling() {
        let (mut one, mut two) = (SiblingSet::new(), SiblingSet::new());
        let a = write_in_zone(&mut one, 1, &CausalContext::new());
        two.merge(&one);
        let b = write_in_zone(&mut two, 2, &CausalContext::new());
        let combined = combine_responses(zone_responses(vec![one, two]), false, NodeId(1));
        let (first, second) = (ZoneId(1), ZoneId(2));
        assert_eq!(
            combined.sibling_zones,
            vec![(a, vec![first, second]), (b, vec![second])]
        );
    }

    #[test]
    fn version_superseded_in_one_zone_does_not_reappear() {
        let (mut one, mut two) = (SiblingSet::new(), SiblingSet::new());
        let a = write_in_zone(&mut one, 1, &CausalContext::new());
        two.merge(&one);
        let b = write_in_zone(&mut two, 2, &CausalContext::from_dot(a));
        let combined = combine_responses(zone_responses(vec![one, two]), false, NodeId(1));
        assert_eq!(combined.sibling_zones, vec![(b, vec![ZoneId(2)])]);
    }

    #[test]
    fn with_a_single_log_the_latest_response_wins_and_dropped_versions_stay_dropped() {
        let (mut one, mut two) = (SiblingSet::new(), SiblingSet::new());
        let a = write_in_zone(&mut one, 1, &CausalContext::new());
        two.merge(&one);
        let combined = combine_responses(
            zone_responses(vec![SiblingSet::new(), two]),
            true,
            NodeId(1),
        );
        assert_eq!(
            combined.sibling_zones,
            vec![(a, vec![ZoneId(2)])],
            "it came later"
        );
        let combined = combine_responses(
            zone_responses(vec![one, SiblingSet::new()]),
            true,
            NodeId(1),
        );
        assert_eq!(combined.sibling_zones, vec![], "it has gone since");
        assert_eq!(combined.zones, vec![ZoneId(1), ZoneId(2)]);
    }

    #[test]
    fn result_has_the_stamp_of_each_mirror_and_prefers_the_home_zone() {
        let stamp = crate::api::mirror::MirrorReadInfo {
            generation: 4,
            view: 9,
            cut_ms: u64::MAX - 1,
            age_ms: 5,
        };
        let mut old = SiblingSet::new();
        let a = write_in_zone(&mut old, 1, &CausalContext::new());
        let mut new = old.clone();
        new.merge(&old);
        let mirrored = ReadResult::Mirrored(Box::new(ReadResult::Key(old)), stamp);
        let mirror = extract_key_state(Response::Read(mirrored)).unwrap();
        let home = ZoneKeyState::from_home(SiblingSet::new(), VersionVector::new());
        let found = ZoneResponses::from([(ZoneId(1), home), (ZoneId(2), mirror.clone())]);
        let combined = combine_responses(found, true, NodeId(1));
        assert_eq!(combined.sibling_zones, vec![]);
        assert_eq!(combined.mirrors, vec![(ZoneId(2), stamp)]);
        let combined =
            combine_responses(ZoneResponses::from([(ZoneId(2), mirror)]), true, NodeId(1));
        assert_eq!(combined.sibling_zones, vec![(a, vec![ZoneId(2)])]);
        assert!(extract_key_state(Response::ViewClosed).is_none());
    }
}
