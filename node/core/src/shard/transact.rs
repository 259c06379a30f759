//! Applies transactions. A transaction is checked against the current state, and is then either
//! committed in one step, or prepared and later resolved by two-phase commit.
//!
//! A *part* is the share of a transaction that concerns one shard. Its comparisons select one of
//! two *branches* of actions, `then` or `otherwise`.
//!
//! Invariants:
//! * all writes of a transaction in one shard take effect in one entry, with consecutive sequence
//!   numbers;
//! * a part that was prepared successfully can always be committed, because its conditions were
//!   checked and its keys are locked;
//! * a part takes effect at most once. The attempt's id is recorded with the op ids, so a prepare
//!   that arrives after its attempt took effect is rejected. A prepare that arrives after its
//!   attempt was aborted holds its locks until the shard has queried the anchor shard.

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, Dot, OpId, SiblingSet, TransactionTag, key_of};
use meridian_storage::Read;

use super::damaged_values::needs_value;
use super::step::{Held, Step};
use crate::api::inner::InnerResponse;
use crate::api::request::Response;
use crate::api::transaction::{
    Action, ActionResult, Compare, Part, Transacted, TransactionId, Verdict, Vote,
};
use crate::api::write::Effect;
use crate::error::Error;
use crate::limits::PREPARED_MAX;
use crate::log::two_phase::{DecideOp, PrepareOp, ResolveOp, TransactOp};
use crate::shard::conditions;
use crate::store::keys::{ConflictKey, DecisionKey, IntentKey, OpIdRecord, VersionKey};
use crate::store::promises::{Decided, Intent, IntentWrite};

/// The values that replace the key hash in a transaction's op id record, and identify the branch
/// that ran.
///
/// No key hash is looked up under a transaction's op id. If a client reuses the op id for a put,
/// the probability of a collision is 1 in 2^63.
const THEN_MARK: u64 = 0x7472_616e_7361_6374;
const OTHERWISE_MARK: u64 = THEN_MARK + 1;

/// Returns whether an op id record belongs to a transaction.
pub(super) const fn is_transaction(record: &OpIdRecord) -> bool {
    matches!(record.key_hash, THEN_MARK | OTHERWISE_MARK)
}

/// The resolution of a prepared part, for views that were opened before it was resolved.
#[derive(Clone, Debug, PartialEq)]
pub struct Resolved {
    /// The id of the transaction attempt.
    pub id: TransactionId,
    /// Whether the attempt committed or aborted.
    pub verdict: Verdict,
    /// The store keys and new contents of the part's version records and conflict index entries.
    /// `None` means that the record does not exist.
    pub records: Vec<(Bytes, Option<Bytes>)>,
}

/// The writes of a branch whose conditions hold. A small sibling set that was loaded for the check
/// is kept for the write.
type Plan = Vec<(IntentWrite, Option<Held>)>;

/// The size of the largest record that a plan keeps in memory. A transaction may replace thousands
/// of large values.
const PLANNED_RECORD_BYTES_MAX: usize = 4 << 10;

impl Step<'_, '_, '_> {
    /// Applies a transaction that involves only this shard.
    pub(super) fn transact(&mut self, op: &TransactOp) -> Result<(), Error> {
        let outcome = self.transact_once(op)?;
        self.applied.transactions.push((op.waiter, outcome));
        Ok(())
    }

    fn transact_once(&mut self, op: &TransactOp) -> Result<Result<Response, Error>, Error> {
        if let Some(known) = self.known_transaction(op.op_id)? {
            return Ok(known);
        }
        let holds = match self.checked(&op.part, op.part.otherwise.is_empty())? {
            Ok(holds) => holds,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let list = op.part.list(holds);
        let plan = match self.plan(list)? {
            Ok(plan) => plan,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let reads = self.reads(list, &plan)?;
        let tag = TransactionTag {
            id: op.op_id.id,
            parts: 1,
        };
        let written = self.write_all(plan, tag)?;
        if let Some((dot, context)) = written.last() {
            self.remember(op.op_id, holds, *dot, context);
        }
        let results = results(list, reads, written.into_iter().map(Some));
        Ok(Ok(self.transacted(op.op_id, holds, results, 1)))
    }

    /// Prepares this shard's part of a transaction that another shard decides, and reports the
    /// vote.
    pub(super) fn prepare(&mut self, op: &PrepareOp) -> Result<(), Error> {
        let outcome = self.prepare_once(op)?;
        self.applied.transactions.push((
            op.waiter,
            outcome.map(|vote| InnerResponse::Voted(vote).into()),
        ));
        Ok(())
    }

    fn prepare_once(&mut self, op: &PrepareOp) -> Result<Result<Vote, Error>, Error> {
        let stored = IntentKey::encode(self.place, op.id);
        if let Some(record) = self.get(&stored)? {
            let (_, intent) = IntentKey::decode_record(&stored, &record)?;
            return self.vote(&intent).map(Ok);
        }
        if let Some(refusal) = self.may_not_prepare(op)? {
            return Ok(Err(refusal));
        }
        let holds = match self.checked(&op.part, op.refuse)? {
            Ok(holds) => holds,
            Err(refusal) => return Ok(Err(refusal)),
        };
        // The anchor shard chooses the branch, so the write conditions must hold in every branch
        // that could still run.
        let then = if holds { op.part.then.as_slice() } else { &[] };
        let (then_plan, otherwise_plan) = match (self.plan(then)?, self.plan(&op.part.otherwise)?) {
            (Ok(then), Ok(otherwise)) => (then, otherwise),
            (Err(refusal), _) | (_, Err(refusal)) => return Ok(Err(refusal)),
        };
        let intent = Intent {
            stamp_ms: op.op_id.stamp_ms,
            tag: op.op_id.id,
            anchor: op.anchor,
            parts: op.parts,
            holds,
            reads: read_keys(&op.part),
            ranges: ranges(&op.part),
            then: without_sets(then_plan),
            otherwise: without_sets(otherwise_plan),
            then_reads: got_keys(then),
            otherwise_reads: got_keys(&op.part.otherwise),
        };
        self.work
            .put(stored, IntentKey::encode_record(self.header, &intent));
        self.locks.lock(op.id, &intent);
        self.vote(&intent).map(Ok)
    }

    /// Returns the error for an attempt that cannot be prepared regardless of its content, because
    /// too many are prepared or because it arrived too late.
    fn may_not_prepare(&self, op: &PrepareOp) -> Result<Option<Error>, Error> {
        if self.locks.prepared().len() >= PREPARED_MAX {
            let what = "the table of prepared transactions".to_owned();
            return Ok(Some(Error::Overloaded { what }));
        }
        let late = op.op_id.stamp_ms < self.meta.op_floor_ms
            || self
                .known(OpId {
                    id: op.id.0,
                    ..op.op_id
                })?
                .is_some();
        Ok(late.then(|| conflict("the prepare request of the two-phase commit arrived after the transaction had ended")))
    }

    fn vote(&self, intent: &Intent) -> Result<Vote, Error> {
        let read = |keys: &[Bytes]| -> Result<Vec<SiblingSet>, Error> {
            keys.iter().map(|key| self.set(key)).collect()
        };
        Ok(Vote {
            holds: intent.holds,
            then: read(&intent.then_reads)?,
            otherwise: read(&intent.otherwise_reads)?,
        })
    }

    /// Applies the anchor shard's part of a transaction and stores the commit decision.
    pub(super) fn decide(&mut self, op: &DecideOp) -> Result<(), Error> {
        let outcome = self.decide_once(op)?;
        self.applied.transactions.push((op.waiter, outcome));
        Ok(())
    }

    fn decide_once(&mut self, op: &DecideOp) -> Result<Result<Response, Error>, Error> {
        if let Some(known) = self.known_transaction(op.op_id)? {
            return Ok(known);
        }
        let holds = match self.checked(&op.part, op.refuse)? {
            Ok(holds) => holds && op.others_hold,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let list = op.part.list(holds);
        let plan = match self.plan(list)? {
            Ok(plan) => plan,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let reads = self.reads(list, &plan)?;
        let parts = u16::try_from(op.others.len().saturating_add(1)).unwrap_or(u16::MAX);
        let tag = TransactionTag {
            id: op.op_id.id,
            parts,
        };
        let written = self.write_all(plan, tag)?;
        let (dot, context) = written.last().cloned().unwrap_or_else(|| self.no_write());
        self.remember(op.op_id, holds, dot, &context);
        let decided = Decided {
            succeeded: holds,
            others: op.others.clone(),
        };
        let stored = DecisionKey::encode(self.place, op.id);
        self.work
            .put(stored, DecisionKey::encode_record(self.header, &decided));
        self.locks.decide(op.id, self.header.index, decided);
        let results = results(list, reads, written.into_iter().map(Some));
        Ok(Ok(self.transacted(op.op_id, holds, results, parts)))
    }

    /// Returns the dot and context for the op id record of a transaction that wrote nothing in this
    /// shard.
    fn no_write(&self) -> (Dot, CausalContext) {
        let own = self.meta.incarnation;
        let counter = self.meta.received.get(own).max(1);
        (Dot::new(own, counter), CausalContext::new())
    }

    /// Commits or aborts a prepared part. If its intent is not stored, the part was already
    /// resolved.
    pub(super) fn resolve(&mut self, op: &ResolveOp) -> Result<(), Error> {
        let stored = IntentKey::encode(self.place, op.id);
        if let Some(record) = self.get(&stored)? {
            let (_, intent) = IntentKey::decode_record(&stored, &record)?;
            self.work.delete(stored);
            self.locks.unlock(op.id);
            let records = match op.verdict {
                Verdict::Committed { succeeded, .. } => {
                    self.take_intent(op.id, &intent, succeeded)?
                }
                Verdict::Aborted => Vec::new(),
            };
            self.applied.resolved.push(Resolved {
                id: op.id,
                verdict: op.verdict,
                records,
            });
        }
        self.applied
            .transactions
            .push((op.waiter, Ok(InnerResponse::Resolved.into())));
        Ok(())
    }

    fn take_intent(
        &mut self,
        id: TransactionId,
        intent: &Intent,
        succeeded: bool,
    ) -> Result<Vec<(Bytes, Option<Bytes>)>, Error> {
        let writes = intent.writes(succeeded).iter();
        let plan: Plan = writes.map(|write| (write.clone(), None)).collect();
        let effects_before = self.applied.effects.len();
        let mut keys: Vec<Bytes> = plan.iter().map(|(write, _)| write.key.clone()).collect();
        let tag = TransactionTag {
            id: intent.tag,
            parts: intent.parts,
        };
        let written = self.write_all(plan, tag)?;
        let (dot, context) = written.last().cloned().unwrap_or_else(|| self.no_write());
        let op_id = OpId {
            stamp_ms: intent.stamp_ms,
            id: id.0,
        };
        self.remember(op_id, succeeded, dot, &context);
        let effects = self.applied.effects.iter().skip(effects_before);
        let names = effects.map(|(_, effect)| effect.key.clone());
        keys.extend(names.filter(|name| key_of(name) != name));
        let mut records = Vec::new();
        for key in keys {
            for stored in [
                VersionKey::encode(self.place, &key),
                ConflictKey::encode(self.place, &key),
            ] {
                // An empty record does not decode, so a view that reads a damaged key fails instead
                // of returning a stand-in.
                let record = self.work.get_partial(&stored)?.map(|record| {
                    if record.damaged.is_empty() {
                        record.bytes
                    } else {
                        Bytes::new()
                    }
                });
                records.push((Bytes::from(stored), record));
            }
        }
        Ok(records)
    }

    /// Deletes commit decisions that every participant has applied.
    pub(super) fn forget(&mut self, ids: &[TransactionId]) {
        for id in ids {
            self.work.delete(DecisionKey::encode(self.place, *id));
            self.locks.forget(*id);
        }
    }

    /// Returns the outcome for a retry of a transaction, or `None` if the transaction is new. The
    /// outcome is `OutcomeUnknown` if the op id may have been evicted.
    fn known_transaction(&self, op_id: OpId) -> Result<Option<Result<Response, Error>>, Error> {
        if let Some(OpIdRecord { key_hash, .. }) = self.known(op_id)? {
            let succeeded = match key_hash {
                THEN_MARK => true,
                OTHERWISE_MARK => false,
                _ => return Ok(Some(Err(Error::OpIdReused { op_id }))),
            };
            let mut response = self.transacted(op_id, succeeded, Vec::new(), 0);
            if let Response::Transacted(transacted) = &mut response {
                transacted.repeated = true;
            }
            return Ok(Some(Ok(response)));
        }
        let forgotten = op_id.stamp_ms < self.meta.known_since_ms();
        Ok(forgotten.then_some(Err(Error::OutcomeUnknown { op_id })))
    }

    fn remember(&mut self, op_id: OpId, succeeded: bool, dot: Dot, context: &CausalContext) {
        let mark = if succeeded { THEN_MARK } else { OTHERWISE_MARK };
        self.enter_operation(
            op_id,
            OpIdRecord {
                dot,
                context: context.clone(),
                key_hash: mark,
                stamp_ms: op_id.stamp_ms,
            },
        );
    }

    fn transacted(
        &self,
        op_id: OpId,
        succeeded: bool,
        results: Vec<ActionResult>,
        parts: u16,
    ) -> Response {
        Response::Transacted(Box::new(Transacted {
            succeeded,
            results,
            parts,
            zones: vec![self.meta.incarnation.zone()],
            op_id,
            repeated: false,
            degraded: false,
        }))
    }

    /// Returns whether the comparisons of a part hold.
    ///
    /// The inner result is an error if the shard is sealed, if the part conflicts with the locks of
    /// a prepared transaction, or if a comparison fails and `must_hold` is set.
    fn checked(&mut self, part: &Part, refuse: bool) -> Result<Result<bool, Error>, Error> {
        if self.meta.is_sealed() {
            return Ok(Err(Error::KeyspaceMoving));
        }
        if self.locks.against(part).is_some() {
            return Ok(Err(conflict("a key is locked by another transaction")));
        }
        for key in part.keys() {
            if !self.is_locked(key) {
                self.expire_if_due(key)?;
            }
        }
        let reader = conditions::Reader {
            conflicts: self.meta.shows,
            level: self.meta.level,
            sameness: self.meta.sameness(),
        };
        for one in &part.compare {
            if self.planted.skip_range_validation.is_on()
                && matches!(one, Compare::RangeUnchanged { .. })
            {
                continue;
            }
            if !conditions::holds(&*self.work, self.place, one, reader)? {
                return Ok(if refuse {
                    Err(conflict(
                        "a key or range that the transaction read or compared has changed",
                    ))
                } else {
                    Ok(false)
                });
            }
        }
        Ok(Ok(true))
    }

    /// Plans the writes of a branch. The inner result is an error if one of the writes is rejected,
    /// for example because its condition fails.
    fn plan(&self, list: &[Action]) -> Result<Result<Plan, Error>, Error> {
        let mut plan = Plan::new();
        for action in list {
            let Action::Write {
                key,
                content,
                intent,
                expires_at_ms,
            } = action
            else {
                continue;
            };
            let mut write = IntentWrite {
                key: key.clone(),
                content: content.clone(),
                replaced: CausalContext::new(),
                expires_at_ms: *expires_at_ms,
            };
            if plan.last().is_some_and(|(before, _)| before.key == *key) {
                // This is an increment of the integer that the previous write puts. The coordinator
                // has checked that it succeeds.
                plan.push((write, None));
                continue;
            }
            let unread = if *content == Content::Tombstone && !needs_value(intent, content) {
                self.hold_without_value(key)?
            } else {
                None
            };
            let is_complete = unread.is_none();
            let held = unread.map_or_else(|| self.hold(key), Ok)?;
            write.replaced = match self.plan_write(key, &held, intent, content)? {
                Ok(replaced) => replaced,
                Err(refusal) => return Ok(Err(refusal.into())),
            };
            let is_small = held.record.as_ref().map_or(0, Bytes::len) <= PLANNED_RECORD_BYTES_MAX;
            plan.push((write, (is_complete && is_small).then_some(held)));
        }
        Ok(Ok(plan))
    }

    fn set(&self, key: &[u8]) -> Result<SiblingSet, Error> {
        self.whole().load(key)
    }

    fn reads(&self, list: &[Action], plan: &Plan) -> Result<Vec<SiblingSet>, Error> {
        let read = |key: &Bytes| match plan.iter().find(|(write, _)| write.key == *key) {
            Some((_, Some(held))) if held.parts.is_none() && held.damaged.is_empty() => {
                Ok(held.set.clone())
            }
            Some(_) | None => self.set(key),
        };
        got_keys(list).iter().map(read).collect()
    }

    /// Loads the sibling set that `write` changes. A delete does not read the value that it
    /// replaces.
    fn hold_for(&self, write: &IntentWrite) -> Result<Held, Error> {
        if write.content == Content::Tombstone
            && let Some(held) = self.hold_without_value(&write.key)?
            && held
                .set
                .siblings()
                .iter()
                .all(|sibling| write.replaced.covers(sibling.dot))
        {
            return Ok(held);
        }
        self.hold(&write.key)
    }

    /// Applies all planned writes, and returns the dot and context of each.
    fn write_all(
        &mut self,
        plan: Plan,
        tag: TransactionTag,
    ) -> Result<Vec<(Dot, CausalContext)>, Error> {
        let mut written = Vec::with_capacity(plan.len());
        for (mut write, held) in plan {
            let held = held.map_or_else(|| self.hold_for(&write), Ok)?;
            if write.content.added().is_some() {
                // The increment also builds on the increments that have arrived since the part was
                // prepared.
                write.replaced.join(&held.set.numbers());
            }
            if held.involves_parts(&write.content) {
                let done = self.write_with_parts(&write, None, Some(tag))?;
                written.push((done.dot, done.context));
                continue;
            }
            if write.content == Content::Same {
                self.require_values(&held)?;
            }
            let replaced = self.with_dropped(write.replaced, &held.set);
            let effect = Effect {
                transaction: Some(tag),
                ..self.effect(
                    &write.key,
                    &held.set,
                    &write.content,
                    replaced,
                    write.expires_at_ms,
                )
            };
            let dot = self.next_dot();
            let context = self.take_effect(dot, effect, held)?;
            written.push((dot, context));
        }
        Ok(written)
    }
}

/// Combines the read and write results of a branch in the order of its actions.
pub(crate) fn results(
    list: &[Action],
    reads: impl IntoIterator<Item = SiblingSet>,
    writes: impl IntoIterator<Item = Option<(Dot, CausalContext)>>,
) -> Vec<ActionResult> {
    let (mut reads, mut writes) = (reads.into_iter(), writes.into_iter());
    list.iter()
        .map(|action| match action {
            Action::Get { .. } => ActionResult::Got(reads.next().unwrap_or_default()),
            Action::Write { .. } => ActionResult::Written(writes.next().flatten()),
        })
        .collect()
}

fn without_sets(plan: Plan) -> Vec<IntentWrite> {
    plan.into_iter().map(|(write, _)| write).collect()
}

fn conflict(what: &str) -> Error {
    Error::Conflict {
        what: what.to_owned(),
    }
}

fn got_keys(list: &[Action]) -> Vec<Bytes> {
    list.iter()
        .filter(|action| !action.is_write())
        .map(|action| action.key().clone())
        .collect()
}

fn read_keys(part: &Part) -> Vec<Bytes> {
    let compared = part.compare.iter().filter_map(Compare::key).cloned();
    compared
        .chain(got_keys(&part.then))
        .chain(got_keys(&part.otherwise))
        .collect()
}

fn ranges(part: &Part) -> Vec<(Bytes, Bytes)> {
    part.compare
        .iter()
        .filter_map(|compare| match compare {
            Compare::RangeUnchanged { from, to, .. } => Some((from.clone(), to.clone())),
            Compare::Unchanged { .. }
            | Compare::Absent { .. }
            | Compare::Exists { .. }
            | Compare::Value { .. }
            | Compare::Context { .. } => None,
        })
        .collect()
}
