//! How old the data of a replica is, measured by the replica (protocol rule 29).
//!
//! The replica notes its own monotonic time t0 and asks a leader of each *origin*: the group it belongs to, and the
//! groups of its shard in other zones. That leader confirms that it leads (read index) and answers what it has received.
//! Once the replica has received the same, it lacks nothing that the origin had acknowledged by t0. A follower asks its
//! own leader only, which passes its ages on as durations; an age of d, passed on to somebody who asked at t0, means
//! that nothing acknowledged by t0 - d is missing.
//!
//! A replica is as old as the oldest of its origins; an origin that was never measured makes the age unknown, and so it
//! is after a restart.

use meridian_causal::{VersionVector, ZoneId};

use crate::api::inner::{InnerRequest, InnerResponse};
use crate::api::request::Response;
use crate::catalog::ends;
use crate::consensus::ages::{Need, Pending};
use crate::consensus::gate::Asked;
use crate::consensus::{Group, Machine};
use crate::core::Core;
use crate::desk::pending::{Measuring, Own};
use crate::desk::{Question, To};
use crate::error::Error;
use crate::ids::GroupId;
use crate::node::Node;
use crate::time::MS;

/// Between two questions of which nobody waits for the answer, in milliseconds: what a replica that is suddenly cut off
/// may be wrong by about its age. A tenth of what idle replication sends anyway.
const IDLE_MS: u64 = 1_000;

/// Replicas that ask in a second while nobody waits, at most: of a core with more of them each asks less often, unless it is read
/// with a bound.
const IDLE_GROUPS: u64 = 128;

/// Between two questions of a replica of which nobody waits for the answer, in a core with so many.
fn idle_ms(groups: usize) -> u64 {
    let groups = u64::try_from(groups).unwrap_or(u64::MAX);
    IDLE_MS.max(IDLE_MS.saturating_mul(groups) / IDLE_GROUPS)
}

/// Least time between two questions to one origin, in milliseconds, however many wait.
pub(super) const ASK_MS: u64 = 10;

/// How long an answer is waited for, in milliseconds: some round trips over a continent.
const ANSWER_MS: u64 = 1_000;

impl Core {
    /// A replica asks every origin that is not being asked, and was not for so long.
    pub(super) fn measure(&mut self, id: GroupId, after_ms: u64) {
        let questions = self.in_group(id, |group, (node, _)| group.measure(node, after_ms));
        self.ask_all(questions);
    }

    /// Asks again, for those who wait, and from time to time for those to come.
    pub(super) fn measure_due(&mut self, awake: &[GroupId]) {
        for group in self.awaited() {
            self.measure(group, ASK_MS);
        }
        let idle_ms = idle_ms(self.groups.len());
        for group in awake {
            let is_wanted = self
                .groups
                .get(group)
                .is_some_and(|group| group.ages.is_wanted);
            self.measure(*group, if is_wanted { IDLE_MS } else { idle_ms });
        }
    }
}

impl Group {
    /// The age of the replica, if it is known.
    pub(super) fn age_ms(&self, node: &Node) -> Option<u64> {
        let now = node.now;
        let answers = || self.refusal(Asked::Newest).is_none();
        let own = if self.is_current() && self.alone() && answers() {
            Some(now.mono_ns)
        } else {
            self.ages.fresh_ns(self.id)
        };
        let mut fresh_ns = own?;
        let mut others: Vec<_> = ends::others(&node.catalog, self.id).collect();
        if node.config.planted.age_ignores_a_zone {
            others.pop();
        }
        for other in others {
            fresh_ns = fresh_ns.min(self.ages.fresh_ns(other.id)?);
        }
        Some(now.mono_ns.saturating_sub(fresh_ns).div_ceil(MS))
    }

    /// Whom a replica has to ask: a follower its leader, a leader every zone, and its own followers where it has any.
    fn origins(&self, node: &Node) -> Vec<GroupId> {
        if !self.leads() {
            return vec![self.id];
        }
        let own = (!self.alone()).then_some(self.id);
        let others = ends::others(&node.catalog, self.id).map(|other| other.id);
        own.into_iter().chain(others).collect()
    }

    fn measure(&mut self, node: &Node, after_ms: u64) -> Vec<Question> {
        if self.shard().is_none() {
            return Vec::new();
        }
        let (group, now) = (self.id, node.now);
        let mut origins = self.origins(node);
        origins.retain(|origin| self.ages.ask(*origin, now, after_ms));
        let ask = |origin| {
            Question::new(
                To::Leader(origin),
                InnerRequest::Measure {
                    keyspace: group.keyspace,
                    shard: group.shard,
                },
                (
                    Own::Measure(Measuring {
                        group,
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
    pub(crate) fn measure_answer(&self, node: &Node) -> Result<Response, Error> {
        self.gate(node, Asked::Newest)?;
        let shard = self.whole().ok_or(Error::NotLeader { leader: None })?;
        let ages = ends::others(&node.catalog, self.id).filter_map(|other| {
            let fresh_ns = self.ages.fresh_ns(other.id)?;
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
        self.ages.hear(asked.origin, answer, is_unanswered);
        is_answered
    }

    /// Takes note of what the replica has reached.
    pub(super) fn settle_ages(&mut self, node: &Node) {
        let Machine::Data(shard) = &self.machine else {
            return;
        };
        for (origin, pending) in self.ages.take_reached(shard.meta()) {
            self.ages.advance(origin, pending.asked_ns);
            for (zone, age_ms) in pending.passed {
                let other = ends::others(&node.catalog, self.id).find(|o| o.id.zone == zone);
                let fresh_ns = pending.asked_ns.checked_sub(age_ms.saturating_mul(MS));
                if let (true, Some(other), Some(fresh_ns)) = (origin == self.id, other, fresh_ns) {
                    self.ages.advance(other.id, fresh_ns);
                }
            }
        }
    }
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
    use super::*;
    use meridian_causal::Incarnation;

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

    #[test]
    fn a_core_with_many_replicas_asks_no_more_often_than_one_with_some() {
        assert_eq!((idle_ms(1), idle_ms(128)), (1_000, 1_000));
        assert_eq!(idle_ms(1_280), 10_000);
    }
}
