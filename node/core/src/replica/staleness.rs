//! Tracks how stale a replica is relative to each *origin*: its own group, and the groups of the
//! same shard in other zones.
//!
//! The replica sends a probe to an origin's leader, which responds with its current position. Once
//! the replica has reached that position, it is fresh as of the time at which it sent the probe.
//! `reads::levels` describes the protocol.
//!
//! Invariants:
//! * at most one probe per origin is in flight, and at most [`PENDING_MAX`] responses per origin
//!   wait for the replica to catch up;
//! * `fresh_ns` never decreases.

use std::collections::{BTreeMap, VecDeque};

use meridian_causal::{VersionVector, ZoneId};

use crate::api::internal_requests::{InternalRequest, InternalResponse};
use crate::api::request::Response;
use crate::catalog::replication_peers;
use crate::consensus::Group;
use crate::consensus::access_preconditions::AccessKind;
use crate::error::Error;
use crate::ids::GroupId;
use crate::node_context::NodeContext;
use crate::store::meta::ShardMeta;
use crate::time::{MS, Now};
use crate::tracker::wait_reason::{InternalWait, StalenessProbe};
use crate::tracker::{CallTarget, InternalCall};

/// Maximum number of staleness probe responses, per probed group, that are kept until the replica
/// has caught up with them.
const PENDING_MAX: usize = 8;

/// Timeout of a staleness probe in milliseconds: several round trips across a continent.
const PROBE_TIMEOUT_MS: u64 = 1_000;

/// Replaces `PROBE_TIMEOUT_MS` on long links. A probe takes one round trip, and its read index another.
const PROBE_ROUND_TRIPS: u64 = 3;

/// Measures how far one replica is behind each of its *origins*: its own group's leader, and the
/// groups of the same shard in other zones.
#[derive(Default)]
pub(crate) struct StalenessTracker {
    origins: BTreeMap<GroupId, OriginFreshness>,
    /// Whether a client has read from this replica with a staleness bound.
    pub(crate) has_bounded_readers: bool,
}

#[derive(Default)]
struct OriginFreshness {
    /// The latest monotonic time up to which the replica has every write that the probed group
    /// acknowledged.
    fresh_ns: Option<u64>,
    /// Whether a staleness probe to this group is in flight.
    is_probing: bool,
    /// Whether the last staleness probe to this group timed out.
    timed_out: bool,
    sent_ns: Option<u64>,
    pending: VecDeque<PendingProbeResponse>,
}

/// A leader's response to a staleness probe, kept until the replica has all the writes that the
/// leader reported.
struct PendingProbeResponse {
    sent_ns: u64,
    target: CatchUpPosition,
    /// The responding leader's staleness relative to each other zone, in milliseconds. Used only if
    /// it leads the replica's own group.
    leader_ages: Vec<(ZoneId, u64)>,
}

/// The log index or version vector that the replica must reach to be as fresh as the leader that
/// responded to a staleness probe.
enum CatchUpPosition {
    /// An index in the log of the replica's own group.
    Index(u64),
    /// A version vector of another zone's writes.
    Received(VersionVector),
}

impl CatchUpPosition {
    fn is_reached(&self, meta: &ShardMeta) -> bool {
        match self {
            Self::Index(index) => meta.applied >= *index,
            Self::Received(vector) => meta.received.includes(vector),
        }
    }
}

impl StalenessTracker {
    fn fresh_ns(&self, origin: GroupId) -> Option<u64> {
        self.origins.get(&origin)?.fresh_ns
    }

    /// Whether the last staleness probe to the leader of the group `origin` timed out.
    fn has_timed_out(&self, origin: GroupId) -> bool {
        self.origins
            .get(&origin)
            .is_some_and(|state| state.timed_out)
    }

    fn advance(&mut self, origin: GroupId, fresh_ns: u64) {
        let state = self.origins.entry(origin).or_default();
        state.fresh_ns = state.fresh_ns.max(Some(fresh_ns));
    }

    /// Marks a probe to `origin` as in flight and returns true. Returns false instead if a probe is
    /// in flight, one was sent within `after_ms`, or too many responses are pending.
    fn try_start_probe(&mut self, origin: GroupId, now: Now, after_ms: u64) -> bool {
        let state = self.origins.entry(origin).or_default();
        let after_ns = after_ms.saturating_mul(MS);
        let is_too_early = |sent_ns: u64| now.mono_ns < sent_ns.saturating_add(after_ns);
        if state.is_probing
            || state.sent_ns.is_some_and(is_too_early)
            || state.pending.len() >= PENDING_MAX
        {
            return false;
        }
        state.is_probing = true;
        state.sent_ns = Some(now.mono_ns);
        true
    }

    /// Records the end of the probe to `origin`, with its response if there was one.
    fn finish_probe(
        &mut self,
        origin: GroupId,
        pending: Option<PendingProbeResponse>,
        timed_out: bool,
    ) {
        if let Some(state) = self.origins.get_mut(&origin) {
            state.is_probing = false;
            state.timed_out = timed_out;
            state.pending.extend(pending);
        }
    }

    /// Removes and returns the probe responses that the shard has now caught up with, each with the
    /// group that sent it.
    fn take_reached(&mut self, meta: &ShardMeta) -> Vec<(GroupId, PendingProbeResponse)> {
        let mut reached = Vec::new();
        for (origin, state) in &mut self.origins {
            while let Some(first) = state
                .pending
                .pop_front_if(|first| first.target.is_reached(meta))
            {
                reached.push((*origin, first));
            }
        }
        reached
    }

    /// Returns the replica's staleness in milliseconds: how far it trails its own leader or another
    /// zone, whichever is most. Returns `None` if any of them has not been measured.
    pub(crate) fn age_ms(&self, group: &Group, node: &NodeContext) -> Option<u64> {
        let now = node.now;
        let can_serve = || group.reject_reason(AccessKind::LinearizableRead).is_none();
        let own = if group.has_applied_in_term() && group.is_only_voter() && can_serve() {
            Some(now.mono_ns)
        } else {
            self.fresh_ns(group.id)
        };
        let mut fresh_ns = own?;
        let mut others: Vec<_> =
            replication_peers::other_zone_groups(&node.catalog, group.id).collect();
        if node.config.injected_bugs.staleness_ignores_a_zone.is_on() {
            others.pop();
        }
        for other in others {
            fresh_ns = fresh_ns.min(self.fresh_ns(other.id)?);
        }
        Some(now.mono_ns.saturating_sub(fresh_ns).div_ceil(MS))
    }

    /// Whether the last probe to the group's presumed leader timed out, so that requests forwarded
    /// to it may not arrive either.
    pub(crate) fn is_leader_unresponsive(&self, group: &Group) -> bool {
        !(group.is_leader() && group.is_only_voter()) && self.has_timed_out(group.id)
    }

    /// Whether the replica must probe every second: for its `bounded` readers, or to learn that its leader
    /// responds again.
    pub(crate) fn needs_frequent_probes(&self, group: &Group) -> bool {
        self.has_bounded_readers || self.is_leader_unresponsive(group)
    }

    /// Returns a staleness probe for every group that this replica measures itself against, unless
    /// one is in flight or was sent within `after_ms`.
    pub(crate) fn start_probes(
        &mut self,
        group: &Group,
        node: &NodeContext,
        after_ms: u64,
    ) -> Vec<InternalCall> {
        if group.shard().is_none() {
            return Vec::new();
        }
        let (id, now) = (group.id, node.now);
        let mut origins = origins_to_probe(group, node);
        origins.retain(|origin| self.try_start_probe(*origin, now, after_ms));
        let timeout_ms = PROBE_TIMEOUT_MS.max(PROBE_ROUND_TRIPS * node.round_trip_ms(id.keyspace));
        let to_probe = |origin| {
            InternalCall::new(
                CallTarget::Leader(origin),
                InternalRequest::MeasureStaleness {
                    keyspace: id.keyspace,
                    shard: id.shard,
                },
                (
                    InternalWait::StalenessProbe(StalenessProbe {
                        group: id,
                        origin,
                        sent_ns: now.mono_ns,
                    }),
                    now.after_ms(timeout_ms),
                ),
            )
        };
        origins.into_iter().map(to_probe).collect()
    }

    /// Returns the response to a staleness probe: this group's applied index and version vector,
    /// and its staleness relative to other zones. The caller must have confirmed that this replica
    /// is the leader.
    pub(crate) fn respond_to_probe(
        &self,
        group: &Group,
        node: &NodeContext,
    ) -> Result<Response, Error> {
        group.check_preconditions(node, AccessKind::LinearizableRead)?;
        let shard = group
            .complete_shard()
            .ok_or(Error::NotLeader { leader: None })?;
        let ages =
            replication_peers::other_zone_groups(&node.catalog, group.id).filter_map(|other| {
                let fresh_ns = self.fresh_ns(other.id)?;
                let age_ms = node.now.mono_ns.saturating_sub(fresh_ns).div_ceil(MS);
                Some((other.id.zone, age_ms))
            });
        Ok(InternalResponse::StalenessMeasured {
            index: shard.meta().applied,
            received: shard.meta().received.clone(),
            ages: ages.collect(),
        }
        .into())
    }

    /// Records the result of a staleness probe. Returns whether it is a valid response.
    pub(crate) fn handle_probe_response(
        &mut self,
        probe: StalenessProbe,
        result: Result<Response, Error>,
    ) -> bool {
        let timed_out = matches!(result, Err(Error::DeadlineExceeded { .. }));
        let pending = parse_probe_response(probe, result);
        let has_response = pending.is_some();
        self.finish_probe(probe.origin, pending, timed_out);
        has_response
    }

    /// Marks the replica as fresh up to the send time of each staleness probe whose response it has
    /// now caught up with.
    pub(crate) fn update_freshness(&mut self, group: &Group, node: &NodeContext) {
        let Some(shard) = group.shard() else {
            return;
        };
        for (origin, pending) in self.take_reached(shard.meta()) {
            self.advance(origin, pending.sent_ns);
            for (zone, age_ms) in pending.leader_ages {
                let other = replication_peers::other_zone_groups(&node.catalog, group.id)
                    .find(|o| o.id.zone == zone);
                let fresh_ns = pending.sent_ns.checked_sub(age_ms.saturating_mul(MS));
                if let (true, Some(other), Some(fresh_ns)) = (origin == group.id, other, fresh_ns) {
                    self.advance(other.id, fresh_ns);
                }
            }
        }
    }
}

/// Returns the groups whose leaders a replica must probe to measure its staleness. A follower
/// probes only its own leader. A leader probes every other zone, and also its own group if that has
/// other voters.
fn origins_to_probe(group: &Group, node: &NodeContext) -> Vec<GroupId> {
    if !group.is_leader() {
        return vec![group.id];
    }
    let own = (!group.is_only_voter()).then_some(group.id);
    let others =
        replication_peers::other_zone_groups(&node.catalog, group.id).map(|other| other.id);
    own.into_iter().chain(others).collect()
}

/// Extracts from a staleness probe's result the log index or version vector that the replica must
/// catch up with. Returns `None` if the probe failed.
fn parse_probe_response(
    probe: StalenessProbe,
    result: Result<Response, Error>,
) -> Option<PendingProbeResponse> {
    let Ok(Response::Internal(inner)) = result else {
        return None;
    };
    let InternalResponse::StalenessMeasured {
        index,
        received,
        ages: leader_ages,
    } = *inner
    else {
        return None;
    };
    let target = if probe.origin == probe.group {
        CatchUpPosition::Index(index)
    } else {
        CatchUpPosition::Received(writes_from_zone(&received, probe.origin.zone))
    };
    Some(PendingProbeResponse {
        sent_ns: probe.sent_ns,
        target,
        leader_ages,
    })
}

/// Returns the entries of the version vector `received` that count writes made in `zone`, under any
/// of its incarnations.
fn writes_from_zone(received: &VersionVector, zone: ZoneId) -> VersionVector {
    let own = received.iter();
    own.filter(|(incarnation, _)| incarnation.zone() == zone)
        .collect()
}

#[cfg(test)]
mod tests {
    use meridian_causal::Incarnation;

    use super::*;

    #[test]
    fn freshness_never_moves_backwards() {
        let mut tracker = StalenessTracker::default();
        let origin = GroupId::default();
        assert_eq!(tracker.fresh_ns(origin), None);
        tracker.advance(origin, 7);
        tracker.advance(origin, 5);
        assert_eq!(tracker.fresh_ns(origin), Some(7));
    }

    #[test]
    fn writes_from_a_zone_include_all_its_incarnations() {
        let entries = [(1, 1, 5), (1, 2, 6), (2, 1, 7)];
        let received = entries
            .into_iter()
            .map(|(zone, nonce, counter)| (Incarnation::new(ZoneId(zone), nonce), counter))
            .collect::<VersionVector>();
        let own = writes_from_zone(&received, ZoneId(1));
        assert_eq!(own.len(), 2);
        assert_eq!(own.get(Incarnation::new(ZoneId(1), 2)), 6);
        assert!(writes_from_zone(&received, ZoneId(3)).is_empty());
    }
}
