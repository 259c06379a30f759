//! A mirror that moves to other nodes: the holder has these receive each cut too, and tells the control group when they have what the
//! zone shows ([`crate::control`] decides).
//!
//! A cut stays ordered until they have it, though the zone shows it by then: so the next one brings them only what has changed. Nobody
//! waits for a node that does not answer; what it lacks then comes to it whole.
//!
//! Invariant: once it is told that they take over, no other generation is shown: the mirror is sealed, and nothing is ordered.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Due, Mirrors, Zone};
use crate::api::inner::{InnerRequest, InnerResponse};
use crate::api::mirror::{Order, PartReport};
use crate::api::request::{Answer, Response};
use crate::catalog::mirrors::{Mirror, MirrorMove};
use crate::catalog::{AlterReport, Keyspace, MirrorStep};
use crate::config::BugSwitch;
use crate::desk::pending::{MirrorAsk, Own};
use crate::desk::{Question, To};
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::node::Node;
use crate::replica::told::Told;
use crate::time::Now;

/// How long an answer may take, in milliseconds.
const ANSWER_MS_MAX: u64 = 1_000;

/// How often nodes that have nothing to receive are asked, in milliseconds.
const PACE_MS: u64 = 300;

/// How long a sealed mirror waits for the next nodes until it goes on without them, in milliseconds.
const SEALED_MS_MAX: u64 = 3_000;

/// The next nodes, as the holder knows them.
#[derive(Default)]
pub(super) struct Moving {
    round: u64,
    /// What those have said that answer.
    parts: BTreeMap<ShardId, PartReport>,
    asked: BTreeSet<ShardId>,
    due_ns: u64,
    /// The generation that the next holder knows to be shown.
    pointed: u64,
    told: Told,
    sealed_since: Option<Now>,
}

impl Moving {
    /// Whether somebody who answers has yet to receive a cut.
    pub(super) fn lacks(&self, cut: (u64, u64)) -> bool {
        self.parts.values().any(|part| part.have != cut)
    }

    /// What the node has said that a shard moves to, if it answers.
    pub(super) fn part(&self, shard: ShardId) -> Option<&PartReport> {
        self.parts.get(&shard)
    }

    /// The greatest number that a generation has on the next nodes.
    pub(super) fn greatest(&self) -> u64 {
        let parts = self.parts.values();
        parts.map(PartReport::greatest).max().unwrap_or(0)
    }

    fn has_all(&self, mirror: &Mirror, shown: (u64, u64)) -> bool {
        let has = |shard| {
            self.parts
                .get(&shard)
                .is_some_and(|part| part.have == shown)
        };
        let holder = mirror.moving().next().filter(|(shard, _)| shard.0 == 0);
        mirror.moving().all(|(shard, _)| has(shard))
            && (holder.is_none() || self.pointed == shown.0)
    }
}

impl Zone {
    /// Ends an order that is shown, once the next nodes have it too.
    pub(super) fn finish_order(&mut self) {
        let shown = self.shown();
        let moving = &self.moving;
        let is_done =
            |order: &mut Order| (order.generation, order.cut.view) == shown && !moving.lacks(shown);
        if self.order.take_if(is_done).is_some() {
            self.hurry();
        }
    }

    /// What the control group should know now. `planted`: the next nodes are taken to have everything.
    fn step(
        &mut self,
        now: Now,
        mirror: &Mirror,
        next: &MirrorMove,
        planted: BugSwitch,
    ) -> Option<MirrorStep> {
        if !next.is_sealed {
            self.moving.sealed_since = None;
        }
        if self.is_writing() {
            return None;
        }
        let has_all = planted.is_on() || self.moving.has_all(mirror, self.shown());
        if !next.is_sealed {
            return has_all.then_some(MirrorStep::Filled);
        }
        if self.order.is_some() {
            return None;
        }
        let since = *self.moving.sealed_since.get_or_insert(now);
        let is_late = now.mono_ns >= since.after_ms(SEALED_MS_MAX);
        match (has_all, is_late) {
            (true, _) => Some(MirrorStep::HandedOver),
            (false, true) => Some(MirrorStep::Behind),
            (false, false) => None,
        }
    }
}

impl Mirrors {
    /// What the holder does for the next nodes: what is to be asked, and what the control group is to know.
    pub(super) fn tend_move(&mut self, node: &Node, keyspace: KeyspaceId) -> (Vec<Question>, Due) {
        let mirror = node.catalog.members.mirrors.get(&(keyspace, node.zone()));
        let Some(zone) = self.zones.get_mut(&keyspace) else {
            return (Vec::new(), None);
        };
        let Some((mirror, next)) = mirror.and_then(|mirror| Some((mirror, mirror.next.as_ref()?)))
        else {
            zone.moving = Moving::default();
            zone.finish_order();
            return (Vec::new(), None);
        };
        if zone.moving.round != next.round {
            zone.moving = Moving {
                round: next.round,
                ..Moving::default()
            };
        }
        zone.renumber();
        let found = node.catalog.keyspaces.get(&keyspace);
        let at_rest = found.is_some_and(Keyspace::is_at_rest);
        let planted = node.config.planted.mirror_moves_empty;
        let step = zone.step(node.now, mirror, next, planted);
        let questions = zone.ask_next(node.now, keyspace, mirror);
        let step = step.filter(|_| at_rest);
        let told = step.and_then(|step| zone.tell_step(node, keyspace, step));
        (questions, told)
    }

    /// One of the next nodes says how far it is, or does not answer.
    pub(super) fn next_part_reported(
        &mut self,
        keyspace: KeyspaceId,
        shard: ShardId,
        round: u64,
        result: Result<Response, Error>,
    ) {
        let zone = self.zones.get_mut(&keyspace);
        let Some(zone) = zone.filter(|zone| zone.moving.round == round) else {
            return;
        };
        zone.moving.asked.remove(&shard);
        zone.moving.parts.remove(&shard);
        if let Ok(Response::Inner(inner)) = result
            && let InnerResponse::MirrorPart(report) = *inner
            && !report.lost
        {
            zone.moving.parts.insert(shard, report);
        }
        zone.finish_order();
    }

    /// The next holder says what it knows to be shown.
    pub(super) fn next_holder_shows(
        &mut self,
        keyspace: KeyspaceId,
        round: u64,
        result: Result<Response, Error>,
    ) {
        let zone = self.zones.get_mut(&keyspace);
        if let Some(zone) = zone.filter(|zone| zone.moving.round == round) {
            zone.moving.pointed = match result {
                Ok(Response::Read(Answer::Mirrored(_, stamp))) => stamp.generation,
                Ok(_) | Err(_) => 0,
            };
        }
    }
}

impl Zone {
    /// Has the next nodes receive what is ordered, and hears how far they are.
    fn ask_next(&mut self, now: Now, keyspace: KeyspaceId, mirror: &Mirror) -> Vec<Question> {
        let is_due = now.mono_ns >= self.moving.due_ns;
        if !is_due && self.order.is_none() {
            return Vec::new();
        }
        let (pointed, round) = (self.shown().0, self.moving.round);
        let deadline_ns = now.after_ms(ANSWER_MS_MAX);
        if is_due {
            self.moving.due_ns = now.after_ms(PACE_MS);
        }
        let own = |ask| (Own::Mirror { keyspace, ask }, deadline_ns);
        let mut questions = Vec::new();
        for (shard, node) in mirror.moving() {
            if self.moving.asked.insert(shard) {
                let request = InnerRequest::MirrorReceive {
                    keyspace,
                    shard,
                    order: self.order.clone(),
                    pointed,
                };
                let own = own(MirrorAsk::NextPart { shard, round });
                questions.push(Question::new(To::Node(node), request, own));
            }
        }
        let holder = mirror.moving().next().filter(|(shard, _)| shard.0 == 0);
        if let Some((shard, node)) = holder.filter(|_| is_due) {
            // Of no key: it is the generation of the answer that counts.
            let request = InnerRequest::Held {
                keyspace,
                shard,
                key: Bytes::new(),
            };
            let own = own(MirrorAsk::NextHolder { round });
            questions.push(Question::new(To::Node(node), request, own));
        }
        questions
    }

    fn tell_step(&mut self, node: &Node, keyspace: KeyspaceId, step: MirrorStep) -> Due {
        let report = AlterReport::Mirror {
            zone: node.zone(),
            round: self.moving.round,
            step,
        };
        let told = &mut self.moving.told;
        told.is_due(&report, node.now).then(|| {
            let group = node.home_group(keyspace, ShardId(0));
            ((group, report), told.attempts)
        })
    }
}

impl Node {
    /// The mirror of a keyspace in this zone, if it moves.
    fn moving_mirror(&self, keyspace: KeyspaceId) -> Option<(&Mirror, &MirrorMove)> {
        let place = (keyspace, self.zone());
        let mirror = self.catalog.members.mirrors.get(&place)?;
        Some((mirror, mirror.next.as_ref()?))
    }

    /// Whether the next nodes are about to take over, so that no other cut is taken.
    pub(super) fn is_mirror_sealed(&self, keyspace: KeyspaceId) -> bool {
        let moving = self.moving_mirror(keyspace);
        moving.is_some_and(|(_, next)| next.is_sealed)
    }
}
