//! The leader's part in completing transactions over several shards, which must continue even if
//! the coordinator has failed.
//!
//! An anchor shard's leader sends each commit decision to the participants until all have applied
//! it. A participant's leader queries the anchor about prepared transactions that have no decision
//! yet. `transactions::recovery` describes the protocol.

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

/// How long the leader waits for a participant's response before it sends the decision again.
const SETTLE_RETRY_MS: u64 = 500;

/// The maximum number of decisions that are sent, and of inquiries that are made, in one tick of a
/// group. The rest wait for the next tick.
const ROUND_MAX: usize = 512;

/// The number of completed decisions that are batched into one `Forget` entry.
const FORGET_MAX: usize = 256;

/// The verdict on an attempt whose anchor shard has since lost its disk.
///
/// The client may already have been notified of a commit, and the participants' prepared writes are
/// all that remains of the transaction, so they are committed. Index 0 distinguishes this verdict,
/// because no log entry has that index.
const LOST: Verdict = Verdict::Committed {
    succeeded: true,
    at: 0,
};

/// The commit decisions that a leader is sending to participants, and the inquiry timers of its own
/// prepared transactions.
#[derive(Debug, Default)]
pub(crate) struct Decisions {
    settling: BTreeMap<TransactionId, Settling>,
    /// The decisions that every participant has applied, to be removed by the next `Forget` entry.
    followed: Vec<TransactionId>,
    /// For each prepared transaction, the time at which its anchor is next queried for the verdict.
    ask_ns: BTreeMap<TransactionId, u64>,
}

/// The progress of sending one commit decision to its participants.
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
    /// Returns whether there is no decision to send, to forget or to wait for.
    pub(super) fn is_empty(&self) -> bool {
        self.settling.is_empty() && self.followed.is_empty() && self.ask_ns.is_empty()
    }

    /// Starts to send a stored decision to its participants. Returns the `Resolve` calls to make.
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

    /// Records that a participant has applied a decision. Returns a `Forget` operation once
    /// `FORGET_MAX` decisions have been applied by all their participants.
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

    /// Returns the `Forget` operation for the decisions that all participants have applied, if
    /// there are any.
    fn forget(&mut self) -> Option<Op> {
        let ids = std::mem::take(&mut self.followed);
        (!ids.is_empty()).then_some(Op::Forget { ids })
    }

    /// Resumes the delivery of decisions made by former leaders, and resends those that have not
    /// been acknowledged. Skips the attempts for which `is_coordinated` is true, because their
    /// coordinator is still active.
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

    /// Returns the `Inquire` calls for transactions that have been prepared for a while without a
    /// verdict.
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

    /// Starts to send a decision that was just applied to its participants. Returns the calls to
    /// make.
    pub(crate) fn carry(&mut self, group: &Group, node: &Node, id: TransactionId) -> Vec<Question> {
        let Some(shard) = group.shard() else {
            return Vec::new();
        };
        self.settle(node, shard, id)
    }

    /// Handles the result of a `Resolve` call. Success means that the participant has applied the
    /// decision; after a failure, a later tick resends it.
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

    /// Runs the leader's periodic work: forgets completed decisions, resends unacknowledged ones,
    /// and inquires about prepared transactions. Returns the calls to make.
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

/// Handles the anchor shard's response to an inquiry. If the response contains a verdict, proposes
/// to resolve the prepared transaction with it.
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
            // Whether the other shards' comparisons held is no longer known, so use this shard's
            // result.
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

/// Returns the verdict on an attempt, or `None` while this core is still coordinating it. The
/// caller must have confirmed that this node leads the anchor shard.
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
