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

use crate::api::inner::{InnerRequest, InnerResponse};
use crate::api::request::Response;
use crate::catalog::ends;
use crate::consensus::Group;
use crate::consensus::gate::Asked;
use crate::desk::pending::{Measuring, Own};
use crate::desk::{Question, To};
use crate::error::Error;
use crate::ids::GroupId;
use crate::node::Node;
use crate::store::meta::ShardMeta;
use crate::time::{MS, Now};

/// Maximum number of probe responses per origin whose position the replica has not reached yet.
const PENDING_MAX: usize = 8;

/// Timeout of a probe in milliseconds: several round trips across a continent.
const ANSWER_MS: u64 = 1_000;

/// The staleness measurements of one replica, by origin.
#[derive(Default)]
pub(crate) struct Ages {
    origins: BTreeMap<GroupId, Age>,
    /// Whether a client has read from this replica with a staleness bound.
    pub(crate) is_wanted: bool,
}

#[derive(Default)]
struct Age {
    /// The latest monotonic time up to which the replica has every write that the origin
    /// acknowledged.
    fresh_ns: Option<u64>,
    /// Whether a probe is in flight.
    asking: bool,
    /// Whether the last probe timed out.
    is_unanswered: bool,
    asked_ns: Option<u64>,
    pending: VecDeque<Pending>,
}

/// A probe response whose position the replica has not reached yet.
struct Pending {
    asked_ns: u64,
    need: Need,
    /// The responding leader's staleness relative to each other zone, in milliseconds. Used only if
    /// it leads the replica's own group.
    passed: Vec<(ZoneId, u64)>,
}

/// The position that the replica must reach to be as fresh as a probe response.
enum Need {
    /// An index in the log of the replica's own group.
    Index(u64),
    /// A version vector of another zone's writes.
    Received(VersionVector),
}

impl Need {
    fn is_in(&self, meta: &ShardMeta) -> bool {
        match self {
            Self::Index(index) => meta.applied >= *index,
            Self::Received(vector) => meta.received.includes(vector),
        }
    }
}

impl Ages {
    fn fresh_ns(&self, origin: GroupId) -> Option<u64> {
        self.origins.get(&origin)?.fresh_ns
    }

    /// Whether the last probe to `origin` timed out.
    fn is_unanswered(&self, origin: GroupId) -> bool {
        self.origins
            .get(&origin)
            .is_some_and(|age| age.is_unanswered)
    }

    fn advance(&mut self, origin: GroupId, fresh_ns: u64) {
        let age = self.origins.entry(origin).or_default();
        age.fresh_ns = age.fresh_ns.max(Some(fresh_ns));
    }

    /// Marks a probe to `origin` as in flight and returns true. Returns false instead if a probe is
    /// in flight, one was sent within `after_ms`, or too many responses are pending.
    fn ask(&mut self, origin: GroupId, now: Now, after_ms: u64) -> bool {
        let age = self.origins.entry(origin).or_default();
        let after_ns = after_ms.saturating_mul(MS);
        let early = |asked_ns: u64| now.mono_ns < asked_ns.saturating_add(after_ns);
        if age.asking || age.asked_ns.is_some_and(early) || age.pending.len() >= PENDING_MAX {
            return false;
        }
        age.asking = true;
        age.asked_ns = Some(now.mono_ns);
        true
    }

    /// Records the end of the probe to `origin`, with its response if there was one.
    fn hear(&mut self, origin: GroupId, answer: Option<Pending>, is_unanswered: bool) {
        if let Some(age) = self.origins.get_mut(&origin) {
            age.asking = false;
            age.is_unanswered = is_unanswered;
            age.pending.extend(answer);
        }
    }

    /// Removes and returns the pending responses whose position the shard has reached, each with
    /// its origin.
    fn take_reached(&mut self, meta: &ShardMeta) -> Vec<(GroupId, Pending)> {
        let mut reached = Vec::new();
        for (origin, age) in &mut self.origins {
            while let Some(first) = age.pending.pop_front_if(|first| first.need.is_in(meta)) {
                reached.push((*origin, first));
            }
        }
        reached
    }

    /// Returns the replica's staleness in milliseconds, relative to the origin that it trails most.
    /// Returns `None` if any origin has not been measured.
    pub(crate) fn age_ms(&self, group: &Group, node: &Node) -> Option<u64> {
        let now = node.now;
        let answers = || group.refusal(Asked::Newest).is_none();
        let own = if group.is_current() && group.alone() && answers() {
            Some(now.mono_ns)
        } else {
            self.fresh_ns(group.id)
        };
        let mut fresh_ns = own?;
        let mut others: Vec<_> = ends::others(&node.catalog, group.id).collect();
        if node.config.planted.age_ignores_a_zone.is_on() {
            others.pop();
        }
        for other in others {
            fresh_ns = fresh_ns.min(self.fresh_ns(other.id)?);
        }
        Some(now.mono_ns.saturating_sub(fresh_ns).div_ceil(MS))
    }

    /// Whether the last probe to the group's presumed leader timed out, so that requests forwarded
    /// to it may not arrive either.
    pub(crate) fn leader_is_silent(&self, group: &Group) -> bool {
        !(group.leads() && group.alone()) && self.is_unanswered(group.id)
    }

    /// Returns a probe for every origin that has none in flight and was not sent one within
    /// `after_ms`.
    pub(crate) fn measure(&mut self, group: &Group, node: &Node, after_ms: u64) -> Vec<Question> {
        if group.shard().is_none() {
            return Vec::new();
        }
        let (id, now) = (group.id, node.now);
        let mut origins = origins(group, node);
        origins.retain(|origin| self.ask(*origin, now, after_ms));
        let ask = |origin| {
            Question::new(
                To::Leader(origin),
                InnerRequest::Measure {
                    keyspace: id.keyspace,
                    shard: id.shard,
                },
                (
                    Own::Measure(Measuring {
                        group: id,
                        origin,
                        asked_ns: now.mono_ns,
                    }),
                    now.after_ms(ANSWER_MS),
                ),
            )
        };
        origins.into_iter().map(ask).collect()
    }

    /// Returns the response to a probe: this group's position, and its staleness relative to other
    /// zones. The caller must have confirmed that this replica is the leader.
    pub(crate) fn measure_answer(&self, group: &Group, node: &Node) -> Result<Response, Error> {
        group.gate(node, Asked::Newest)?;
        let shard = group.whole().ok_or(Error::NotLeader { leader: None })?;
        let ages = ends::others(&node.catalog, group.id).filter_map(|other| {
            let fresh_ns = self.fresh_ns(other.id)?;
            let age_ms = node.now.mono_ns.saturating_sub(fresh_ns).div_ceil(MS);
            Some((other.id.zone, age_ms))
        });
        Ok(InnerResponse::Measured {
            index: shard.meta().applied,
            received: shard.meta().received.clone(),
            ages: ages.collect(),
        }
        .into())
    }

    /// Records the result of a probe. Returns whether it is a valid response.
    pub(crate) fn measured(&mut self, asked: Measuring, result: Result<Response, Error>) -> bool {
        let is_unanswered = matches!(result, Err(Error::DeadlineExceeded { .. }));
        let answer = answered(asked, result);
        let is_answered = answer.is_some();
        self.hear(asked.origin, answer, is_unanswered);
        is_answered
    }

    /// Advances the freshness of each origin whose probed position the replica has now reached.
    pub(crate) fn settle_ages(&mut self, group: &Group, node: &Node) {
        let Some(shard) = group.shard() else {
            return;
        };
        for (origin, pending) in self.take_reached(shard.meta()) {
            self.advance(origin, pending.asked_ns);
            for (zone, age_ms) in pending.passed {
                let other = ends::others(&node.catalog, group.id).find(|o| o.id.zone == zone);
                let fresh_ns = pending.asked_ns.checked_sub(age_ms.saturating_mul(MS));
                if let (true, Some(other), Some(fresh_ns)) = (origin == group.id, other, fresh_ns) {
                    self.advance(other.id, fresh_ns);
                }
            }
        }
    }
}

/// Returns the origins that a replica must probe. A follower probes only its own leader. A leader
/// probes every other zone, and also its own group if that has other voters.
fn origins(group: &Group, node: &Node) -> Vec<GroupId> {
    if !group.leads() {
        return vec![group.id];
    }
    let own = (!group.alone()).then_some(group.id);
    let others = ends::others(&node.catalog, group.id).map(|other| other.id);
    own.into_iter().chain(others).collect()
}

/// Extracts the position that the replica must reach from a probe's result. Returns `None` if the
/// probe failed.
fn answered(asked: Measuring, result: Result<Response, Error>) -> Option<Pending> {
    let Ok(Response::Inner(inner)) = result else {
        return None;
    };
    let InnerResponse::Measured {
        index,
        received,
        ages: passed,
    } = *inner
    else {
        return None;
    };
    let need = if asked.origin == asked.group {
        Need::Index(index)
    } else {
        Need::Received(written_in(&received, asked.origin.zone))
    };
    Some(Pending {
        asked_ns: asked.asked_ns,
        need,
        passed,
    })
}

/// Returns the entries of `received` that belong to any incarnation of `zone`.
fn written_in(received: &VersionVector, zone: ZoneId) -> VersionVector {
    let own = received.iter();
    own.filter(|(incarnation, _)| incarnation.zone() == zone)
        .collect()
}

#[cfg(test)]
mod tests {
    use meridian_causal::Incarnation;

    use super::*;

    #[test]
    fn what_was_known_to_be_fresh_never_gets_older() {
        let mut ages = Ages::default();
        let origin = GroupId::default();
        assert_eq!(ages.fresh_ns(origin), None);
        ages.advance(origin, 7);
        ages.advance(origin, 5);
        assert_eq!(ages.fresh_ns(origin), Some(7));
    }

    #[test]
    fn a_zone_answers_for_its_own_writes_under_every_incarnation_it_had() {
        let entries = [(1, 1, 5), (1, 2, 6), (2, 1, 7)];
        let received = entries
            .into_iter()
            .map(|(zone, nonce, counter)| (Incarnation::new(ZoneId(zone), nonce), counter))
            .collect::<VersionVector>();
        let own = written_in(&received, ZoneId(1));
        assert_eq!(own.len(), 2);
        assert_eq!(own.get(Incarnation::new(ZoneId(1), 2)), 6);
        assert!(written_in(&received, ZoneId(3)).is_empty());
    }
}
