//! What a replica knows of its age, by *origin*: the group it belongs to, and the groups of its shard in other zones. How that is measured:
//! `reads::levels`.
//!
//! Invariants:
//! * one question per origin is on its way, and at most [`PENDING_MAX`] answers wait to be reached;
//! * `fresh_ns` never goes back.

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

/// Answers whose vectors a replica has not reached yet.
const PENDING_MAX: usize = 8;

/// How long an answer is waited for, in milliseconds: some round trips over a continent.
const ANSWER_MS: u64 = 1_000;

/// See the module.
#[derive(Default)]
pub(crate) struct Ages {
    origins: BTreeMap<GroupId, Age>,
    /// Somebody has read the replica with a bound on its age.
    pub(crate) is_wanted: bool,
}

#[derive(Default)]
struct Age {
    /// Nothing that the origin acknowledged by then is missing.
    fresh_ns: Option<u64>,
    /// A question is on its way.
    asking: bool,
    /// Nothing came back when it was last asked.
    is_unanswered: bool,
    asked_ns: Option<u64>,
    pending: VecDeque<Pending>,
}

/// An answer that the replica has not reached.
struct Pending {
    asked_ns: u64,
    need: Need,
    /// Ages that the leader of the replica's own group has passed on.
    passed: Vec<(ZoneId, u64)>,
}

/// What the replica has to have.
enum Need {
    /// Of its own group's log.
    Index(u64),
    /// Of other zones' writes.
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

    /// Whether an origin has not answered when it was last asked.
    fn is_unanswered(&self, origin: GroupId) -> bool {
        self.origins
            .get(&origin)
            .is_some_and(|age| age.is_unanswered)
    }

    fn advance(&mut self, origin: GroupId, fresh_ns: u64) {
        let age = self.origins.entry(origin).or_default();
        age.fresh_ns = age.fresh_ns.max(Some(fresh_ns));
    }

    /// Whether an origin is to be asked: it is not, and was not for so long. Then it is being asked.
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

    /// An origin that was asked has answered, or has not.
    fn hear(&mut self, origin: GroupId, answer: Option<Pending>, is_unanswered: bool) {
        if let Some(age) = self.origins.get_mut(&origin) {
            age.asking = false;
            age.is_unanswered = is_unanswered;
            age.pending.extend(answer);
        }
    }

    /// The answers that a replica of this state has reached, with their origins.
    fn take_reached(&mut self, meta: &ShardMeta) -> Vec<(GroupId, Pending)> {
        let mut reached = Vec::new();
        for (origin, age) in &mut self.origins {
            while let Some(first) = age.pending.pop_front_if(|first| first.need.is_in(meta)) {
                reached.push((*origin, first));
            }
        }
        reached
    }

    /// The age of the replica, if it is known.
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

    /// Whether the leader of the replica here is believed to lead, and does not answer: what is sent to it may not arrive.
    pub(crate) fn leader_is_silent(&self, group: &Group) -> bool {
        !(group.leads() && group.alone()) && self.is_unanswered(group.id)
    }

    /// Returns the requests for every origin that has none in flight and was not sent one within `after_ms`.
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

    /// The leader of an origin was asked what it has, and is sure that it leads.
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

    /// An origin has answered, or not.
    pub(crate) fn measured(&mut self, asked: Measuring, result: Result<Response, Error>) -> bool {
        let is_unanswered = matches!(result, Err(Error::DeadlineExceeded { .. }));
        let answer = answered(asked, result);
        let is_answered = answer.is_some();
        self.hear(asked.origin, answer, is_unanswered);
        is_answered
    }

    /// Takes note of what the replica has reached.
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

/// Whom a replica has to ask: a follower its leader, a leader every zone, and its own followers where it has any.
fn origins(group: &Group, node: &Node) -> Vec<GroupId> {
    if !group.leads() {
        return vec![group.id];
    }
    let own = (!group.alone()).then_some(group.id);
    let others = ends::others(&node.catalog, group.id).map(|other| other.id);
    own.into_iter().chain(others).collect()
}

/// What an origin has said that the replica is to have.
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

/// What a zone wrote, under whatever incarnation.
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
