//! What a replica knows of its age, by *origin*: the group it belongs to, and the groups of its shard in other zones. How that is measured:
//! `reads::levels`.
//!
//! Invariants:
//! * one question per origin is on its way, and at most [`PENDING_MAX`] answers wait to be reached;
//! * `fresh_ns` never goes back.

use std::collections::{BTreeMap, VecDeque};

use meridian_causal::{VersionVector, ZoneId};

use crate::ids::GroupId;
use crate::store::meta::ShardMeta;
use crate::time::{MS, Now};

/// Answers whose vectors a replica has not reached yet.
const PENDING_MAX: usize = 8;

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
pub(crate) struct Pending {
    pub(crate) asked_ns: u64,
    pub(crate) need: Need,
    /// Ages that the leader of the replica's own group has passed on.
    pub(crate) passed: Vec<(ZoneId, u64)>,
}

/// What the replica has to have.
pub(crate) enum Need {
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
    pub(crate) fn fresh_ns(&self, origin: GroupId) -> Option<u64> {
        self.origins.get(&origin)?.fresh_ns
    }

    /// Whether an origin has not answered when it was last asked.
    pub(crate) fn is_unanswered(&self, origin: GroupId) -> bool {
        self.origins
            .get(&origin)
            .is_some_and(|age| age.is_unanswered)
    }

    pub(crate) fn advance(&mut self, origin: GroupId, fresh_ns: u64) {
        let age = self.origins.entry(origin).or_default();
        age.fresh_ns = age.fresh_ns.max(Some(fresh_ns));
    }

    /// Whether an origin is to be asked: it is not, and was not for so long. Then it is being asked.
    pub(crate) fn ask(&mut self, origin: GroupId, now: Now, after_ms: u64) -> bool {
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
    pub(crate) fn hear(&mut self, origin: GroupId, answer: Option<Pending>, is_unanswered: bool) {
        if let Some(age) = self.origins.get_mut(&origin) {
            age.asking = false;
            age.is_unanswered = is_unanswered;
            age.pending.extend(answer);
        }
    }

    /// The answers that a replica of this state has reached, with their origins.
    pub(crate) fn take_reached(&mut self, meta: &ShardMeta) -> Vec<(GroupId, Pending)> {
        let mut reached = Vec::new();
        for (origin, age) in &mut self.origins {
            while let Some(first) = age.pending.pop_front_if(|first| first.need.is_in(meta)) {
                reached.push((*origin, first));
            }
        }
        reached
    }
}

#[cfg(test)]
mod tests {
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
}
