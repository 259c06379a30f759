//! The receiving side of anti-entropy, by which a group catches up when the sender's outbox no
//! longer has the missing effects (rule 11).
//!
//! The receiver drives a round:
//!
//! 1. It opens a view at the sender, with version vector S, and logs `CompareBegin(S)`.
//! 2. It compares the hashes of the view's key ranges with its own, and fetches and joins the key
//!    states of the ranges that differ.
//! 3. It fetches the op ids that the view stores for the missing effects.
//! 4. It logs `CompareEnd(S)`, which raises its vector to the maximum of both vectors.
//!
//! Until the round ends, the shard merges no ordered effects of an incarnation in which S is ahead.
//! If the view is lost or the receiver's leader changes, the round restarts with a new view.
//! Completed joins are kept, because joins are idempotent and commutative.

use std::collections::VecDeque;

use bytes::Bytes;
use meridian_causal::{VersionVector, ZoneId};
use meridian_storage::TolerantRead;
use rand::Rng;

use crate::api::message::Replication;
use crate::api::output::Notice;
use crate::catalog::ends::{ends, peer};
use crate::catalog::{Catalog, GroupRecord};
use crate::consensus::{Group, Proposer};
use crate::ids::Side;
use crate::limits::COMPARE_FETCH_RANGES;
use crate::log::command::{JoinAt, Op};
use crate::replication::ReplicationContext;
use crate::replication::compared::Compared;
use crate::replication::ended::{Ended, revives};
use crate::replication::receiver::Receiver;
use crate::replication::seeding::{Seeding, seed_of};
use crate::shard::anti_entropy;
use crate::time::Now;
use crate::time::clocks::APART_MS;

/// A request that has no response after this long is sent again.
const RETRY_MS: u64 = 1_000;

/// If a proposed step has not been applied after this long, the round restarts.
const LOG_MS: u64 = 10_000;

/// The number of times that a request is sent before the round restarts.
const ASKED_MAX: u32 = 10;

/// The receiving side of anti-entropy for one shard: the current round, the completed rounds, and
/// the reasons to start one.
#[derive(Default)]
pub(in crate::replication) struct AntiEntropy {
    comparing: Option<Comparing>,
    pub(in crate::replication) compared: Compared,
    pub(in crate::replication) seeding: Seeding,
    ended: Ended,
}

/// The state of one anti-entropy round on the receiving leader.
struct Comparing {
    side: Side,
    session: u64,
    phase: Phase,
    /// The sender's ranges that have not been compared yet, each as start key, end key and hash.
    ranges: VecDeque<(Bytes, Bytes, u128)>,
    asked_at: Now,
    asked: u32,
}

/// The complete key states that the sender returned for the range `[from, to)`.
struct Fetched {
    from: Bytes,
    to: Bytes,
    states: Vec<(Bytes, Bytes)>,
}

impl Comparing {
    /// Queues consecutive ranges, starting at `from`, for comparison. Returns the end key of the
    /// last range.
    fn look_at(&mut self, from: Bytes, ranges: Vec<(Bytes, u128)>) -> Bytes {
        self.asked = 0;
        let mut start = from;
        for (end, hash) in ranges {
            self.ranges.push_back((start, end.clone(), hash));
            start = end;
        }
        start
    }
}

#[derive(Clone, Debug, PartialEq)]
enum Phase {
    /// Waiting for the sender to open a view.
    Opening,
    /// Waiting for the proposed `CompareBegin` to be applied.
    Beginning(VersionVector),
    /// Waiting for the hashes of the ranges that start at this key.
    Hashing(Bytes),
    /// Waiting for the key states of this range.
    Fetching(Bytes, Bytes),
    /// Waiting for the op ids that the view stores, starting at this position.
    Recalling(Bytes),
    /// Waiting for the proposed `CompareEnd` to be applied.
    Ending,
}

impl AntiEntropy {
    /// Returns whether a round is in progress.
    pub(in crate::replication) const fn is_running(&self) -> bool {
        self.comparing.is_some()
    }

    /// Drops the current round. If its `CompareBegin` is logged, the next tick starts it again.
    pub(in crate::replication) fn cancel_round(&mut self) {
        self.comparing = None;
    }

    /// Starts the round that a successor group needs for its initial data, if any.
    pub(in crate::replication) fn start_seeding(
        &mut self,
        group: &Group,
        receiver: &mut Receiver,
        context: &mut ReplicationContext<'_>,
    ) {
        let gives_up = |side| gives_up_opening(&mut self.comparing, group, side);
        if let Some(side) = self.seeding.seed_tick(group, context, gives_up) {
            self.compare_start(group, receiver, side, context);
        }
    }

    /// Starts a round with a zone that may still have versions that expired here too early, if
    /// there is one.
    pub(in crate::replication) fn start_expiry_repair(
        &mut self,
        group: &Group,
        receiver: &mut Receiver,
        context: &mut ReplicationContext<'_>,
    ) {
        if let Some(side) = self.ended.seek_ended(group, receiver, context) {
            self.compare_start(group, receiver, side, context);
        }
    }

    /// Starts a round with `side`, unless a round is in progress.
    pub(in crate::replication) fn compare_start(
        &mut self,
        group: &Group,
        receiver: &mut Receiver,
        side: Side,
        context: &mut ReplicationContext<'_>,
    ) {
        if self.comparing.is_some() {
            return;
        }
        self.compared.begins(context.catalog);
        self.comparing = Some(Comparing {
            side,
            session: context.rng.random(),
            phase: Phase::Opening,
            ranges: VecDeque::new(),
            asked_at: context.now,
            asked: 0,
        });
        context
            .out
            .notices
            .push(Notice::Comparing { group: group.id });
        self.compare_ask(group, receiver, context);
    }

    /// Sends the request whose response the current phase waits for.
    fn compare_ask(
        &mut self,
        group: &Group,
        receiver: &mut Receiver,
        context: &mut ReplicationContext<'_>,
    ) {
        let received = group.shard().map(|shard| shard.meta().received.clone());
        let received = received.unwrap_or_default();
        let recalls_all = self.seeding.recalls_all();
        let Some(comparing) = self.comparing.as_mut() else {
            return;
        };
        comparing.asked_at = context.now;
        comparing.asked = comparing.asked.saturating_add(1);
        let (side, session) = (comparing.side, comparing.session);
        let body = match comparing.phase.clone() {
            Phase::Opening => Replication::CompareOpen { session },
            Phase::Hashing(from) => Replication::CompareHashes { session, from },
            Phase::Fetching(from, to) => Replication::CompareFetch { session, from, to },
            Phase::Recalling(from) => Replication::CompareRecall {
                session,
                from,
                received: if recalls_all {
                    VersionVector::new()
                } else {
                    received
                },
            },
            Phase::Beginning(_) | Phase::Ending => return,
        };
        let mirror = seed_of(context.catalog, group.id).filter(|(seed, _)| *seed == side);
        let node = mirror.map(|(_, node)| node);
        if let Some(node) = node.or_else(|| receiver.node_of(group.id, side, context)) {
            context.send(group.id, side, node, body);
        }
    }

    /// Handles an anti-entropy response, or a `MustCompare`, from the peer `side`.
    pub(in crate::replication) fn compare_answered(
        &mut self,
        proposer: &mut Proposer<'_>,
        receiver: &mut Receiver,
        side: Side,
        body: Replication,
        context: &mut ReplicationContext<'_>,
    ) {
        if self.compare_turned(proposer.group(), receiver, side, &body, context) {
            return;
        }
        let Some(comparing) = self
            .comparing
            .as_mut()
            .filter(|comparing| comparing.side == side)
        else {
            return;
        };
        let session = comparing.session;
        match (body, comparing.phase.clone()) {
            (
                Replication::CompareOpened {
                    session: of,
                    snapshot,
                },
                Phase::Opening,
            ) if of == session => {
                comparing.phase = Phase::Beginning(snapshot.clone());
                receiver.forget_proposed();
                proposer.enqueue(Op::CompareBegin {
                    source: side.zone,
                    snapshot,
                });
            }
            (
                Replication::CompareRanges {
                    session: of,
                    from,
                    ranges,
                },
                Phase::Hashing(asked),
            ) if of == session && from == asked => {
                let end = comparing.look_at(from, ranges);
                self.compare_next(proposer.group(), receiver, &end, context);
            }
            (
                Replication::CompareStates {
                    session: of,
                    from,
                    to,
                    states,
                },
                Phase::Fetching(asked, end),
            ) if of == session && from == asked => {
                comparing.asked = 0;
                self.compare_joined(
                    proposer,
                    receiver,
                    Fetched { from, to, states },
                    end,
                    context,
                );
            }
            (answer @ Replication::CompareRecalled { .. }, Phase::Recalling(asked)) => {
                self.compare_recalled(proposer, receiver, &asked, answer, context);
            }
            // The sender has no capacity for a view yet, or the view is no longer needed.
            (Replication::CompareLost { .. }, Phase::Opening | Phase::Ending) => {}
            (Replication::CompareLost { session: of }, _) if of == session => {
                // The next tick restarts the round if it is logged. Otherwise the next
                // `MustCompare` does.
                self.comparing = None;
            }
            // Ignore duplicate and outdated responses.
            (_, _) => {}
        }
    }

    /// Handles the messages that start a round (`MustCompare`) or show that it is unnecessary (a
    /// mirror's view that this group already holds). Returns whether the message was one of these.
    fn compare_turned(
        &mut self,
        group: &Group,
        receiver: &mut Receiver,
        side: Side,
        body: &Replication,
        context: &mut ReplicationContext<'_>,
    ) -> bool {
        if *body == Replication::MustCompare {
            self.compare_start(group, receiver, side, context);
            return true;
        }
        let Replication::CompareOpened { snapshot, .. } = body else {
            return false;
        };
        let needless = self
            .seeding
            .has_seed(group, side, snapshot, context.catalog);
        if needless {
            self.comparing = None;
        }
        needless
    }

    /// Proposes to join the fetched key states, and continues with the rest of the range or with
    /// the next ranges.
    fn compare_joined(
        &mut self,
        proposer: &mut Proposer<'_>,
        receiver: &mut Receiver,
        fetched: Fetched,
        end: Bytes,
        context: &mut ReplicationContext<'_>,
    ) {
        let Fetched { from, to, states } = fetched;
        let Some(snapshot) = snapshot(proposer.group()) else {
            // An applied entry has already ended this round.
            self.comparing = None;
            return;
        };
        if !anti_entropy::states_are_valid(&states) {
            self.comparing = None;
            let detail = format!(
                "anti-entropy repair of Raft group {} failed: cannot decode the keys and versions received from another zone",
                proposer.id()
            );
            context.out.notices.push(Notice::Damaged { detail });
            return;
        }
        proposer.enqueue(if revives(proposer.group()) {
            Op::CompareJoinAt(Box::new(JoinAt {
                ends_after_ms: ends_after_ms(context),
                snapshot,
                from,
                to: to.clone(),
                states,
            }))
        } else {
            Op::CompareJoin {
                snapshot,
                from,
                to: to.clone(),
                states,
            }
        });
        let Some(comparing) = self.comparing.as_mut() else {
            return;
        };
        if to == end {
            self.compare_next(proposer.group(), receiver, &end, context);
        } else {
            comparing.phase = Phase::Fetching(to, end);
            self.compare_ask(proposer.group(), receiver, context);
        }
    }

    /// Compares the queued ranges with the local data, and requests the next run of consecutive
    /// ranges that differ. If none differs, requests more hashes or, at the end of the shard, the
    /// op ids.
    fn compare_next(
        &mut self,
        group: &Group,
        receiver: &mut Receiver,
        last_end: &Bytes,
        context: &mut ReplicationContext<'_>,
    ) {
        let (id, engine) = (group.id, context.engine);
        let Some(comparing) = self.comparing.as_mut() else {
            return;
        };
        let mut differs: Option<(Bytes, Bytes)> = None;
        let mut count = 0;
        while count < COMPARE_FETCH_RANGES
            && let Some((from, to, hash)) = comparing.ranges.front()
        {
            // A range with a damaged value hashes differently, so it is fetched.
            let ours = match anti_entropy::range_hash(&TolerantRead(engine), id, from, to) {
                Ok(ours) => ours,
                Err(error) => {
                    context.out.unreadable(&error);
                    return;
                }
            };
            if ours != *hash {
                let begins_at = differs.map_or_else(|| from.clone(), |(begins_at, _)| begins_at);
                differs = Some((begins_at, to.clone()));
                count += 1;
            } else if differs.is_some() {
                break;
            }
            comparing.ranges.pop_front();
        }
        comparing.phase = if let Some((from, to)) = differs {
            Phase::Fetching(from, to)
        } else if last_end.is_empty() {
            Phase::Recalling(Bytes::new())
        } else {
            Phase::Hashing(last_end.clone())
        };
        self.compare_ask(group, receiver, context);
    }

    /// Proposes to store a page of the view's op ids. Then requests the next page, or proposes the
    /// end of the round.
    fn compare_recalled(
        &mut self,
        proposer: &mut Proposer<'_>,
        receiver: &mut Receiver,
        asked: &Bytes,
        answer: Replication,
        context: &mut ReplicationContext<'_>,
    ) {
        let comparing = self.comparing.as_mut();
        let (
            Some(comparing),
            Replication::CompareRecalled {
                session,
                from,
                next,
                floor_ms,
                operations,
            },
        ) = (comparing, answer)
        else {
            return;
        };
        if session != comparing.session || from != *asked {
            return;
        }
        comparing.asked = 0;
        let side = comparing.side;
        let floor_ms = floor_of(proposer.group(), side, floor_ms);
        let Some(snapshot) = snapshot(proposer.group()) else {
            // An applied entry has already ended this round.
            self.comparing = None;
            return;
        };
        proposer.enqueue(Op::CompareRemember {
            snapshot: snapshot.clone(),
            floor_ms,
            operations,
        });
        let Some(comparing) = self.comparing.as_mut() else {
            return;
        };
        if next.is_empty() {
            comparing.phase = Phase::Ending;
            proposer.enqueue(Op::CompareEnd { snapshot });
        } else {
            comparing.phase = Phase::Recalling(next);
            self.compare_ask(proposer.group(), receiver, context);
        }
    }

    /// Advances the round after a turn, if the `CompareBegin` or `CompareEnd` that it waits for has
    /// been applied.
    pub(in crate::replication) fn compare_proceed(
        &mut self,
        group: &Group,
        receiver: &mut Receiver,
        context: &mut ReplicationContext<'_>,
    ) {
        let applied = snapshot(group);
        let Some(comparing) = self.comparing.as_mut() else {
            return;
        };
        match &comparing.phase {
            Phase::Beginning(snapshot) if applied.as_ref() == Some(snapshot) => {
                comparing.phase = Phase::Hashing(Bytes::new());
                comparing.asked = 0;
                self.compare_ask(group, receiver, context);
            }
            Phase::Ending if applied.is_none() => {
                let side = comparing.side;
                self.comparing = None;
                self.ended.asked(side);
                self.compared.ends(side);
                self.seeding.compared_with(group, side, context.catalog);
                receiver.forget_proposed();
                context
                    .out
                    .notices
                    .push(Notice::Compared { group: group.id });
            }
            Phase::Opening
            | Phase::Beginning(_)
            | Phase::Hashing(_)
            | Phase::Fetching(..)
            | Phase::Recalling(_)
            | Phase::Ending => {}
        }
    }

    /// Resends a request that has timed out, and restarts a round that a former leader left open.
    pub(in crate::replication) fn compare_retry(
        &mut self,
        proposer: &mut Proposer<'_>,
        receiver: &mut Receiver,
        context: &mut ReplicationContext<'_>,
    ) {
        let logged = proposer
            .shard()
            .and_then(|shard| shard.meta().compare.as_ref())
            .map(|compare| compare.source);
        self.compare_with_none(proposer.group(), context.catalog);
        let Some(comparing) = self.comparing.as_ref() else {
            // The log records only the zone. Any peer that holds the shard is equally suitable,
            // because the round uses a new view.
            let side = logged.and_then(|zone| {
                if let Some((seed, _)) = seed_of(context.catalog, proposer.id())
                    && seed.zone == zone
                {
                    return Some(seed);
                }
                let at = |group: &&GroupRecord| group.id.zone == zone;
                let named = ends(context.catalog, proposer.id()).find(at);
                let any = || ends(context.catalog, proposer.id()).next();
                named.or_else(any).map(|group| Side::from(group.id))
            });
            match (side, logged) {
                (Some(side), _) => self.compare_start(proposer.group(), receiver, side, context),
                (None, Some(zone)) => compare_abandon(proposer, zone),
                (None, None) => {}
            }
            return;
        };
        if context.now.mono_ns < comparing.asked_at.after_ms(RETRY_MS) {
            return;
        }
        let side = comparing.side;
        let waits_for_log = matches!(comparing.phase, Phase::Beginning(_) | Phase::Ending);
        if waits_for_log {
            // Apply may have rejected the entry, in which case the round would never advance.
            if context.now.mono_ns >= comparing.asked_at.after_ms(LOG_MS) {
                self.comparing = None;
            }
        } else if comparing.asked < ASKED_MAX {
            self.compare_ask(proposer.group(), receiver, context);
        } else if comparing.asked >= ASKED_MAX {
            // Another zone may be more responsive. If no round is logged, the next `MustCompare`
            // starts a new one.
            let next = others_in_turn(context, proposer.group(), side);
            self.comparing = None;
            if logged.is_some() {
                self.compare_start(proposer.group(), receiver, next, context);
            }
        }
    }

    /// Cancels the round if its peer no longer exists, because the predecessor keyspace has been
    /// removed.
    fn compare_with_none(&mut self, group: &Group, catalog: &Catalog) {
        let comparing = self.comparing.as_ref();
        let gone = comparing.is_some_and(|comparing| {
            let is_seed =
                seed_of(catalog, group.id).is_some_and(|(seed, _)| seed == comparing.side);
            !is_seed && peer(catalog, group.id, comparing.side).is_none()
        });
        if gone {
            self.comparing = None;
        }
    }
}

/// Cancels the round with `side` if its view has not been opened. Returns false if the view has
/// been opened, or if the round is with another peer.
fn gives_up_opening(comparing: &mut Option<Comparing>, group: &Group, side: Side) -> bool {
    let logged = snapshot(group).is_some();
    let opening = comparing
        .as_ref()
        .is_none_or(|comparing| comparing.side == side && comparing.phase == Phase::Opening);
    if opening && !logged {
        *comparing = None;
    }
    opening && !logged
}

fn snapshot(group: &Group) -> Option<VersionVector> {
    let compare = group.shard()?.meta().compare.as_ref()?;
    Some(compare.snapshot.clone())
}

/// Returns the op id floor to adopt from `side`, or 0 for none. Within one keyspace, each zone
/// deduplicates only its own retries. A group that takes over from another keyspace must handle all
/// retries of that keyspace.
fn floor_of(group: &Group, side: Side, floor_ms: u64) -> u64 {
    let takes_over = side.keyspace != group.id.keyspace;
    if takes_over { floor_ms } else { 0 }
}

/// Ends a logged round for which no peer is left, by proposing a round with an empty vector that
/// ends immediately.
///
/// This happens if another round had begun just as an alter moved the keyspace's name. The name
/// moves only once this group has all the data, so nothing is missing.
fn compare_abandon(proposer: &mut Proposer<'_>, source: ZoneId) {
    if proposer.queued() > 0 {
        return;
    }
    let snapshot = VersionVector::new();
    proposer.enqueue(Op::CompareBegin {
        source,
        snapshot: snapshot.clone(),
    });
    proposer.enqueue(Op::CompareEnd { snapshot });
}

/// Returns the expiry time after which a version is certainly still live, whichever clock another
/// zone uses. Returns `u64::MAX`, which revives no version, while the agreed clock is unknown.
fn ends_after_ms(context: &ReplicationContext<'_>) -> u64 {
    let now_ms = context.now.wall_ms.saturating_add(APART_MS);
    if context.is_certain { now_ms } else { u64::MAX }
}

/// Returns the peer after `side` in round-robin order.
fn others_in_turn(context: &ReplicationContext<'_>, group: &Group, side: Side) -> Side {
    let sides: Vec<Side> = ends(context.catalog, group.id)
        .map(|other| other.id.into())
        .collect();
    let after = sides.iter().copied().find(|other| *other > side);
    after.or(sides.first().copied()).unwrap_or(side)
}
