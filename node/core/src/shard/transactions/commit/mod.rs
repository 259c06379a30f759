//! Applies transactions. A transaction is checked against the current state, and is then either
//! committed in one step, or prepared and later resolved by two-phase commit.
//!
//! A *part* is the share of a transaction that concerns one shard. Its comparisons select one of
//! two *branches* of actions, `then` or `otherwise`. The *anchor shard* stores the decision of a
//! two-phase commit.
//!
//! Invariants:
//! * all writes of a transaction in one shard take effect in one entry, with consecutive sequence
//!   numbers;
//! * a part that was prepared successfully can always be committed, because its conditions were
//!   checked and its keys are locked;
//! * a part takes effect at most once. The attempt's id is recorded with the op ids, so a prepare
//!   that arrives after its attempt took effect is rejected. A prepare that arrives after its
//!   attempt was aborted holds its locks until the shard has queried the anchor shard.

mod dry_run;
mod two_phase;

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, Dot, OpId, SiblingSet, TransactionTag};

use crate::api::request::Response;
use crate::api::stored_reads::StoredReads;
use crate::api::transaction::{
    ActionResult, TransactionAction, TransactionComparison, TransactionId, TransactionPart,
    TransactionResult, TxnDecision,
};
use crate::api::write::Effect;
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::MEMBER_RESULTS_BYTES_MAX;
use crate::log::two_phase::TransactOp;
use crate::shard::applier::{Applier, LoadedKey};
use crate::shard::records::damaged_values::needs_value;
use crate::shard::transactions::conditions;
use crate::shard::write_size::WriteSize;
use crate::store::keys::{OpIdRecord, OpIdSummary, StoredResult};
use crate::store::txn_records::IntentWrite;

/// The marker that shows that a transaction ran its `then` branch, as `OTHERWISE_MARK` does for the
/// other branch. It takes the place of the key hash in the record that deduplicates retries by op
/// id.
///
/// No key hash is looked up under a transaction's op id. If a client reuses the op id for a put,
/// the probability of a collision is 1 in 2^63.
const THEN_MARK: u64 = 0x7472_616e_7361_6374;
const OTHERWISE_MARK: u64 = THEN_MARK + 1;

/// Returns whether an op id record belongs to a transaction.
pub(in crate::shard) const fn is_transaction(record: &OpIdSummary) -> bool {
    matches!(record.key_hash, THEN_MARK | OTHERWISE_MARK)
}

/// The outcome of this shard's part of a two-phase commit, with the records that it wrote. Views
/// that were opened while the part was still prepared need it.
#[derive(Clone, Debug, PartialEq)]
pub struct ResolvedTxnPart {
    /// The id of the transaction attempt.
    pub id: TransactionId,
    /// Whether the attempt committed or aborted.
    pub verdict: TxnDecision,
    /// The store keys and new contents of the sibling sets and conflict index entries that the
    /// transaction wrote in this shard. `None` means that the record does not exist.
    pub records: Vec<(Bytes, Option<Bytes>)>,
}

/// The writes of a transaction branch whose conditions hold. Each keeps the sibling set that was
/// loaded to check it, if that set is small, so that it is not loaded again.
type WritePlan = Vec<(IntentWrite, Option<LoadedKey>)>;

/// The size of the largest record that stays in memory between checking a transaction's write and
/// applying it. It is limited because a transaction may replace thousands of large values.
const PLANNED_RECORD_BYTES_MAX: usize = 4 << 10;

impl Applier<'_, '_, '_> {
    /// Applies a transaction that involves only this shard.
    pub(in crate::shard) fn apply_transaction(&mut self, op: &TransactOp) -> Result<(), Error> {
        let outcome = self.try_transaction(op)?;
        self.applied.transactions.push((op.waiter, outcome));
        Ok(())
    }

    fn try_transaction(&mut self, op: &TransactOp) -> Result<Result<Response, Error>, Error> {
        if let Some(previous) = self.txn_retry_outcome(op.op_id, &op.part)? {
            return Ok(previous);
        }
        let holds = match self.check_comparisons(&op.part, op.part.otherwise.is_empty())? {
            Ok(holds) => holds,
            Err(error) => return Ok(Err(error)),
        };
        let branch = op.part.branch(holds);
        let plan = match self.plan_branch(branch)? {
            Ok(plan) => plan,
            Err(error) => return Ok(Err(error)),
        };
        let reads = self.read_branch(branch, &plan)?;
        let tag = TransactionTag {
            id: op.op_id.id,
            parts: 1,
        };
        let written = self.apply_plan(plan, tag)?;
        if let Some((dot, context)) = written.last() {
            let result = self.reads_to_store(&StoredReads::default(), branch, &reads);
            self.record_txn_op_id(op.op_id, holds, *dot, context, result);
        }
        let results = action_results(branch, reads, written.into_iter().map(Some));
        Ok(Ok(self.txn_response(op.op_id, holds, results, 1)))
    }

    /// Returns the outcome for a retry of a transaction, or `None` if the transaction is new. The
    /// outcome is `OutcomeUnknown` if the op id may have been evicted.
    fn txn_retry_outcome(
        &self,
        op_id: OpId,
        part: &TransactionPart,
    ) -> Result<Option<Result<Response, Error>>, Error> {
        if let Some(record) = self.lookup_op_id(op_id)? {
            let succeeded = match record.key_hash {
                THEN_MARK => true,
                OTHERWISE_MARK => false,
                _ => return Ok(Some(Err(Error::OpIdReused { op_id }))),
            };
            let results = record.result.transaction_results(part.branch(succeeded));
            let mut response = self.txn_response(op_id, succeeded, results, 0);
            if let Response::Transacted(transacted) = &mut response {
                transacted.repeated = true;
            }
            return Ok(Some(Ok(response)));
        }
        let may_be_evicted = op_id.stamp_ms < self.meta.op_ids_complete_since_ms();
        Ok(may_be_evicted.then_some(Err(Error::OutcomeUnknown { op_id })))
    }

    /// Returns the result to store with a transaction's op id: the reads of the `others` shards, and
    /// the `own` ones of `branch`.
    fn reads_to_store(
        &self,
        others: &StoredReads,
        branch: &[TransactionAction],
        own: &[SiblingSet],
    ) -> StoredResult {
        let reads = self
            .stores_results()
            .then(|| others.clone().with_branch(branch, own));
        let reads = reads.filter(|reads| !reads.is_empty());
        reads.map_or(StoredResult::None, StoredResult::Reads)
    }

    fn record_txn_op_id(
        &mut self,
        op_id: OpId,
        succeeded: bool,
        dot: Dot,
        context: &CausalContext,
        result: StoredResult,
    ) {
        let mark = if succeeded { THEN_MARK } else { OTHERWISE_MARK };
        self.record_op_id(
            op_id,
            OpIdRecord {
                dot,
                context: context.clone(),
                key_hash: mark,
                stamp_ms: op_id.stamp_ms,
                result,
                key_start: Bytes::new(),
            },
        );
    }

    fn txn_response(
        &self,
        op_id: OpId,
        succeeded: bool,
        results: Vec<ActionResult>,
        parts: u16,
    ) -> Response {
        Response::Transacted(Box::new(TransactionResult {
            succeeded,
            results,
            parts,
            zones: vec![self.meta.incarnation.zone()],
            op_id,
            repeated: false,
            degraded: false,
        }))
    }

    /// Returns whether the comparisons in this shard's part of a transaction hold.
    ///
    /// The inner result is an error if the shard is sealed (closed to writes for a keyspace alter),
    /// if the part conflicts with the locks of a prepared transaction, or if a comparison fails and
    /// `must_hold` is set.
    fn check_comparisons(
        &mut self,
        part: &TransactionPart,
        must_hold: bool,
    ) -> Result<Result<bool, Error>, Error> {
        if self.meta.is_sealed() {
            return Ok(Err(Error::KeyspaceMoving));
        }
        if self.locks.find_conflict(part).is_some() {
            return Ok(Err(conflict_error(
                "a key is locked by another transaction",
            )));
        }
        for key in part.keys() {
            if !self.is_locked(key) {
                self.expire_if_due(key)?;
            }
        }
        let rules = conditions::CompareRules {
            conflict_policy: self.meta.conflict_policy,
            feature_level: self.meta.feature_level,
            dedup: self.meta.sibling_dedup(),
        };
        for comparison in &part.compare {
            if self.injected_bugs.skip_range_validation.is_on()
                && matches!(comparison, TransactionComparison::RangeUnchanged { .. })
            {
                continue;
            }
            if !conditions::holds(&*self.work, self.prefix, comparison, rules)? {
                return Ok(if must_hold {
                    Err(conflict_error(
                        "a key or range that the transaction read or compared has changed",
                    ))
                } else {
                    Ok(false)
                });
            }
        }
        Ok(Ok(true))
    }

    /// Checks the writes of a transaction's `then` or `otherwise` branch, and determines the
    /// versions that each replaces. The inner result is an error if one of the writes is rejected,
    /// for example because its condition fails.
    fn plan_branch(&self, branch: &[TransactionAction]) -> Result<Result<WritePlan, Error>, Error> {
        let level = self.meta.feature_level;
        // A transaction neither returns nor stores the results of its writes.
        let result_bytes_max = if level >= FeatureLevel::LARGE_WRITES {
            usize::MAX
        } else {
            MEMBER_RESULTS_BYTES_MAX
        };

        let (mut plan, mut size) = (WritePlan::new(), WriteSize::new(level, branch.len()));
        for action in branch {
            let TransactionAction::Write {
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
            let without_value = if *content == Content::Tombstone && !needs_value(intent, content) {
                self.load_key_without_value(key)?
            } else {
                None
            };
            let is_complete = without_value.is_none();
            let state = without_value.map_or_else(|| self.load_key(key), Ok)?;
            write.content =
                match self.resolve_members(key, &state, intent, content, result_bytes_max)? {
                    Ok((content, _)) => content,
                    Err(error) => return Ok(Err(error.into())),
                };
            if let Err(error) = size.add(key, &write.content, state.subkeys) {
                return Ok(Err(error));
            }
            write.replaced = match self.plan_write(key, &state, intent, &write.content)? {
                Ok(replaced) => replaced,
                Err(error) => return Ok(Err(error.into())),
            };
            let is_small = state.record.as_ref().map_or(0, Bytes::len) <= PLANNED_RECORD_BYTES_MAX;
            plan.push((write, (is_complete && is_small).then_some(state)));
        }
        Ok(Ok(plan))
    }

    /// Reads a key that the same branch changes with `write`, if at all. A collection whose members it
    /// changes is read without them, so that a push can learn the length of a list of any size.
    fn read_key(&self, key: &[u8], write: Option<&IntentWrite>) -> Result<SiblingSet, Error> {
        let changes_members = write
            .and_then(|write| write.content.fields())
            .is_some_and(meridian_causal::MapChange::has_only_members);
        let selection =
            changes_members.then_some(crate::api::field_selection::FieldSelection::NONE);
        Ok(self.key_reader().load_stamped(key, selection.as_ref())?.1)
    }

    fn read_branch(
        &self,
        branch: &[TransactionAction],
        plan: &WritePlan,
    ) -> Result<Vec<SiblingSet>, Error> {
        let keys = keys_to_get(branch);
        if keys.is_empty() {
            return Ok(Vec::new());
        }

        // In reverse, so that the first write to a key remains.
        let planned: BTreeMap<_, _> = plan.iter().rev().map(|one| (&one.0.key, one)).collect();
        let read = |key: &Bytes| match planned.get(key) {
            Some((_, Some(state))) if state.subkeys.is_none() && state.damaged.is_empty() => {
                Ok(state.set.clone())
            }
            found @ (Some(_) | None) => self.read_key(key, found.map(|(write, _)| write)),
        };
        keys.iter().map(read).collect()
    }

    /// Loads the sibling set that `write` changes. A delete does not read the value that it
    /// replaces.
    fn load_for_write(&self, write: &IntentWrite) -> Result<LoadedKey, Error> {
        if write.content == Content::Tombstone
            && let Some(state) = self.load_key_without_value(&write.key)?
            && state
                .set
                .siblings()
                .iter()
                .all(|sibling| write.replaced.covers(sibling.dot))
        {
            return Ok(state);
        }
        self.load_key(&write.key)
    }

    /// Applies a transaction's checked writes, and returns the dot and causal context of each.
    fn apply_plan(
        &mut self,
        plan: WritePlan,
        tag: TransactionTag,
    ) -> Result<Vec<(Dot, CausalContext)>, Error> {
        let mut written = Vec::with_capacity(plan.len());
        for (mut write, state) in plan {
            let mut state = state.map_or_else(|| self.load_for_write(&write), Ok)?;
            state.damaged.match_derived(&mut state.set, &write.content);
            if write.content.delta().is_some() {
                // The increment also builds on the increments that have arrived since the part was
                // prepared.
                write.replaced.join(&state.set.numeric_context());
            }
            if state.involves_subkeys(&write.content) {
                let state = self.load_key(&write.key)?;
                let result = self.apply_map_write(&write, state, None, Some(tag))?;
                written.push((result.dot, result.context));
                continue;
            }
            if write.content == Content::SetExpiry {
                self.require_values(&state)?;
            }
            let replaced = self.extend_to_tombstones(write.replaced, &state.set);
            let effect = Effect {
                transaction: Some(tag),
                ..self.build_effect(
                    &write.key,
                    &state.set,
                    &write.content,
                    replaced,
                    write.expires_at_ms,
                )
            };
            let dot = self.allocate_dot();
            let context = self.apply_effect(dot, effect, state)?;
            written.push((dot, context));
        }
        Ok(written)
    }
}

/// Combines the read and write results of the transaction branch that ran, in the order of its
/// actions.
pub(crate) fn action_results(
    branch: &[TransactionAction],
    reads: impl IntoIterator<Item = SiblingSet>,
    writes: impl IntoIterator<Item = Option<(Dot, CausalContext)>>,
) -> Vec<ActionResult> {
    let (mut reads, mut writes) = (reads.into_iter(), writes.into_iter());
    branch
        .iter()
        .map(|action| match action {
            TransactionAction::Get { .. } => ActionResult::Read(reads.next().unwrap_or_default()),
            TransactionAction::Write { .. } => ActionResult::Written(writes.next().flatten()),
        })
        .collect()
}

fn into_writes(plan: WritePlan) -> Vec<IntentWrite> {
    plan.into_iter().map(|(write, _)| write).collect()
}

fn conflict_error(reason: &str) -> Error {
    Error::Conflict {
        what: reason.to_owned(),
    }
}

fn keys_to_get(branch: &[TransactionAction]) -> Vec<Bytes> {
    branch
        .iter()
        .filter(|action| !action.is_write())
        .map(|action| action.key().clone())
        .collect()
}
