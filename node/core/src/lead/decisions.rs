//! Decisions on their way to the other shards of a transaction, and prepared parts that wait for one: what outlives a coordinator
//! (`transactions::recovery`).

use std::collections::{BTreeMap, BTreeSet};

use crate::api::inner::{InnerRequest, InnerResponse};
use crate::api::output::Stage;
use crate::api::request::Response;
use crate::api::transaction::{TransactionId, Verdict};
use crate::api::write::Waiter;
use crate::consensus::{Group, Proposer};
use crate::desk::pending::Own;
use crate::desk::{Desk, Question, To};
use crate::error::Error;
use crate::ids::{GroupId, ShardId};
use crate::limits::{INQUIRE_AFTER_MS, PREPARE_MS_MAX};
use crate::log::command::Op;
use crate::log::two_phase::ResolveOp;
use crate::node::Node;
use crate::shard::Shard;
use crate::time::Now;

/// How long a part is waited for before it is told again.
const SETTLE_RETRY_MS: u64 = 500;

/// Decisions followed up, and parts asked for, in one tick of a group: the rest waits for the next.
const ROUND_MAX: usize = 512;

/// Decisions that one entry forgets.
const FORGET_MAX: usize = 256;

/// What became of an attempt that the lost disk of the shard that decides knew. The client may have been told that it committed, and the
/// other parts are all that is left of it: they are kept. No entry has index 0.
const LOST: Verdict = Verdict::Committed {
    succeeded: true,
    at: 0,
};

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Decisions {
    settling: BTreeMap<TransactionId, Settling>,
    /// Every part has followed them.
    followed: Vec<TransactionId>,
    /// When it is asked what became of a prepared part.
    ask_ns: BTreeMap<TransactionId, u64>,
}

/// A decision on its way to the other parts.
#[derive(Debug)]
struct Settling {
    verdict: Verdict,
    remaining: BTreeSet<ShardId>,
    told_ns: u64,
    forgetting_ns: u64,
}

impl Settling {
    fn is_due(&self, now: Now) -> bool {
        let last = Now {
            mono_ns: self.told_ns.max(self.forgetting_ns),
            ..now
        };
        now.mono_ns >= last.after_ms(SETTLE_RETRY_MS)
    }
}

impl Decisions {
    /// There is none to pass on, or to learn.
    pub(super) fn is_empty(&self) -> bool {
        self.settling.is_empty() && self.followed.is_empty() && self.ask_ns.is_empty()
    }

    /// Begins to carry a decision to the other parts.
    fn settle(&mut self, node: &Node, shard: &Shard, id: TransactionId) -> Vec<Question> {
        let Some((at, decided)) = shard.locks().decided().get(&id) else {
            return Vec::new();
        };
        let settling = Settling {
            verdict: Verdict::Committed {
                succeeded: decided.succeeded,
                at: *at,
            },
            remaining: decided.others.iter().copied().collect(),
            told_ns: 0,
            forgetting_ns: 0,
        };
        self.settling.insert(id, settling);
        self.tell(node, shard.group(), id)
    }

    fn tell(&mut self, node: &Node, anchor: GroupId, id: TransactionId) -> Vec<Question> {
        let Some(settling) = self.settling.get_mut(&id) else {
            return Vec::new();
        };
        settling.told_ns = node.now.mono_ns;
        let (verdict, remaining) = (settling.verdict, settling.remaining.iter());
        let questions = remaining.filter_map(|shard| {
            let request = InnerRequest::Resolve {
                keyspace: anchor.keyspace,
                shard: *shard,
                id,
                verdict,
            };
            let shard = *shard;
            Some(Question::new(
                To::Leader(node.own_group(anchor.keyspace, shard)?),
                request,
                (
                    Own::Settle { anchor, id, shard },
                    node.now.after_ms(PREPARE_MS_MAX),
                ),
            ))
        });
        questions.collect()
    }

    /// A part has followed a decision. The entry that forgets those that all have followed, once there are enough.
    fn part_followed(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        id: TransactionId,
        shard: ShardId,
    ) -> Option<Op> {
        let settling = self.settling.get_mut(&id)?;
        settling.remaining.remove(&shard);
        if !settling.remaining.is_empty() {
            return None;
        }
        desk.stage(node, id, Stage::Followed);
        self.followed.push(id);
        (self.followed.len() >= FORGET_MAX).then(|| self.forget())?
    }

    /// Forgets what all parts have followed.
    fn forget(&mut self) -> Option<Op> {
        let ids = std::mem::take(&mut self.followed);
        (!ids.is_empty()).then_some(Op::Forget { ids })
    }

    /// Takes up decisions of former leaders; what was told in vain is told again. Not those that are `coordinated` still.
    fn follow_up(
        &mut self,
        node: &Node,
        shard: &Shard,
        is_coordinated: impl Fn(&TransactionId) -> bool,
    ) -> Vec<Question> {
        let decided = shard.locks().decided();
        let due = decided.keys().filter(|id| {
            let settling = self.settling.get(id);
            settling.is_none_or(|settling| settling.is_due(node.now)) && !is_coordinated(id)
        });
        let due: Vec<TransactionId> = due.take(ROUND_MAX).copied().collect();
        let mut questions = Vec::new();
        for id in due {
            match self.settling.get_mut(&id) {
                None => questions.extend(self.settle(node, shard, id)),
                Some(settling) if settling.remaining.is_empty() => {
                    settling.forgetting_ns = node.now.mono_ns;
                    self.followed.push(id);
                }
                Some(_) => questions.extend(self.tell(node, shard.group(), id)),
            }
        }
        self.settling.retain(|id, _| decided.contains_key(id));
        questions
    }

    /// Asks what became of parts that were prepared some time ago.
    fn inquire(&mut self, node: &Node, desk: &mut Desk, shard: &Shard) -> Vec<Question> {
        let (group, prepared) = (shard.group(), shard.locks().prepared());
        self.ask_ns.retain(|id, _| prepared.contains_key(id));
        let again_ns = node.now.after_ms(INQUIRE_AFTER_MS);
        let mut questions = Vec::new();
        for (id, part) in prepared {
            let ask_ns = self.ask_ns.entry(*id).or_insert(again_ns);
            if *ask_ns > node.now.mono_ns || questions.len() >= ROUND_MAX {
                continue;
            }
            *ask_ns = again_ns;
            desk.stage(node, *id, Stage::Inquired);
            let Some(anchor) = node.own_group(group.keyspace, part.anchor) else {
                continue;
            };
            let request = InnerRequest::Inquire {
                keyspace: group.keyspace,
                shard: part.anchor,
                id: *id,
            };
            questions.push(Question::new(
                To::Leader(anchor),
                request,
                (
                    Own::Inquiry { group, id: *id },
                    node.now.after_ms(PREPARE_MS_MAX),
                ),
            ));
        }
        questions
    }

    /// Begins to carry a decision to the other parts: what is to be asked.
    pub(crate) fn carry(&mut self, group: &Group, node: &Node, id: TransactionId) -> Vec<Question> {
        let Some(shard) = group.shard() else {
            return Vec::new();
        };
        self.settle(node, shard, id)
    }

    /// A part has followed a decision, or cannot be told now.
    pub(crate) fn followed(
        &mut self,
        proposer: &mut Proposer<'_>,
        node: &Node,
        desk: &mut Desk,
        id: TransactionId,
        shard: ShardId,
        result: &Result<Response, Error>,
    ) {
        let forgets = result
            .is_ok()
            .then(|| self.part_followed(node, desk, id, shard));
        if let Some(op) = forgets.flatten().filter(|_| proposer.leads()) {
            proposer.enqueue(op);
        }
    }

    /// What a leader does with time: what is to be asked.
    pub(crate) fn tick_decisions(
        &mut self,
        proposer: &mut Proposer<'_>,
        node: &Node,
        desk: &mut Desk,
        is_coordinated: impl Fn(&TransactionId) -> bool,
    ) -> Vec<Question> {
        if !proposer.is_current() {
            return Vec::new();
        }
        if let Some(op) = self.forget() {
            proposer.enqueue(op);
        }
        let Some(shard) = proposer.shard() else {
            return Vec::new();
        };
        let mut questions = self.follow_up(node, shard, is_coordinated);
        questions.extend(self.inquire(node, desk, shard));
        questions
    }
}

/// The shard that decides has said what became of a transaction.
pub(crate) fn inquired(
    proposer: &mut Proposer<'_>,
    id: TransactionId,
    result: &Result<Response, Error>,
) {
    let part = proposer
        .shard()
        .and_then(|shard| shard.locks().prepared().get(&id));
    if let Some(part) = part
        && proposer.leads()
        && let Ok(Response::Inner(inner)) = result
        && let InnerResponse::Inquired(Some(verdict)) = **inner
    {
        let verdict = match verdict {
            // Nobody knows any more whether the comparisons of the others held.
            LOST => Verdict::Committed {
                succeeded: part.holds,
                at: 0,
            },
            Verdict::Committed { .. } | Verdict::Aborted => verdict,
        };
        proposer.enqueue(Op::Resolve(ResolveOp {
            id,
            verdict,
            waiter: Waiter::default(),
        }));
    }
}

/// What this node, sure to lead the shard that decides, says of an attempt.
pub(crate) fn verdict(group: &Group, id: TransactionId, is_coordinated: bool) -> Option<Verdict> {
    let decided = group
        .shard()
        .and_then(|shard| shard.locks().decided().get(&id));
    if let Some((at, decided)) = decided {
        return Some(Verdict::Committed {
            succeeded: decided.succeeded,
            at: *at,
        });
    }
    if id.is_older_than(group.id) {
        return Some(LOST);
    }
    (!is_coordinated).then_some(Verdict::Aborted)
}
