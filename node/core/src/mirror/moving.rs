//! Moves a mirror to other nodes of its zone, the *target nodes*.
//!
//! The coordinator has the target nodes receive each cut too, and reports to the control group when
//! they have the current generation. [`crate::control`] decides when they take over.
//!
//! The order to receive a cut stays active until the target nodes have the cut, even if the zone
//! already serves it. The next cut then only has to send them the changes. The coordinator does not
//! wait for an unresponsive node, which later receives its shards in full.
//!
//! Invariant: once the coordinator has reported the handover, the current generation does not
//! change. The mirror is sealed, and no order is active.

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

/// Timeout for a request to a target node, in milliseconds.
const ANSWER_MS_MAX: u64 = 1_000;

/// How often target nodes are polled while they have nothing to receive, in milliseconds.
const PACE_MS: u64 = 300;

/// How long a sealed mirror waits for the target nodes before it continues without them, in
/// milliseconds.
const SEALED_MS_MAX: u64 = 3_000;

/// The coordinator's record of the progress of the nodes to which a mirror is moving.
#[derive(Default)]
pub(super) struct Moving {
    round: u64,
    /// The last report for each shard whose target node is responsive.
    parts: BTreeMap<ShardId, PartReport>,
    asked: BTreeSet<ShardId>,
    due_ns: u64,
    /// The current generation as known to the future coordinator.
    pointed: u64,
    told: Told,
    sealed_since: Option<Now>,
}

impl Moving {
    /// Returns whether a responsive target node has yet to receive `cut`, given as generation and
    /// view id.
    pub(super) fn lacks(&self, cut: (u64, u64)) -> bool {
        self.parts.values().any(|part| part.have != cut)
    }

    /// Returns the last report of the target node of `shard`, if that node is responsive.
    pub(super) fn part(&self, shard: ShardId) -> Option<&PartReport> {
        self.parts.get(&shard)
    }

    /// Returns the highest generation number on any target node.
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
    /// Clears the active order once its generation is current and the target nodes have it too.
    pub(super) fn finish_order(&mut self) {
        let shown = self.shown();
        let moving = &self.moving;
        let is_done =
            |order: &mut Order| (order.generation, order.cut.view) == shown && !moving.lacks(shown);
        if self.order.take_if(is_done).is_some() {
            self.hurry();
        }
    }

    /// Returns the relocation progress to report to the control group, if any. `injected_bug`
    /// treats the target nodes as having all data.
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
    /// Runs the coordinator's periodic relocation work. Returns the calls to the target nodes, and
    /// the report that is due for the control group.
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

    /// Handles a target node's progress report for a shard, or its failure to respond.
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

    /// Records which generation the future coordinator knows as current.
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
    /// Returns the calls that send the active order to the target nodes and poll their progress.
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
            // The key is empty because only the generation in the response matters.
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
    /// Returns this zone's mirror of `keyspace` and its planned move, if the mirror is being
    /// relocated.
    fn moving_mirror(&self, keyspace: KeyspaceId) -> Option<(&Mirror, &MirrorMove)> {
        let place = (keyspace, self.zone());
        let mirror = self.catalog.members.mirrors.get(&place)?;
        Some((mirror, mirror.next.as_ref()?))
    }

    /// Returns whether the target nodes are about to take over the mirror, in which case it accepts
    /// no new cut.
    pub(super) fn is_mirror_sealed(&self, keyspace: KeyspaceId) -> bool {
        let moving = self.moving_mirror(keyspace);
        moving.is_some_and(|(_, next)| next.is_sealed)
    }
}
