//! The read level `zones(n)`, which queries all zones of the keyspace concurrently and combines the
//! first n responses.
//!
//! * `async`: each zone returns its latest state, using a read index at its leader. The responses
//!   are merged with a CRDT join, so a version that any of those zones knows to be superseded does
//!   not reappear.
//! * `sync` and `snapshot`: all zones follow one log. Each zone returns the state that it has
//!   (`zone_state`), except that the home zone of a `snapshot` keyspace uses a read index. The
//!   response from the latest point in the log is returned. A version that only an earlier response
//!   contains has been superseded or dropped.
//!
//! In both cases, the result lists the zones that have each sibling. In `async` and `sync`
//! keyspaces, if a key was written at level `zones(w)` and w + r exceeds the number of zones, a
//! read of r zones returns that write or one that superseded it.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Dot, SiblingSet, VersionVector, ZoneId};

use crate::api::inner::{InnerRequest, InnerResponse};
use crate::api::levels::{Held, Session, Shown};
use crate::api::origin::Origin;
use crate::api::request::{Answer, Query, Read, ReadLevel, Response};
use crate::catalog::mirrors::{mirror_node, mirror_zones};
use crate::catalog::policy::Mode;
use crate::catalog::{Policy, ends};
use crate::desk::pending::{Asked, Own, ZoneAnswer};
use crate::desk::{Desk, Question, Routed, To};
use crate::error::Error;
use crate::ids::{GroupId, NodeId};
use crate::limits::ZONE_READS_MAX;
use crate::node::Node;

/// Maximum number of requests to one zone for one read. A request is repeated each time that it
/// reaches a node that is not the leader.
const ATTEMPTS_MAX: u32 = 3;

/// The `zones(n)` reads that are in progress on this core.
#[derive(Default)]
pub(crate) struct ZoneReads {
    open: BTreeMap<u64, ZoneRead>,
    next: u64,
}

struct ZoneRead {
    origin: Origin,
    /// The group to which the read was routed.
    group: GroupId,
    deadline_ns: u64,
    read: Read,
    key: Bytes,
    need: usize,
    /// Whether all zones follow one log, as in `sync` and `snapshot` keyspaces.
    one_log: bool,
    /// The number of zones that may still respond.
    open: usize,
    found: Found,
}

/// The zones to query for one read, each with the target of its request, and the key to read.
struct Zones {
    asked: Vec<(ZoneId, Asked)>,
    /// Whether all zones follow one log, as in `sync` and `snapshot` keyspaces.
    one_log: bool,
    key: Bytes,
}

/// The state of the key in each zone that has responded.
type Found = BTreeMap<ZoneId, Held>;

impl ZoneRead {
    /// Returns whether enough zones have responded, and their responses cover every write that the
    /// read's session has seen.
    fn is_enough(&self) -> bool {
        let session = self.read.session.as_deref();
        let heeded = session.is_none_or(|session| {
            session.after.is_empty() || seen_by(&self.found, self.one_log).includes(&session.after)
        });
        self.found.len() >= self.need && heeded
    }

    fn question(&self, answer: ZoneAnswer) -> Question {
        let (to, request) = match answer.asked {
            Asked::Leader(group) => {
                let read = Read {
                    level: ReadLevel::Linearizable,
                    session: Some(Box::<Session>::default()),
                    ..self.read.clone()
                };
                let request = InnerRequest::Read {
                    shard: group.shard,
                    read: Box::new(read),
                };
                (To::Leader(group), request)
            }
            Asked::Holder(node, shard) => {
                let request = InnerRequest::Held {
                    keyspace: self.read.keyspace,
                    shard,
                    key: self.key.clone(),
                };
                (To::Node(node), request)
            }
        };
        Question::new(to, request, (Own::ZoneRead(answer), self.deadline_ns))
    }
}

impl ZoneReads {
    /// Cancels the reads that were routed to `group`, which is being removed from this core.
    /// Returns their origins so that the caller can respond.
    pub(crate) fn give_up(&mut self, group: GroupId) -> Vec<Origin> {
        let ended = self.open.extract_if(.., |_, one| one.group == group);
        ended.map(|(_, one)| one.origin).collect()
    }

    /// Cancels all reads because the core has stopped serving requests. Returns their origins so
    /// that the caller can respond.
    pub(crate) fn give_up_all(&mut self) -> impl Iterator<Item = Origin> {
        let ended = std::mem::take(&mut self.open);
        ended.into_values().map(|one| one.origin)
    }
}

impl ZoneReads {
    /// Starts a read of `count` zones. Returns one call for each zone of the keyspace.
    pub(super) fn begin(
        &mut self,
        node: &Node,
        routed: &Routed,
        read: Read,
        count: u16,
    ) -> Result<Vec<Question>, Error> {
        let Zones {
            asked,
            one_log,
            key,
        } = node.zones_to_ask(routed.group, &read, count)?;
        if self.open.len() >= ZONE_READS_MAX {
            let what = "the table of pending multi-zone reads".to_owned();
            return Err(Error::Overloaded { what });
        }
        self.next = self.next.saturating_add(1);
        let one = ZoneRead {
            origin: routed.origin,
            group: routed.group,
            deadline_ns: Node::answer_by(node.now, routed.deadline_ns),
            read,
            key,
            need: usize::from(count),
            one_log,
            open: asked.len(),
            found: Found::new(),
        };
        let questions = asked.into_iter().map(|(zone, asked)| {
            one.question(ZoneAnswer {
                id: self.next,
                zone,
                asked,
                attempts: 1,
            })
        });
        let questions = questions.collect();
        self.open.insert(self.next, one);
        Ok(questions)
    }

    /// Handles one zone's response or failure, and completes the read if possible. Returns a retry
    /// if the request reached a node that is not the leader.
    pub(crate) fn answered(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        answer: ZoneAnswer,
        result: Result<Response, Error>,
    ) -> Option<Question> {
        let is_named = matches!(result, Err(Error::NotLeader { leader: Some(_) }));
        let asks_leader = matches!(answer.asked, Asked::Leader(_));
        let asked_again = is_named && asks_leader && answer.attempts < ATTEMPTS_MAX;
        let one = self.open.get_mut(&answer.id)?;
        if asked_again && node.now.mono_ns < one.deadline_ns {
            return Some(one.question(ZoneAnswer {
                attempts: answer.attempts.saturating_add(1),
                ..answer
            }));
        }
        one.open = one.open.saturating_sub(1);
        if let Some(held) = result.ok().and_then(held_of) {
            one.found.insert(answer.zone, held);
        }
        if one.is_enough() || one.open == 0 {
            self.finish(node, desk, answer.id);
        }
        None
    }

    fn finish(&mut self, node: &Node, desk: &mut Desk, id: u64) {
        let Some(one) = self.open.remove(&id) else {
            return;
        };
        let result = if one.is_enough() {
            let shown = put_together(one.found, one.one_log, node.config.node);
            Ok(Response::Read(Answer::Shown(Box::new(shown))))
        } else if one.found.len() >= one.need {
            Err(Error::Stale {
                behind_ms: None,
                node: None,
            })
        } else {
            Err(Error::ZonesShort {
                zones: one.found.into_keys().collect(),
                need: u16::try_from(one.need).unwrap_or(u16::MAX),
            })
        };
        desk.answer(one.origin, result);
    }

    /// Completes the reads whose deadline has passed, using the responses received so far.
    pub(super) fn expire(&mut self, node: &Node, desk: &mut Desk) {
        let late = self.open.iter();
        let late = late.filter(|(_, one)| one.deadline_ns <= node.now.mono_ns);
        let late: Vec<u64> = late.map(|(id, _)| *id).collect();
        for id in late {
            self.finish(node, &mut *desk, id);
        }
    }
}

impl Node {
    /// Validates a `zones(n)` read, and determines the target to query in each zone of the
    /// keyspace.
    fn zones_to_ask(&self, group: GroupId, read: &Read, count: u16) -> Result<Zones, Error> {
        let keyspace = self.catalog.keyspaces.get(&read.keyspace);
        let policy = &keyspace.ok_or(Error::KeyspaceNotFound)?.policy;
        let Query::Get { key } = &read.query else {
            let level =
                format!("the read level zones:{count} can be used only to read a single key");
            return Err(Error::LevelUnsupported { level });
        };
        let asked = match policy.mode {
            Mode::Async => self.zones_of_groups(group),
            Mode::Sync => self.zones_of_replicas(group, policy),
            Mode::Snapshot => self.zones_of_mirrors(group, policy),
        };
        if count == 0 || usize::from(count) > policy.zones.len() {
            let message = format!(
                "invalid read level zones:{count}: the number must be between 1 and {}, the number of zones of the keyspace",
                policy.zones.len()
            );
            return Err(Error::InvalidArgument { message });
        }
        Ok(Zones {
            asked,
            one_log: policy.mode != Mode::Async,
            key: key.clone(),
        })
    }

    /// Returns the shard's group leader in each zone of an `async` keyspace, starting with this
    /// zone.
    fn zones_of_groups(&self, own: GroupId) -> Vec<(ZoneId, Asked)> {
        let others = ends::others(&self.catalog, own).map(|other| other.id);
        std::iter::once(own)
            .chain(others)
            .map(|group| (group.zone, Asked::Leader(group)))
            .collect()
    }

    fn zones_of_replicas(&self, group: GroupId, policy: &Policy) -> Vec<(ZoneId, Asked)> {
        let voters = self.placed(group).map_or(&[][..], |record| &record.voters);
        let mut zones: BTreeMap<ZoneId, Asked> = BTreeMap::new();
        for node in voters.iter().map(|voter| voter.node()) {
            let record = self.catalog.nodes.get(&node);
            if let Some(zone) = record.map(|record| record.zone)
                && policy.zones.contains(&zone)
            {
                zones
                    .entry(zone)
                    .or_insert(Asked::Holder(node, group.shard));
            }
        }
        zones.into_iter().collect()
    }

    fn zones_of_mirrors(&self, group: GroupId, policy: &Policy) -> Vec<(ZoneId, Asked)> {
        let home = policy.home.map(|home| (home, Asked::Leader(group)));
        let mirrors = mirror_zones(&self.catalog, group.keyspace).into_iter();
        let mirrors = mirrors.filter_map(|zone| {
            let node = mirror_node(&self.catalog, (group.keyspace, group.shard), zone)?;
            Some((zone, Asked::Holder(node, group.shard)))
        });
        home.into_iter().chain(mirrors).collect()
    }
}

/// Extracts the state of the key from a zone's response.
fn held_of(response: Response) -> Option<Held> {
    if let Response::Inner(inner) = response {
        let InnerResponse::Held(held) = *inner else {
            return None;
        };
        return Some(*held);
    }
    let Response::Read(answer) = response else {
        return None;
    };
    let Answer::Shown(shown) = answer else {
        return Held::of_mirror(answer);
    };
    let Answer::Key(set) = shown.answer else {
        return None;
    };
    Some(Held::of_home(set, shown.seen))
}

fn latest(found: &Found) -> Option<&Held> {
    found.values().max_by_key(|held| held.rank)
}

/// Returns the version vector of the responses that make up the result: the latest one with a
/// single log, and otherwise the join of all.
fn seen_by(found: &Found, one_log: bool) -> VersionVector {
    if one_log {
        return latest(found).map_or_else(VersionVector::new, |held| held.seen.clone());
    }
    let mut seen = VersionVector::new();
    for held in found.values() {
        seen.join(&held.seen);
    }
    seen
}

/// Combines the zones' responses into one result. With a single log, the latest response is used.
/// Otherwise all responses are joined.
fn put_together(found: Found, one_log: bool, by: NodeId) -> Shown {
    let seen = seen_by(&found, one_log);
    let mut set = SiblingSet::new();
    if one_log {
        if let Some(latest) = latest(&found) {
            set.clone_from(&latest.set);
        }
    } else {
        for held in found.values() {
            set.merge(&held.set);
        }
    }
    let holders = |dot: Dot| {
        let holds = |held: &Held| held.set.siblings().iter().any(|sibling| sibling.dot == dot);
        let zones = found.iter().filter(|(_, held)| holds(held));
        zones.map(|(zone, _)| *zone).collect()
    };
    let dots = set.siblings().iter().map(|sibling| sibling.dot);
    let mirrors = found
        .iter()
        .filter_map(|(zone, held)| Some((*zone, held.mirror?)));
    Shown {
        by,
        seen,
        age_ms: None,
        zones: found.keys().copied().collect(),
        held: dots.map(|dot| (dot, holders(dot))).collect(),
        mirrors: mirrors.collect(),
        answer: Answer::Key(set),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;
    use meridian_causal::{CausalContext, Content, Hlc, Incarnation, Sibling};

    fn wrote(set: &mut SiblingSet, zone: u16, replaced: &CausalContext) -> Dot {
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

    fn found(sets: Vec<SiblingSet>) -> Found {
        let held = (1..).zip(sets).map(|(rank, set)| Held {
            rank,
            set,
            seen: VersionVector::new(),
            mirror: None,
        });
        (1..).map(ZoneId).zip(held).collect()
    }

    #[test]
    fn every_sibling_is_shown_with_the_zones_that_hold_it() {
        let (mut one, mut two) = (SiblingSet::new(), SiblingSet::new());
        let a = wrote(&mut one, 1, &CausalContext::new());
        two.merge(&one);
        let b = wrote(&mut two, 2, &CausalContext::new());
        let shown = put_together(found(vec![one, two]), false, NodeId(1));
        let (first, second) = (ZoneId(1), ZoneId(2));
        assert_eq!(
            shown.held,
            vec![(a, vec![first, second]), (b, vec![second])]
        );
    }

    #[test]
    fn what_a_zone_has_seen_superseded_does_not_come_back() {
        let (mut one, mut two) = (SiblingSet::new(), SiblingSet::new());
        let a = wrote(&mut one, 1, &CausalContext::new());
        two.merge(&one);
        let b = wrote(&mut two, 2, &CausalContext::from_dot(a));
        let shown = put_together(found(vec![one, two]), false, NodeId(1));
        assert_eq!(shown.held, vec![(b, vec![ZoneId(2)])]);
    }

    #[test]
    fn in_one_log_the_latest_answer_is_shown_and_what_it_has_dropped_does_not_come_back() {
        let (mut one, mut two) = (SiblingSet::new(), SiblingSet::new());
        let a = wrote(&mut one, 1, &CausalContext::new());
        two.merge(&one);
        let shown = put_together(found(vec![SiblingSet::new(), two]), true, NodeId(1));
        assert_eq!(shown.held, vec![(a, vec![ZoneId(2)])], "it came later");
        let shown = put_together(found(vec![one, SiblingSet::new()]), true, NodeId(1));
        assert_eq!(shown.held, vec![], "it has gone since");
        assert_eq!(shown.zones, vec![ZoneId(1), ZoneId(2)]);
    }

    #[test]
    fn a_mirror_is_named_with_what_it_shows_and_the_home_is_ahead_of_it() {
        let stamp = crate::api::mirror::MirrorStamp {
            generation: 4,
            view: 9,
            cut_ms: u64::MAX - 1,
            age_ms: 5,
        };
        let mut old = SiblingSet::new();
        let a = wrote(&mut old, 1, &CausalContext::new());
        let mut new = old.clone();
        new.merge(&old);
        let mirrored = Answer::Mirrored(Box::new(Answer::Key(old)), stamp);
        let mirror = held_of(Response::Read(mirrored)).unwrap();
        let home = Held::of_home(SiblingSet::new(), VersionVector::new());
        let found = Found::from([(ZoneId(1), home), (ZoneId(2), mirror.clone())]);
        let shown = put_together(found, true, NodeId(1));
        assert_eq!(shown.held, vec![]);
        assert_eq!(shown.mirrors, vec![(ZoneId(2), stamp)]);
        let shown = put_together(Found::from([(ZoneId(2), mirror)]), true, NodeId(1));
        assert_eq!(shown.held, vec![(a, vec![ZoneId(2)])]);
        assert!(held_of(Response::ViewClosed).is_none());
    }
}
